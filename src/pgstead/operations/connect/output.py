"""The outputs of a stack's modules."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from pgstead.errors import SpecError
from pgstead.operations.session import open_session
from pgstead.spec.nearest import nearest

HIDDEN = "(secret)"


def output(file: Path, name: str | None, *, show_secrets: bool) -> dict[str, Any]:
    """Outputs by `MODULE.OUTPUT`; secret ones are hidden, unless named or `show_secrets`.

    Empty ones are given only if named. Raises `SpecError` for an unknown name, and `StateError` if
    the stack is not up, since it has no addresses and passwords before that.
    """
    with open_session(file) as session:
        session.use_running()
        found = {
            f"{module}.{key}": value
            for module, values in session.blueprint.outputs.items()
            for key, value in values.items()
        }
    if name is None:
        return {
            key: HIDDEN if value.secret and not show_secrets else value.value
            for key, value in found.items()
            if value.value != ""
        }
    full = [key for key in found if name in (key, key.rpartition(".")[2])]
    if len(full) != 1:
        close = nearest(name, found)
        raise SpecError(
            f"there is no output {name}" if not full else f"several modules have an output {name}",
            hint=f"did you mean {close}?" if close else "`pgstead output` lists them all",
        )
    return {name: found[full[0]].value}
