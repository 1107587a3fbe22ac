"""Check a stack: all members are asked in parallel, under one `deadline`.

A question that is not answered in time is a problem: the stack is healthy only if that was seen.
"""

from pgstead.operations.status.report import older_versions, status
from pgstead.operations.status.survey import look
from pgstead.operations.status.waits import await_serving, status_once_whole

__all__ = ["await_serving", "look", "older_versions", "status", "status_once_whole"]
