"""How a machine's services are, by the supervisor, its log, and their own."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence

from pgstead.agent.services.reasons import LAST_LINES
from pgstead.agent.services.states import RUNNING, STOPPED, ServiceState, failed_service, is_steady
from pgstead.platforms.local import processes
from pgstead.platforms.local.files import tail_of
from pgstead.platforms.local.places import Places
from pgstead.platforms.local.supervisor import DIED, UP, Supervisor, program_name

_LOG_BYTES = 1 << 20


def service_states(
    places: Places, supervisor: Supervisor, machine: str, names: Sequence[str]
) -> Iterator[ServiceState]:
    """Of those that the supervisor knows. It forgets the services of a machine that is stopped."""
    programs = supervisor.programs()
    with places.account.acting():
        history = tail_of(places.supervisor / "supervisord.log", _LOG_BYTES, _LOG_BYTES)
    for name in names:
        program = programs.get(program_name(name, machine))
        if program is None:
            continue
        endings = _endings(history, program_name(name, machine))
        process = processes.find(program.pid) if program.state in UP else None
        uptime = time.time() - processes.started_at(process) if process else 0.0
        if program.state in UP and is_steady(uptime, len(endings)):
            yield ServiceState(name, RUNNING, len(endings), uptime=uptime)
        elif program.state in (*UP, *DIED):
            with places.account.acting():
                # Lines stay whole, so that a secret in one is still found.
                log = tail_of(places.machine(machine).log(name), LAST_LINES, columns=_LOG_BYTES)
            ending = endings[-1] if endings else ""
            yield failed_service(name, len(endings), ending, log.splitlines())
        else:
            yield ServiceState(name, STOPPED)


def _endings(history: str, program: str) -> list[str]:
    """How a program has ended each time since it was last stopped; the supervisor counts none."""
    since = history.rpartition(f" stopped: {program} (")[2]
    ended = rf" exited: {re.escape(program)} \((?:exit status (\d+)|terminated by SIG(\w+))"
    found = re.findall(ended, since)
    return [f"exit code {code}" if code else f"signal {signal}" for code, signal in found]
