"""How code that runs in Patroni's process changes Patroni's methods, and what they share."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any

_last_roster: dict[str, Any] = {"addresses": (), "never_lead": ()}


def read_roster() -> dict[str, Any]:
    with suppress(OSError, ValueError), open(f"{sys.argv[1]}/hooks.json", "rb") as file:
        _last_roster.update(json.load(file)["roster"])
    return _last_roster


def has_slot(server: Any, name: str) -> bool:
    return os.path.isdir(f"{server.data_dir}/pg_replslot/{name}")


def patroni_module(name: str) -> Any:
    return import_module(f"patroni.{name}")


def wrapping(owner: type) -> Callable[[Callable[..., Any]], None]:
    """The decorated function replaces the method of its name, and gets that as first argument."""

    def replace(function: Callable[..., Any]) -> None:
        method = getattr(owner, function.__name__)
        setattr(owner, function.__name__, lambda *args, **named: function(method, *args, **named))

    return replace
