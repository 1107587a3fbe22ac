"""A stack's sentinels: run one here, or print its systemd unit."""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace

from pgstead.agent.daemon.keys import HOLD_KEY
from pgstead.agent.hosts.disks import quoted
from pgstead.computer import require_linux
from pgstead.deadline import Question
from pgstead.engine.state.command_lock import long_commands
from pgstead.engine.state.lock import holder_of, is_free, lock
from pgstead.engine.state.store import State
from pgstead.errors import Interrupted, PlatformError, SpecError, StateError
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.session import DRILL, Session
from pgstead.operations.status.sentinel_events import log_file
from pgstead.platforms.base import Platform, Power, ReportsPower, SharesHosts, SwitchesHosts
from pgstead.render import render
from pgstead.sentinel import service
from pgstead.sentinel.events import Log
from pgstead.sentinel.lock import FileHold
from pgstead.spec.hosts import HostsPlatform
from pgstead.waiting import pause

_OTHER_STACKS_SECONDS = 30.0

HOST_SECONDS = 6.0
"""How long a look waits for a host's power: a second more than `platform.power.state` has."""


def unit(session: Session) -> str:
    """A systemd unit that runs `pgstead sentinel` for this stack file."""
    require_linux("a systemd unit", hint="run this command on the machine that will run the unit")
    path = session.file.absolute()
    command = (sys.executable, "-m", "pgstead", "sentinel", str(path))
    return render(
        "pgstead.sentinel",
        "sentinel.service.j2",
        name=f"pgstead-sentinel-{session.stack.name}",
        stack=session.stack.name,
        file=path,
        command=" ".join(map(quoted, command)),
        folder=str(path.parent).replace("%", "%%"),
    )


def watch(session: Session, *, tell: Tell = nobody) -> None:
    """Watch the stack's cluster until Ctrl-C or SIGTERM, and send the stack's alerts.

    Raises `SpecError` unless there is exactly one cluster that can be watched, or alerts to send.
    """
    from pgstead.clusters.groups import group  # noqa: PLC0415 - start-up time
    from pgstead.operations.alerting import beside  # noqa: PLC0415 - as above
    from pgstead.sentinel.loop import name_of_this, watch  # noqa: PLC0415 - as above
    from pgstead.sentinel.target import targets  # noqa: PLC0415 - as above

    session.must_exist()
    found = targets(group(session.machines))
    alerts = session.stack.alerts is not None and session.platform.kind != "local"
    if len(found) != 1 and not alerts:
        raise SpecError(
            "a sentinel needs exactly one Patroni cluster with several members and an etcd user"
            f" {service.NAME!r}; this stack has {len(found)}",
            hint="`cluster:` has that user, unless `sentinel: {enabled: false}`; see docs/agent.md",
        )
    me = name_of_this() if len(found) == 1 else ""

    def work() -> None:
        if not me:
            pause(threading.TIMEOUT_MAX)
        hold = StateHold(
            session.state,
            FileHold(session.holds.sentinel_lock),
            _holds_cluster(session, found[0].scope),
        )
        platform = ReconnectingPlatform(session.new_platform, _sees_hosts(session))
        patience = {"power_seconds": HOST_SECONDS} if _sees_hosts(session) else {}
        watch(found[0], platform, hold, Log(log_file(session)), me, **patience)

    with suppress(Interrupted), beside(session.file, me) if alerts else nullcontext():
        stoppable(work, message="the sentinel ends", hint="", tell=tell)


def _holds_cluster(session: Session, name: str) -> Callable[[], bool]:
    """Asks whether a command holds the whole cluster. Without an answer from etcd, it may."""
    from pgstead.clusters.agents import etcd_of, read_keys  # noqa: PLC0415 - start-up time

    groups = session.groups
    scope = groups.patroni[name]
    client = etcd_of(groups, scope)
    return lambda: read_keys(client, scope, HOLD_KEY) != {}


def _spared_for(stacks: Collection[str] | None) -> str:
    """Why a host with these other stacks stays on; None stands for unknown ones."""
    if stacks is None:
        return "it has not told this sentinel whether another stack runs there"
    return f"that would stop the stack {', '.join(stacks)} too" if stacks else ""


def _sees_hosts(session: Session) -> bool:
    settings = session.stack.platform
    return isinstance(settings, HostsPlatform) and settings.power is not None


@dataclass(slots=True)
class ReconnectingPlatform:
    """A platform that is created again after each failure.

    Platforms are made for single commands, and do not ask a host again that was down once.
    """

    make: Callable[[], Platform]
    switches_hosts: bool = False
    _made: Platform | None = field(default=None, init=False)
    _beside: dict[str, tuple[str, ...]] = field(default_factory=dict, init=False)
    """The other stacks on each machine's host, as it told them last: a silent one cannot."""
    _asked_at: dict[str, float] = field(default_factory=dict, init=False)

    def power(self, machine: str) -> Power:
        """Whether the machine is on, and the id of its boot."""
        found = self._ask(
            lambda platform: (
                platform.power_from_outside(machine)
                if isinstance(platform, SwitchesHosts)
                else platform.power(machine)
            )
        )
        if found.host is None:
            self._ask_for_other_stacks(machine)
        elif not found.host.spared:
            spared = _spared_for(self._beside.get(machine))
            return replace(found, host=replace(found.host, spared=spared))
        return found

    def _ask_for_other_stacks(self, machine: str) -> None:
        """Nothing waits for the answer."""
        platform, now = self._made, time.monotonic()
        is_due = now >= self._asked_at.get(machine, -math.inf) + _OTHER_STACKS_SECONDS
        if self.switches_hosts and is_due and isinstance(platform, SharesHosts):
            self._asked_at[machine] = now
            Question(
                lambda: self._beside.update({machine: platform.stacks_beside_machine(machine)})
            )

    def power_off(self, machine: str, boot: str) -> None:
        """Power that boot off and verify it."""
        self._ask(lambda platform: platform.power_off(machine, boot))

    def start(self, machine: str) -> None:
        """Start all services of a machine."""
        self._ask(lambda platform: platform.start(machine))

    def power_from_outside(self, machine: str) -> Power:
        """Whether the machine is on; its host's power switch is asked, if there is one."""
        return self.power(machine)

    def switch_host_off(self, machine: str) -> None:
        """Take the power of the machine's host away."""
        self._ask(lambda platform: _switch(platform).switch_host_off(machine))

    def switch_host_on(self, machine: str) -> None:
        self._ask(lambda platform: _switch(platform).switch_host_on(machine))

    @contextmanager
    def watch(self, machines: Collection[str], changed: Callable[[], None]) -> Iterator[None]:
        """Call `changed` when machines are switched on or off, if the platform reports that."""
        platform = self.make()
        with (
            platform.watch(machines, changed)
            if isinstance(platform, ReportsPower)
            else nullcontext()
        ):
            yield

    def _ask[T](self, ask: Callable[[Platform], T]) -> T:
        platform = self._made = self._made or self.make()
        try:
            return ask(platform)
        except PlatformError:
            self._made = None
            raise


def _switch(platform: Platform) -> SwitchesHosts:
    if not isinstance(platform, SwitchesHosts):
        raise PlatformError(f"the platform {platform.kind} switches no hosts")
    return platform


@dataclass(frozen=True, slots=True)
class StateHold:
    """The lock file next to the state, and for a command on another computer the stack's lock.

    That lock, also one that is lent, counts only while the command `holds_cluster` in etcd.
    """

    state: State
    file: FileHold
    holds_cluster: Callable[[], bool] = lambda: True

    def holder(self) -> str:
        """Who is changing the stack; a drill counts only during its own steps."""
        return self.file.holder() or self._locked()

    def _locked(self) -> str:
        lending = [command.holder for command in long_commands(self.state)]
        if (is_free(self.state) and not lending) or not self.holds_cluster():
            return ""
        holder = holder_of(self.state) or next(iter(lending), None)
        return "" if holder and holder.command == DRILL else str(holder or "another command")

    @contextmanager
    def taken(self) -> Iterator[bool]:
        """Take both locks, unless a command holds one of them."""
        with ExitStack() as holding:
            free = holding.enter_context(self.file.taken()) and not self._locked()
            if free and is_free(self.state):
                try:
                    holding.enter_context(lock(self.state, service.NAME))
                except StateError:
                    free = False
            yield free
