"""The transactions that planned work waits for."""

# ruff: noqa: S608 - only a number is put in


def transactions_older_than(seconds: float, *, end: bool = False) -> str:
    """SQL that lists them, or also ends them. Their statements may hold secrets, and are left out.

    A wait asks with its own duration added, so that it is not for ever new ones.
    """
    return f"""
SELECT pid, usename, datname, application_name, state, extract(epoch FROM now() - xact_start)::int
  {", pg_terminate_backend(pid)" if end else ""}
FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
  AND xact_start < now() - interval '{seconds:.3f} seconds' ORDER BY xact_start"""
