"""Check a stack file for errors; changes nothing."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from pgstead.operations.preflight import check_written
from pgstead.operations.results import Checked
from pgstead.operations.session import open_session
from pgstead.operations.state.location import Machines


def validate(file: Path) -> Checked:
    """The machines of the file. Raises `SpecError` with all errors at once."""
    with open_session(file, machines=Machines.UNASKED) as session:
        if (
            session.platform.kind == "hosts"
        ):  # they are asked by `plan`: a file is right without them
            session.facts = replace(session.facts, versions={}, lacks_locale=lambda *_: None)
        check_written(session)
        return Checked(tuple(machine.name for machine in session.machines), session.warnings)
