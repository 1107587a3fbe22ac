"""What the kernel kills when memory runs out: a process that serves a query."""

from __future__ import annotations

from dataclasses import replace
from types import MappingProxyType

from pgstead.machine import Service

QUERIES_FIRST = MappingProxyType(
    {"PG_OOM_ADJUST_FILE": "/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE": "200"}
)
"""The postmaster's children give up the protection of its unit (PostgreSQL's "Linux Memory
Overcommit"); Patroni passes these variables on. The value is above 0 for containers, where no unit
can go below 0. It counts as a fifth of the memory: a program that took most of it goes first.
"""


def with_queries_first(service: Service) -> Service:
    """A service that runs PostgreSQL, and goes on when the kernel kills one of its queries."""
    environment = {**service.environment, **QUERIES_FIRST}
    return replace(service, environment=environment, outlives_children=True)
