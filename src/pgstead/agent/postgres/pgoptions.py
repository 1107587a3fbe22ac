"""The settings of pgstead's own sessions in PostgreSQL.

Options of a connection override ALTER ROLE and ALTER DATABASE ... SET. PgBouncer refuses them.
"""

PINNED = {
    "role": "none",
    # With an owner's search path, a superuser would run the owner's functions (CVE-2018-1058).
    "search_path": "pg_catalog,pg_temp",
    "local_preload_libraries": "",
    "default_transaction_read_only": "off",
    "default_transaction_isolation": "read committed",
    "default_transaction_deferrable": "off",
    "synchronous_commit": "on",
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "exit_on_error": "off",
    "row_security": "on",
    "default_tablespace": "",
    "default_table_access_method": "heap",
    "standard_conforming_strings": "on",
    "array_nulls": "on",
    "transform_null_equals": "off",
    "quote_all_identifiers": "off",
    "client_encoding": "UTF8",
    "client_min_messages": "notice",
    "datestyle": "ISO,MDY",
    "intervalstyle": "postgres",
    "timezone": "UTC",
    "bytea_output": "hex",
    "extra_float_digits": "1",
}

PINNED_SINCE = {14: "idle_session_timeout", 17: "transaction_timeout"}
"""Timeouts to turn off, by major version: an older server refuses a connection that names them."""

UNCONVERTED = "SQL_ASCII"
"""The client encoding for programs that only pass names on, in whatever encoding a database has."""


def pgoptions(major: int = 0, **other: str) -> str:
    """The value of PGOPTIONS for a server of that version, by default any; `other` settings win."""
    newer = {name: "0" for since, name in PINNED_SINCE.items() if since <= major}
    settings = {**PINNED, **newer, **other}
    return " ".join(f"-c {name}=" + value.replace(" ", "\\ ") for name, value in settings.items())


def pin_newer(major: int) -> str:
    """SQL for what `pgoptions()` leaves out, once the server's version is known; maybe empty."""
    return "".join(f"SET {name} = 0;" for since, name in PINNED_SINCE.items() if since <= major)
