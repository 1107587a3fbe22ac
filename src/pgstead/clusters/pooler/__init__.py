"""The connection pooler of a cluster: how it checks passwords, and its pause in a switchover."""
