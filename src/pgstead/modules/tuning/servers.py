"""Which PostgreSQL servers get sized settings; these are added to their modules' variables.

A module never asks a machine how large it is. `plan` and `up` do
(`operations.planning.tuning`), and the answer is kept with the materials. A cluster that has one
there is tuned.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial

from pgstead.modules.base import Context, Materials
from pgstead.modules.connections.reserve import decide_reserve, reserve_settings
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.parts.extensions import LIBRARIES, STATEMENTS, wanted_extensions
from pgstead.modules.parts.postgresql import Data, installed_major
from pgstead.modules.patroni_server import machine as patroni
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server import machine as standalone
from pgstead.modules.postgres_server.variables import PostgresServer, parse_parameters
from pgstead.modules.tuning.sizing import MODEST, Share, Sized, memory_of_its_own, sized, smallest
from pgstead.spec import Stack
from pgstead.spec.source import TreePath
from pgstead.spec.tuning import IF_NEW, Allowance, megabytes

Server = PatroniServer | PostgresServer

_TIMESCALE = "timescaledb"


@dataclass(frozen=True, slots=True)
class Tuned:
    """The sized settings of a Patroni cluster or a standalone server.

    `owner` is its resource, e.g. `patroni.main`, and `key` where `tuning` belongs in the stack
    file; `wanted` is what stands there. `share` is None, and there are no `settings`, if it is not
    tuned.
    """

    owner: str
    machines: tuple[str, ...]
    key: TreePath
    wanted: str | Allowance | None
    share: Share | None = None
    settings: tuple[Sized, ...] = ()
    own: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The other values of members that have more memory, by machine."""
    memory: Mapping[str, int] = field(default_factory=dict)
    """The MB that each machine's settings are sized to."""

    @property
    def given_memory(self) -> str | None:
        return self.wanted.memory if isinstance(self.wanted, Allowance) else None

    @property
    def is_open(self) -> bool:
        """Whether the stack file says neither yes nor no."""
        return self.wanted in (None, IF_NEW)

    @property
    def name(self) -> str:
        """That of the cluster or server."""
        return self.owner.partition(".")[2]


def with_tuning(
    stack: Stack, parsed: Mapping[str, Issuing], context: Context
) -> tuple[Mapping[str, Issuing], tuple[Tuned, ...]]:
    """The modules' variables with the sized settings among their parameters, and those settings."""
    groups: dict[str, dict[str, Server]] = {}
    for key, one in parsed.items():
        if isinstance(one, Server):
            groups.setdefault(_data(one).owner, {})[key] = one
    changed, found = dict(parsed), []
    for owner, servers in groups.items():
        key, first = next(iter(servers.items()))
        names = tuple(one.name for one in servers.values())
        tuned = Tuned(owner, names, _key(stack, key, first), _wanted(first))
        if _is_tuned(tuned, context):
            tuned = _sized(tuned, first, replace(context, module=key))
            changed |= {key: _with_settings(one, tuned.settings) for key, one in servers.items()}
        found.append(tuned)
    return changed, tuple(found)


def kept_shares(materials: Materials, owner: str) -> dict[str, Share]:
    """What each machine has for PostgreSQL, as it was measured; none before the first time."""
    kept = json.loads(materials.recall(_name(owner)) or "{}")
    return {machine: Share(**fields) for machine, fields in kept.items()}


def keep_shares(materials: Materials, owner: str, shares: Mapping[str, Share]) -> None:
    """Size the settings to these from now on."""
    fields = {machine: asdict(one) for machine, one in shares.items()}
    for share in fields.values():
        if share["wal_disk"] is None:  # earlier releases cannot read a share with this field
            del share["wal_disk"]
    materials.remember(_name(owner), json.dumps(fields, sort_keys=True))


def _name(owner: str) -> str:
    return f"tuning/{owner}"


def _data(server: Server) -> Data:
    if isinstance(server, PatroniServer):
        return patroni.data_of(server)
    return standalone.data_of(server)


def _wanted(server: Server) -> str | Allowance | None:
    return server.postgres.tuning if isinstance(server, PatroniServer) else server.tuning


def _key(stack: Stack, module: str, server: Server) -> TreePath:
    if isinstance(server, PostgresServer):
        return ("modules", module, "tuning")
    return (*(("cluster",) if stack.cluster else ("modules", module)), "postgres", "tuning")


def _is_tuned(tuned: Tuned, context: Context) -> bool:
    """As the file says; else as before; else only a new cluster that asks for it."""
    if not tuned.is_open:
        return tuned.wanted != "off"
    if context.materials.recall(_name(tuned.owner)) is not None:
        return True
    if tuned.wanted is None or context.recorded(tuned.owner) not in (None, "creating"):
        return False
    # The state may have been lost, or the data kept: Patroni's file says how it ran.
    text = _configuration(tuned, context)
    there = set(re.findall(r"^([\w.]+) = ", text or "", re.MULTILINE))
    always = {one.name for one in sized(replace(MODEST, disk=None))} - {LIBRARIES}
    return text is None or always <= there


def _configuration(tuned: Tuned, context: Context) -> str | None:
    files = (context.look(name, f"{patroni.DATA}/postgresql.conf") for name in tuned.machines)
    return next(filter(None, files), None)


def _sized(tuned: Tuned, server: Server, context: Context) -> Tuned:
    major, given = _major(server, context), given_parameters(server)
    version = int(major) if major else None
    if context.materials.recall(_name(tuned.owner)) is None:
        members = len(tuned.machines) if isinstance(server, PatroniServer) else 0
        ran = partial(_configuration, tuned, context)
        decide_reserve(context, tuned.owner, members, version, ran)
    timescale = _allows_for_timescale(tuned, server, context.materials)
    measured = kept_shares(context.materials, tuned.owner)
    keep_shares(context.materials, tuned.owner, measured)
    shares = {machine: _allowed(one, tuned.wanted) for machine, one in measured.items()}
    share = smallest(shares.values()) if shares else _allowed(MODEST, tuned.wanted)
    settings = (
        *sized(share, version, given, timescale=timescale),
        *reserve_settings(context.materials, tuned.owner, version, given),
    )
    if context.facts.lacks_extension(STATEMENTS, major):
        settings = tuple(one for one in settings if one.name != LIBRARIES)
    own = {
        machine: values
        for machine, one in shares.items()
        if not context.unreachable and (values := memory_of_its_own(share, one.memory, given))
    }
    memory = {machine: shares.get(machine, share).memory for machine in tuned.machines}
    return replace(tuned, share=share, settings=settings, own=own, memory=memory)


def _allows_for_timescale(tuned: Tuned, server: Server, materials: Materials) -> bool:
    """Whether the server runs TimescaleDB, and gets workers for it.

    One that an earlier release has tuned with it keeps its workers, since more take a restart.
    """
    postgres = server.postgres if isinstance(server, PatroniServer) else server
    is_listed = _TIMESCALE in wanted_extensions(postgres.extensions, postgres.databases)
    is_loaded = is_listed or _TIMESCALE in str(given_parameters(server).get(LIBRARIES, ""))
    mark = f"{_name(tuned.owner)}/extension-workers"
    if is_loaded and materials.recall(_name(tuned.owner)) and not materials.recall(mark):
        return False
    materials.remember(mark, "counted")
    return is_loaded


def _allowed(share: Share, wanted: str | Allowance | None) -> Share:
    if not isinstance(wanted, Allowance):
        return share
    disk = megabytes(wanted.disk) if wanted.disk else None
    return Share(
        megabytes(wanted.memory) if wanted.memory else share.memory,
        wanted.cores or share.cores,
        disk or share.disk,
        wanted.storage == "hdd" if wanted.storage else share.rotating,
        share.wal_disk and min(share.wal_disk, disk or share.wal_disk),
    )


def _major(server: Server, context: Context) -> str | None:
    if isinstance(server, PatroniServer):
        return installed_major(context, server.postgres.version, _data(server)).runs
    return standalone.major_of(server, context).runs


def given_parameters(server: Server) -> Mapping[str, object]:
    """By their names in lower case."""
    if isinstance(server, PatroniServer):
        return server.postgres.given_parameters
    return parse_parameters(server.postgres_params)


def _with_settings(server: Server, settings: Sequence[Sized]) -> Server:
    """They follow the stack file's own, whose places in the file so stay as they are."""
    more = {one.name: one.value for one in settings if one.given is None}
    wanted = _wanted(server)
    tuning = wanted if isinstance(wanted, Allowance) else "auto"
    if isinstance(server, PostgresServer):
        words = shlex.join(f"--{name}={value}" for name, value in more.items())
        text = f"{server.postgres_params} {words}"
        return server.model_copy(update={"postgres_params": text, "tuning": tuning})
    params = server.postgres.params_with(more)
    postgres = server.postgres.model_copy(update={"params": params, "tuning": tuning})
    return server.model_copy(update={"postgres": postgres})
