"""Patroni's dynamic configuration: as attributes, and as the patches that change it. Pure."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from pgstead.agent.failover.cluster import switch_text
from pgstead.engine.resource import Value
from pgstead.machine import OnChange
from pgstead.membership import OWN_SLOTS
from pgstead.spec.parameters.known import RESTART_PARAMETERS

PREFIX = "setting:"
PARAMETERS = ("postgresql", "parameters")
FORMER = "pgstead_former_parameters"
"""Top-level key, unknown to Patroni: the former values of PostgreSQL's parameters, as JSON,
written by the same patch that changes them. It is removed once every member has been seen to
run with the new ones."""

NOT_OURS = frozenset({"pause", FORMER})
"""Top-level keys that exist only for a while; they are not compared."""

LAG = "maximum_lag_on_failover"
OF_SOME_CLUSTERS = frozenset({LAG, "synchronous_mode_strict", "synchronous_node_count"})
"""Keys that pgstead sets in some clusters; in the others Patroni's own default applies."""

OF_REPLICATION = OF_SOME_CLUSTERS | {"synchronous_mode"}
"""Keys that say whether commits wait for a standby, and what follows from that."""

SLOTS_TTL, NO_SLOTS_TTL = "member_slots_ttl", "0 s"
"""What pgstead sets for a moment while a member leaves; an operator who wants 0 writes `0`."""

PRIMARY_FIRST: Mapping[str, int] = {
    "max_connections": 100,
    "max_locks_per_transaction": 64,
    "max_prepared_transactions": 0,
    "max_wal_senders": 10,
    "max_worker_processes": 8,
}
"""A standby cannot run with lower values of these than its primary; with Patroni's defaults."""


def flatten(settings: Mapping[str, Any], prefix: str = "") -> dict[str, Value]:
    """Nested settings as `{"postgresql.parameters.work_mem": "4MB"}`; lists become JSON."""
    return dict(_flat(settings, prefix))


def _flat(settings: Mapping[str, Any], prefix: str) -> Iterator[tuple[str, Value]]:
    for key, value in settings.items():
        name = f"{prefix}{key}"
        if not prefix and key in NOT_OURS:
            continue
        if isinstance(value, Mapping) and value:
            yield from _flat(value, f"{name}.")
        elif value is not None:
            yield name, value if isinstance(value, str | int | float) else json.dumps(value)


def on_change(name: str) -> OnChange:
    """What a change of a flattened setting needs, as far as can be told without a server."""
    parameter = name.removeprefix(".".join(PARAMETERS) + ".")
    restart = parameter != name and parameter.lower() in RESTART_PARAMETERS
    return OnChange.RESTART if restart else OnChange.RELOAD


def of_pgstead(name: str, value: Any, recorded: Collection[str] = ()) -> bool:
    """Whether pgstead removes a flattened setting that the stack file does not contain.

    `recorded` are the names that the state has. All others, such as slots of subscribers, were
    set by somebody on purpose. PostgreSQL's parameters belong in the stack file, so one that
    was set elsewhere is drift. A subscriber's slot that leaves the file stays.
    """
    logical = name.startswith("slots.") and f"{name.rpartition('.')[0]}.database" in recorded
    if logical and not name.startswith(f"slots.{OWN_SLOTS}"):
        return False
    return (
        name in recorded
        or name in OF_SOME_CLUSTERS
        or name.startswith(".".join(PARAMETERS) + ".")
        or (name, value) == (SLOTS_TTL, NO_SLOTS_TTL)
    )


def without_others(
    settings: Mapping[str, Any], desired: Mapping[str, Any], recorded: Collection[str] = ()
) -> dict[str, Value]:
    """Settings, flattened, without those that others added."""
    wanted = flatten(desired)
    return {
        name: value
        for name, value in flatten(settings).items()
        if name in wanted or of_pgstead(name, value, recorded)
    }


def difference(
    observed: Mapping[str, Any], desired: Mapping[str, Any], recorded: Collection[str] = ()
) -> dict[str, Any]:
    """The patch from `observed` to `desired`; None removes a key.

    What others added stays (`of_pgstead`).
    """
    return _difference(
        {key: value for key, value in observed.items() if key not in NOT_OURS},
        {key: value for key, value in desired.items() if key not in NOT_OURS},
        recorded,
        "",
    )


def _difference(
    observed: Mapping[str, Any], desired: Mapping[str, Any], recorded: Collection[str], prefix: str
) -> dict[str, Any]:
    patch: dict[str, Any] = {}
    for key, after in desired.items():
        before = observed.get(key)
        if isinstance(before, Mapping) and isinstance(after, Mapping):
            inner = _difference(before, after, recorded, f"{prefix}{key}.")
            if inner:
                patch[key] = inner
        elif json.dumps(before, sort_keys=True) != json.dumps(after, sort_keys=True):
            patch[key] = after
    for key in [key for key in observed if key not in desired]:
        leaves = flatten({key: observed[key]}, prefix)
        own = [name for name, value in leaves.items() if of_pgstead(name, value, recorded)]
        if own:
            whole = len(own) == len(leaves)
            rest = {} if whole else _difference(observed[key], {}, recorded, f"{prefix}{key}.")
            patch[key] = rest or None
    return patch


def phases(
    observed: Mapping[str, Any], patch: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """The patch in two: what goes standbys first or needs no order, then what is lowered.

    Raising one of `PRIMARY_FIRST` and lowering another at once would leave no order in
    which every standby keeps running. A cluster that becomes synchronous keeps its limit of
    lag until commits wait for a standby: before that, any member might win an election.
    """
    changed = parameters(patch)
    now = parameters(observed)
    lowered = {name: new for name, new in changed.items() if lowers(name, now.get(name), new)}
    rest = {name: value for name, value in changed.items() if name not in lowered}
    first = with_parameters(patch, rest) if lowered else dict(patch)
    last = with_parameters({}, lowered)
    if LAG in first and _becomes_synchronous(observed, patch):
        last[LAG] = first.pop(LAG)
    return first, last


def _becomes_synchronous(observed: Mapping[str, Any], patch: Mapping[str, Any]) -> bool:
    before = switch_text(observed.get("synchronous_mode"))
    return before == "off" and switch_text(patch.get("synchronous_mode")) != "off"


def parameters(settings: Mapping[str, Any]) -> dict[str, Any]:
    """PostgreSQL's parameters in settings, or in a patch."""
    inner: Any = settings
    for key in PARAMETERS:
        inner = (inner or {}).get(key)
    return dict(inner or {})


def former(settings: Mapping[str, Any]) -> dict[str, Any]:
    """The former values of parameters that are being changed; None for one that was not set."""
    text = settings.get(FORMER)
    return dict(json.loads(text)) if isinstance(text, str) else {}


def keeping(
    observed: Mapping[str, Any], change: Mapping[str, Any], part: Mapping[str, Any]
) -> dict[str, Any]:
    """An addition to a patch that keeps the former values of all parameters being changed.

    If a change was interrupted and continues with other values, the first former ones count.
    """
    now = parameters(observed)
    kept = {name: now.get(name) for name in parameters(change)} | former(observed)
    return {FORMER: json.dumps(kept)} if parameters(part) else {}


def undoing(settings: Mapping[str, Any], names: Collection[str] | None = None) -> dict[str, Any]:
    """The patch that restores the former parameters, or those with the given names."""
    kept = former(settings)
    chosen = {name: value for name, value in kept.items() if names is None or name in names}
    return {**with_parameters({}, chosen), FORMER: None}


def with_parameters(patch: Mapping[str, Any], chosen: Mapping[str, Any]) -> dict[str, Any]:
    """Settings, or a patch, with only these PostgreSQL parameters."""
    outer, inner = PARAMETERS
    postgresql = {k: v for k, v in (patch.get(outer) or {}).items() if k != inner}
    if chosen:
        postgresql[inner] = dict(chosen)
    rest = {key: value for key, value in patch.items() if key != outer}
    return {**rest, **({outer: postgresql} if postgresql else {})}


def lowers(name: str, before: Any, after: Any) -> bool:
    """Whether a parameter that must be lowered on the primary first gets lower."""
    default = PRIMARY_FIRST.get(name)
    if default is None:
        return False
    old, new = _number(before, default), _number(after, default)
    return new < old


def _number(value: Any, default: int) -> int:
    try:
        return default if value is None else int(value)
    except TypeError, ValueError:
        return default


def flatten_patch(patch: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """A patch in words: flattened, with `removed` for keys that are removed."""
    words: dict[str, str] = {}
    for key, value in patch.items():
        if isinstance(value, Mapping) and value:
            words |= flatten_patch(value, f"{prefix}{key}.")
        else:
            words[f"{prefix}{key}"] = "removed" if value is None else str(value)
    return words
