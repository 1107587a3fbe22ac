"""Check a stack file for errors; changes nothing, and asks no host, libvirt or cloud."""

from __future__ import annotations

from pathlib import Path

from pgstead.errors import PgsteadError, Unreachable
from pgstead.operations.common.placeholders import StandIns, written_addresses
from pgstead.operations.common.results import Checked
from pgstead.operations.planning.offline import offline
from pgstead.operations.planning.preflight import check_written
from pgstead.operations.session import open_session
from pgstead.operations.state.location import Machines


def validate(file: Path) -> Checked:
    """The machines of the file. Raises `SpecError` with all errors at once."""
    with open_session(file, machines=Machines.UNASKED) as opened:
        stand_ins = StandIns(written_addresses(opened.stack))
        session = offline(opened, stand_ins, Unreachable("`validate` asks no platform"))
        try:
            check_written(session)
        except PgsteadError as error:
            error.message = stand_ins.told(error.message)
            error.args = (error.message,)
            raise
        names = tuple(machine.name for machine in session.machines)
        return Checked(names, tuple(map(stand_ins.told, session.warnings)))
