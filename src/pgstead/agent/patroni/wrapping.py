"""How code that runs in Patroni's process changes one of Patroni's methods."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any


def patroni_module(name: str) -> Any:
    return import_module(f"patroni.{name}")


def wrapping(owner: type) -> Callable[[Callable[..., Any]], None]:
    """The decorated function replaces the method of its name, and gets that as first argument."""

    def replace(function: Callable[..., Any]) -> None:
        method = getattr(owner, function.__name__)
        setattr(owner, function.__name__, lambda *args, **named: function(method, *args, **named))

    return replace
