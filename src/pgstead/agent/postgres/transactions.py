"""The transactions that planned work waits for."""

# ruff: noqa: S608 - constants

_OF_CLIENTS = """pg_stat_activity WHERE backend_type = 'client backend'
  AND pid <> pg_backend_pid() AND xact_start < now() - interval '1 second'"""

LONG_TRANSACTIONS = f"""
SELECT pid, usename, datname, application_name, state, extract(epoch FROM now() - xact_start)::int
FROM {_OF_CLIENTS} ORDER BY xact_start"""
"""Without their statements, which may hold secrets."""

END_LONG_TRANSACTIONS = f"SELECT pg_terminate_backend(pid) FROM {_OF_CLIENTS}"
