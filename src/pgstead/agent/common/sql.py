"""Quotes names and values for PostgreSQL."""

PSQL_SCRIPT = ("-XqAtw", "-v", "ON_ERROR_STOP=1")
"""Options with which psql prints bare values, never asks, and stops at the first error."""

SOCKET_FOLDER = """btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "')"""
"""An expression for the folder of the server's socket, where its agent leaves notes for others."""


def quote_ident(name: str) -> str:
    """A name in SQL, always in quotes."""
    return '"' + name.replace('"', '""') + '"'


def quote_literal(text: str) -> str:
    """A string in SQL. It means the same with and without standard_conforming_strings."""
    return f"E{quote_setting(text)}" if "\\" in text else "'" + text.replace("'", "''") + "'"


def quote_setting(text: str) -> str:
    """A value in postgresql.conf, or an argument of one of psql's own commands."""
    return "'" + text.replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n") + "'"


def conninfo(**values: str) -> str:
    """A connection string of libpq."""
    escapes = str.maketrans({"\\": "\\\\", "'": "\\'"})
    return " ".join(f"{key}='{value.translate(escapes)}'" for key, value in values.items())
