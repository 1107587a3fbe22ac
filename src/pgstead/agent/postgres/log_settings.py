"""The settings that keep a session's statements, and the passwords in them, out of the log.

Only a superuser may set them.
"""

UNLOGGED = {
    "log_statement": "none",
    "log_duration": "off",
    "log_min_duration_statement": "-1",
    "log_min_duration_sample": "-1",
    "log_transaction_sample_rate": "0",
    "log_statement_stats": "off",
    "log_parser_stats": "off",
    "log_planner_stats": "off",
    "log_executor_stats": "off",
    "debug_print_parse": "off",
    "debug_print_rewritten": "off",
    "debug_print_plan": "off",
    "auto_explain.log_min_duration": "-1",
    "pg_stat_statements.track": "none",
    "pgaudit.log": "none",
}
"""With these, a statement that succeeds leaves no trace."""

SILENT = {**UNLOGGED, "log_min_messages": "panic", "log_min_error_statement": "panic"}
"""For a statement with a password. Nothing at all is logged, since any message may quote it: an
error, the wait for a lock, or what an extension writes. The client still gets its errors."""

SILENCE_SESSION = "".join(f"SET {name} = '{value}';" for name, value in SILENT.items())

SILENCE_TRANSACTION = SILENCE_SESSION.replace("SET ", "SET LOCAL ")
"""Send it by itself: the server logs a request as a whole, before it runs any of it."""
