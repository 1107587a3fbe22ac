"""pgstead: highly available PostgreSQL on your own machines.

    stack = pgstead.open("pgstead.yaml")
    print(stack.plan())
    stack.up()
    psycopg.connect(stack.dsn(driver="libpq"))

The names in `__all__` are the library (docs/library.md), and every later release keeps them.
All but the errors are loaded when a program first uses one.
"""

from importlib import import_module as _import_module
from typing import TYPE_CHECKING

from pgstead import _moved
from pgstead.errors import (
    ClientError,
    NotReady,
    PgsteadError,
    PlatformError,
    Refused,
    SpecError,
    StateError,
)

# ruff: noqa: F405 - most of these come from `pgstead.api`
__all__ = [
    "Backups",
    "Change",
    "ClientError",
    "Destroyed",
    "Drilled",
    "FailedOver",
    "Finding",
    "Imported",
    "MemberStatus",
    "NotReady",
    "PgsteadError",
    "Plan",
    "PlatformError",
    "Promoted",
    "Refused",
    "Restored",
    "SpecError",
    "Stack",
    "StateError",
    "Status",
    "Summary",
    "SwitchedOver",
    "Timeline",
    "Transaction",
    "Undone",
    "Up",
    "Upgraded",
    "__version__",
    "open",
    "overview",
]

if TYPE_CHECKING:  # a type checker does not see `__getattr__`, so it reports misspelt names
    from pgstead.api import *  # noqa: F403 - the names of its `__all__`

    __version__: str
else:

    def __getattr__(name: str) -> object:
        if name == "__version__":
            return _import_module("importlib.metadata").version("pgstead")
        if name in __all__:
            return getattr(_import_module("pgstead.api"), name)
        raise AttributeError(f"module 'pgstead' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


_moved.install()
