"""The checks that `open_session` applies before each command."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.engine.state.lock import COMMAND_LENGTH
from pgstead.sentinel import service

DESTROY = "destroy"
DRILL = "drill"
ETCD_RESTORE = "etcd restore"
RESTORE = "restore"
UPGRADE = "upgrade"

FAILOVER = "failover"

REPAIRS = frozenset({FAILOVER, "rebuild", "start", "up", "etcd recover", "etcd defrag"})
"""The commands that may run beside another one's long step."""

_MOSTLY_UNLOCKED = frozenset({"import", "rebuild", "reindex", RESTORE, service.NAME})

_BEAR_FAILOVER = (
    *(DRILL, "etcd defrag", "import", "maintenance", "rebuild", "reindex", "start", "switchover"),
    *("state export", "up", f"{UPGRADE} --check", f"{UPGRADE} --finish", f"{UPGRADE} --packages"),
)
"""Patroni may fail over at any moment of these commands, so `failover` may too.

The others leave a cluster without a leader on purpose, or choose the data that is to lead.
"""

CHOOSE_LEADER = frozenset(
    {FAILOVER, RESTORE, UPGRADE, f"{UPGRADE} --back", "promote", ETCD_RESTORE, "etcd recover"}
)
"""A new leader during one of these is planned, although nobody asks Patroni for a switchover."""

STATE_PREFIX = "state "
"""The beginning of all commands that work on the state and leave the machines alone."""


@dataclass(frozen=True, slots=True)
class Rules:
    """The defaults are those of a command that changes the stack, such as `up`."""

    refuses_copy: bool = True
    """A copied state is refused, since its machines belong to the original."""
    changes_machines: bool = True
    """Unfinished work may block the command, and a killed drill's damage is repaired first."""
    removes_machines: bool = False
    """Damage that ends with the machines is not repaired, and no timeout is explained."""
    needs_all_hosts: bool = False
    """The command is refused while a host is in maintenance."""
    admits: frozenset[str] = REPAIRS
    """The commands that may run during its long steps."""
    follows_plan: bool = True
    """After a long step, it stops if another command has changed the recorded resources."""


_READ_ONLY = Rules(refuses_copy=False, changes_machines=False)
_ALLOWED_ON_COPY = Rules(refuses_copy=False, changes_machines=False)

_RULES = {
    DESTROY: Rules(removes_machines=True),
    DRILL: Rules(needs_all_hosts=True),
    ETCD_RESTORE: Rules(needs_all_hosts=True),
    RESTORE: Rules(needs_all_hosts=True),
    UPGRADE: Rules(admits=frozenset({FAILOVER})),
    "import": Rules(follows_plan=False),
    "promote": Rules(follows_plan=False),
    "rebuild": Rules(follows_plan=False),
    "reindex": Rules(follows_plan=False),
    "start": Rules(follows_plan=False),
    "state export": _ALLOWED_ON_COPY,
    "state moved": _ALLOWED_ON_COPY,
    "state new": _ALLOWED_ON_COPY,
}


def runs_beside(command: str, holder: str) -> bool:
    """Whether a command goes on without the lock, while that other one has it."""
    is_borne = holder[:COMMAND_LENGTH] in (one[:COMMAND_LENGTH] for one in _BEAR_FAILOVER)
    return command == FAILOVER and is_borne


def waits_for(command: str, holder: str) -> bool:
    """Whether a command waits a while for the lock, where others are refused at once."""
    return command in REPAIRS and holder in _MOSTLY_UNLOCKED and not runs_beside(command, holder)


def rules_of(command: str | None) -> Rules:
    """The rules of a command. Without a command, a session only reads."""
    if not command:
        return _READ_ONLY
    return _RULES.get(command, Rules(changes_machines=not command.startswith(STATE_PREFIX)))
