"""The machines that commands work on: nobody else repairs or starts them, and their alerts wait."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgstead.agent.daemon.keys import HELD_KEYS


def held_machines(keys: Mapping[str, Any]) -> set[str]:
    """From the cluster's keys, each with its `value`."""
    return {name for key in keys if key.startswith(HELD_KEYS) for name in keys[key].value.split()}
