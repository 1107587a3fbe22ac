"""What runs on which host."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

Part = Literal["etcd", "postgres", "load_balancer"]
"""A kind of member, by its key below `cluster`."""

Runs = Annotated[tuple[Part, ...], Field(min_length=1)]
