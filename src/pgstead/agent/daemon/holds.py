"""The machines that commands work on: no agent repairs them, and their alerts wait."""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import HELD_KEYS


def held_machines(keys: Mapping[str, EtcdValue]) -> set[str]:
    return {name for key in keys if key.startswith(HELD_KEYS) for name in keys[key].value.split()}
