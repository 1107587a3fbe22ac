"""The stack file of the tests in `acceptance/restores`."""

from __future__ import annotations

from typing import Any

from support import lived_in
from support.memory import beside_file
from support.stack import SMALL, Stack

PARAMETERS = {**lived_in.PARAMETERS, "shared_preload_libraries": "pg_stat_statements"}
CDC = {"cdc": {"database": "postgres", "plugin": "test_decoding"}}
READER = {"member_of": ["pg_read_all_data"]}
CONTENT: dict[str, Any] = {
    "slots": CDC,
    "databases": {"shop": {}},
    "roles": {"reader": READER, "gone": {}},
}


def write_member(stack: Stack, **settings: Any) -> None:
    """A cluster of one member with backups; `settings` are those below `postgres`."""
    postgres = {"members": 1, "synchronous": False, "parameters": PARAMETERS, **settings}
    cluster = {**SMALL, "load_balancer": {"members": 0}, "postgres": postgres}
    stack.write(cluster, platform=beside_file(stack), backup={"verify": False})
