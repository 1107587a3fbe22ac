"""Find out how large the PostgreSQL machines are, so that their settings follow."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial

from pgstead.agent.common.units import format_size
from pgstead.engine.plan import Action, Plan
from pgstead.errors import PlatformError, Unreachable
from pgstead.machine import Capacity, Machine
from pgstead.modules.connections.budget import DEFAULT_RESERVE, SUPERUSERS, own_sessions
from pgstead.modules.tuning.servers import Tuned, keep_shares, kept_shares
from pgstead.modules.tuning.sizing import SYSTEM, Share, remeasured, share_of
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.platforms.base import Measures, SharesAddresses
from pgstead.platforms.guests import roles
from pgstead.spec.source import dotted
from pgstead.spec.tuning import Allowance, megabytes

_SIZES = frozenset({"memory", "vcpus", "flavor"})
"""Attributes of virtual machines."""


def tunings(session: Session) -> tuple[Tuned, ...]:
    """The sized settings of each cluster and standalone server, with their reasons."""
    return session.blueprint.tunings


def measure(session: Session) -> None:
    """Size the session's settings to the machines as they are now; `up` saves that.

    A machine that cannot be asked keeps its last size. Raises `SpecError` if the stack file allows
    more memory than a machine has.
    """
    if session.is_measured or session.lacking or not isinstance(session.platform, Measures):
        return
    session.settle_addresses()
    session.is_measured = True  # what was shown in a plan holds for the whole command
    for owner, shares in _changed_shares(session).items():
        keep_shares(session.materials, owner, shares)
        session.invalidate("machines")


def after_resizing(session: Session, applied: Plan) -> tuple[str, ...]:
    """What is left to do if the plan made machines larger: their settings follow only now."""
    resized = any(_SIZES.intersection(change.changed) for change in applied.pending)
    if resized and _changed_shares(session):
        return ("the machines have grown: `pgstead up` now sizes PostgreSQL's settings to them",)
    return ()


def _changed_shares(session: Session) -> dict[str, dict[str, Share]]:
    """The shares of its machines, for each tuned cluster or server where one is not as kept."""
    tuned = [one for one in tunings(session) if one.share is not None]
    names = {name for one in tuned for name in one.machines} - session.resting.keys()
    asked = together(partial(_capacity, session), {name: session.machine(name) for name in names})
    found = {name: one for name, one in asked.items() if isinstance(one, Capacity)}
    shares = {name: _share(session, session.machine(name), one) for name, one in found.items()}
    changed = {}
    for one in tuned:
        _check_allowance(session, one, found)
        before = kept_shares(session.materials, one.owner)
        now = remeasured(before, {name: shares.get(name) for name in one.machines}) or before
        _warn_of_shares(session, one, now, found)
        if now != before:
            changed[one.owner] = now
        for name in one.machines:
            if name not in now and isinstance(why := asked.get(name), str):
                session.warn(f"PostgreSQL's settings are not sized to {name}: {why}")
    return changed


def _capacity(session: Session, machine: Machine) -> Capacity | str | None:
    """Its capacity, or why that is not known; None if the plan says so anyway."""
    platform = session.platform
    try:
        return platform.capacity(machine) if isinstance(platform, Measures) else None
    except Unreachable:
        return None
    except PlatformError as error:
        return error.message


def _share(session: Session, machine: Machine, capacity: Capacity) -> Share:
    there = Counter(roles.role(one) for one in session.machines if one.address == machine.address)
    return share_of(
        capacity,
        servers=there[roles.POSTGRES],
        etcd=there[roles.ETCD],
        balancers=there[roles.BALANCER],
    )


def _check_allowance(session: Session, tuned: Tuned, found: Mapping[str, Capacity]) -> None:
    if not isinstance(tuned.wanted, Allowance) or tuned.wanted.memory is None:
        return
    for name in tuned.machines:
        # A machine that was sold with 16 GB reports a little less.
        if name in found and megabytes(tuned.wanted.memory) > found[name].memory * 1.1:
            words = (
                f"is {tuned.wanted.memory}, but the machine of {name} has {found[name].memory} MB;"
                " allow less, or let the machine grow first"
            )
            raise session.stack.source.error((*tuned.key, "memory"), words)


def _warn_of_shares(
    session: Session, tuned: Tuned, shares: Mapping[str, Share], found: Mapping[str, Capacity]
) -> None:
    """Of hosts whose stacks are sized to more memory than there is."""
    platform, given = session.platform, tuned.given_memory
    if not isinstance(platform, SharesAddresses):
        return
    hosts: dict[str, list[str]] = {}
    for name in tuned.machines:
        if name in shares and (capacity := found.get(name)) and capacity.shares:
            own = megabytes(given) if given else shares[name].memory
            every = ((session.stack.name, own), *capacity.shares)
            if sum(size for _, size in every) > capacity.memory - SYSTEM:
                listed = ", ".join(f"{stack} {format_size(size << 20)}" for stack, size in every)
                words = f"{listed}, of {format_size(capacity.memory << 20)}"
                hosts.setdefault(words, []).append(platform.host_at(session.machine(name).address))
    for words, names in hosts.items():
        session.warn(
            f"the stacks' shares of the memory exceed {', '.join(names)}: {words}, of which the"
            f" system needs {SYSTEM} MB. Set `{dotted((*tuned.key, 'memory'))}` in each stack's"
            " file, and run `pgstead up` for each."
        )


def explained(session: Session, plan: Plan) -> Plan:
    """The plan, which says why sized settings change."""
    told = {one.owner: one for one in tunings(session) if one.share is not None}
    reasons = {}
    for change in plan.changes:
        tuned = told.get(change.address) if change.action is Action.UPDATE else None
        names = {one.name for one in tuned.settings if one.given is None} if tuned else set()
        changed = {re.split("[.:]", one.key)[-1] for one in change.differences if not one.drift}
        if tuned and names & changed:
            reason = f"settings are sized to {tuned.share}; `pgstead plan --settings` says why"
            reasons[change.address] = [reason]
    return plan.with_reasons(reasons)


def offers(session: Session) -> Iterator[str]:
    """A sentence for each PostgreSQL that lacks sized settings, unless the file says `off`."""
    servers = {one.owner: one for one in session.blueprint.servers}
    for one in tunings(session):
        if one.share is None and one.is_open:
            yield (
                f"The settings of {one.name} are not sized to its machines."
                f" `{dotted(one.key)}: auto` sizes them, records slow statements and reserves"
                " connections for pgstead, with a restart; `off` ends this note."
            )
        elif one.share is not None and SUPERUSERS not in (server := servers[one.owner]).parameters:
            needed = own_sessions(len(one.machines) if server.patroni else 0)
            yield (
                f"Applications can take the connections that pgstead needs in {one.name}."
                f" `{SUPERUSERS}: {needed}` in `{dotted(server.place)}` keeps them free, with a"
                f" restart; {DEFAULT_RESERVE} ends this note."
            )
