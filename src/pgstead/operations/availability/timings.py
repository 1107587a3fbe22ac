"""Show a stack's failover timings, and the longest write outage after each fault."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead.drivers import TIMEOUTS
from pgstead.errors import SpecError
from pgstead.operations.availability import agents
from pgstead.operations.session import Session, open_session
from pgstead.operations.state.location import Machines
from pgstead.spec import Stack, Tree, TreePath
from pgstead.spec.hosts import HostsPlatform
from pgstead.timings.fast_failover import with_agents
from pgstead.timings.settings import Client
from pgstead.timings.table import BY_KEY, TABLE, Timing
from pgstead.timings.targets import LEAST_TTL, TARGETS, calmest
from pgstead.timings.worst_case import worst_cases

if TYPE_CHECKING:
    from pgstead.modules.timings import ClusterTimings
    from pgstead.timings.worst_case import Bound


DEFAULT = "default"
WATCHDOG = "watchdog"

WITH_AGENTS = (
    "The agents' figures are for clients of `pgstead dsn --for libpq`. Those without agents hold"
    " whenever the agents cannot act; `pgstead status` shows whether they can."
)


@dataclass(frozen=True, slots=True)
class SettingLine:
    """A setting: its value (times in seconds), and where that comes from.

    `origin` is `FILE:LINE`, `target NAME`, `default`, or `watchdog` for a value that was fitted to
    it; `name` is what a stack file calls it.
    """

    setting: Timing
    name: str
    value: object
    origin: str


@dataclass(frozen=True, slots=True)
class Report:
    """The timings of one Patroni cluster; `faults` are how long writes stop at most, by fault.

    `sentinel` says what a sentinel changes about that on hosts; it is empty elsewhere.
    `with_agents` are the bounds that the agents shorten, and `agents` says whether they do.
    """

    scope: str
    target: str | None
    settings: tuple[SettingLine, ...]
    faults: Mapping[str, Bound]
    sentinel: str = ""
    with_agents: Mapping[str, Bound] = field(default_factory=dict)
    agents: str = ""


def timings(file: Path) -> tuple[tuple[Report, ...], tuple[str, ...]]:
    """The reports of a stack's Patroni clusters, and its warnings; nothing is touched.

    Raises `SpecError` for the file, and where it has no Patroni cluster.
    """
    with open_session(file, machines=Machines.IF_KNOWN) as session:
        found = session.blueprint.timings
        if not found:
            raise SpecError(
                f"{file}: there is no Patroni cluster, whose timings could add up",
                hint="A standalone server has none; a `cluster`, or patroni-server modules, do.",
            )
        return tuple(_report(session, one) for one in found), session.warnings


def _report(session: Session, cluster: ClusterTimings) -> Report:
    stack = session.stack
    cluster = _with_round_trip(stack, cluster)
    lines = tuple(
        _line(stack, cluster, setting)
        for setting in TABLE
        if getattr(cluster.settings, setting.part) is not None
        and (setting.module or stack.cluster is not None)
    )
    target = None if stack.cluster is None else stack.cluster.timings.target or "fast"
    faults = worst_cases(cluster.settings)
    report = Report(cluster.scope, target, lines, faults, with_a_sentinel(stack))
    if words := agents.without_fast_failover(session, cluster):
        return replace(report, agents=words)
    settings = replace(cluster.settings, client=_as_in_dsn(cluster.settings.client))
    faster = with_agents(settings, shares_hosts=session.facts.shares_host)
    return replace(report, with_agents=faster, agents=WITH_AGENTS)


def _as_in_dsn(given: Client | None) -> Client:
    """The timeouts of `pgstead dsn --for libpq`."""
    usual = {name: BY_KEY[f"client.{name}"].value(int(one)) for name, one in TIMEOUTS.items()}
    own = {name: one for name, one in asdict(given or Client()).items() if one is not None}
    return Client(**usual | own)


def with_a_sentinel(stack: Stack) -> str:
    """What `pgstead sentinel` changes about that on hosts, in words; empty elsewhere."""
    settings = stack.platform
    if not isinstance(settings, HostsPlatform) or not stack.sentinel.enabled:
        return ""
    power = settings.power
    if power is not None and power.off is not None and power.may_stop_everything:
        silent = (
            "A host that does not answer is switched off by platform.power.off, unless etcd would"
            " lose its quorum or another stack runs there: that takes some seconds more, and the"
            " time of your commands."
        )
    elif power is not None:
        silent = (
            "On a host that does not answer, the leader's lease has to expire, unless"
            " platform.power.state says that the host is off."
        )
    else:
        silent = (
            "On a host that does not answer, the leader's lease has to expire, since there is no"
            " platform.power."
        )
    return (
        "This is without a sentinel. `pgstead sentinel` replaces a dead or frozen leader within"
        f" seconds if its host answers by ssh. {silent}"
    )


def _with_round_trip(stack: Stack, cluster: ClusterTimings) -> ClusterTimings:
    """With what only a cluster says, and no module: how far apart its etcd members are."""
    etcd = cluster.settings.etcd
    if stack.cluster is None or etcd is None:
        return cluster
    said = stack.cluster.timing_settings.etcd
    trip = said.round_trip if said else None
    etcd = replace(etcd, round_trip=None if trip is None or math.isnan(trip) else trip)
    return replace(cluster, settings=replace(cluster.settings, etcd=etcd))


def _line(stack: Stack, cluster: ClusterTimings, setting: Timing) -> SettingLine:
    value = cluster.settings.value(setting.key)
    if stack.cluster is None:
        path = ("modules", cluster.modules[setting.part], *setting.variable.split("."))
        name, origin = setting.variable, _origin(stack, path, None)
    else:
        path = ("cluster", "timings", *setting.path)
        name, origin = f"timings.{setting.cluster}", _origin(stack, path, setting)
    return SettingLine(setting, name, value, WATCHDOG if setting.key in cluster.fitted else origin)


def _origin(stack: Stack, path: TreePath, setting: Timing | None) -> str:
    if (place := _written(stack.written, path)) is not None:
        return stack.source.where(place)
    if setting is None or stack.cluster is None:
        return DEFAULT
    target = stack.cluster.timings.target
    if target and _written(TARGETS.get(target, calmest(LEAST_TTL)), setting.path) is not None:
        return f"target {target}"
    return DEFAULT


def _written(tree: Tree, path: Sequence[str | int]) -> TreePath | None:
    """The path as it stands in the file, if it does; PostgreSQL's parameters stand in a list."""
    found: list[str | int] = []
    for key in path:
        step: str | int = key
        if isinstance(tree, list):
            keys = [str(one.get("key")).lower() if isinstance(one, dict) else "" for one in tree]
            if key not in keys:
                return None
            step = keys.index(str(key))
        elif not isinstance(tree, Mapping) or key not in tree:
            return None
        tree = tree[step]
        found.append(step)
    return tuple(found)
