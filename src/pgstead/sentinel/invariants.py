"""Safety rules for every step, checked independently of how the step was decided."""

from __future__ import annotations

from collections.abc import Iterator

from pgstead.errors import Refused
from pgstead.sentinel.evidence import Evidence, is_overdue
from pgstead.sentinel.observation import Seen, obstacle
from pgstead.sentinel.steps import (
    Intervention,
    Nominate,
    Note,
    PowerOff,
    Start,
    Step,
    SwitchHostOff,
    SwitchHostOn,
    TakeKey,
)


class Unsafe(Refused):
    """A step would break a safety rule: a bug in the decision, caught before it does harm."""


def check(step: Step, evidence: Evidence, seen: Seen, me: str) -> None:
    """Raise `Unsafe` if the step breaks a rule."""
    if not isinstance(step, Intervention):
        return
    broken = [rule for rule, holds in _rules(step, evidence, seen, me) if not holds]
    if broken:
        raise Unsafe(
            f"{step} would break a safety rule: {'; '.join(broken)}",
            hint="nothing was done; this is a bug in pgstead, please report it",
        )


def _rules(
    step: Intervention, evidence: Evidence, seen: Seen, me: str
) -> Iterator[tuple[str, bool]]:
    dcs = seen.dcs
    if dcs is None:
        yield "nothing is done while etcd has no quorum", False
        return
    yield "nothing is done while Patroni is paused", not dcs.paused
    yield "nothing is done while a command changes the stack", not seen.held
    yield "only one sentinel acts", dcs.active_sentinel == me
    if isinstance(step, Start | SwitchHostOn):
        led = seen.leader_machine not in (None, step.machine)
        since = evidence.leaderless
        tried = since is not None and seen.at - since > dcs.loop_wait
        yield "a machine is started once another leads, or nobody could be elected", led or tried
    if isinstance(step, Note | PowerOff | SwitchHostOff | TakeKey):
        yield "only the leader's machine is fenced", step.machine == seen.leader_machine
        yield "there is a pause after each fencing", not dcs.resting
        yield "Patroni's own rule lets another member take over", not obstacle(seen)
        yield "a leader that answers is not fenced", seen.leader_answers is False
        late = is_overdue(seen) and evidence.silent > 1
        yield (
            "a leader whose machine is on is fenced only if its lease is overdue",
            late or seen.leaders.on is False,
        )
    if isinstance(step, Nominate):
        yield "a member is nominated only for a free leader key", seen.key is None
        yield "a member is nominated only where its promotion is guarded", dcs.is_strict
    if isinstance(step, PowerOff):
        same = step.boot == seen.leaders.boot == evidence.boot
        yield "the boot to power off is known, and was seen to lead", bool(step.boot) and same
        yield (
            "a machine is noted in etcd before it is powered off",
            dcs.fenced.get(step.machine) == step.boot,
        )
    if isinstance(step, SwitchHostOff):
        host = seen.leaders.host
        silent = host is not None and host.name == step.host
        yield "only a host that does not answer is switched off", silent
        yield (
            "a host is switched off only if the user agreed, and never the sentinel's own",
            host is not None and not host.spared,
        )
        yield "etcd keeps its quorum without the host", seen.quorum_without is True
        yield "a machine is noted in etcd before its host is off", step.machine in dcs.fenced
    if isinstance(step, PowerOff | SwitchHostOff):
        lives = any(member.streams or member.failsafe for member in seen.others)
        yield "a leader that sends WAL, or leads in failsafe mode, is not powered off", not lives
    if isinstance(step, TakeKey):
        yield "the old leader is off", seen.leaders.on is False
        yield "the key has not changed since the decision", step.key == seen.key == evidence.key
