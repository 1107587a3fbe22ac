"""The stack file of a copy, and the checks of its hosts. Nothing here writes or starts anything."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pgstead import agent, spec
from pgstead.agent.backups.replacement import REACHES_OUT, STAGING_WAL
from pgstead.agent.backups.watch import HEADROOM
from pgstead.agent.common.units import format_size
from pgstead.clusters.servers import every_server
from pgstead.engine.apply import refusal
from pgstead.engine.secrets.keys import passing_key
from pgstead.engine.state.store import draft
from pgstead.errors import Refused, SpecError
from pgstead.modules.backups.pgbackrest import ACCESS_FILES
from pgstead.operations.backups import places
from pgstead.operations.backups.restore_plan import Restoring
from pgstead.operations.backups.take import only_target
from pgstead.operations.lifecycle.doctor import require
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import Session
from pgstead.parallel import for_each
from pgstead.platforms.hosts import HostsPlatform
from pgstead.platforms.hosts.ports import free_offset
from pgstead.spec.hosts import HostsPlatform as HostsSettings
from pgstead.spec.loader import loads
from pgstead.spec.nearest import suggestion
from pgstead.spec.staging import Staging
from pgstead.spec.writer import dump, renamed_tree

_LEAST_MEMORY, _FOR_OTHER_SERVERS = 256 << 20, 512 << 20
"""Bytes for a copy's PostgreSQL, and for its etcd, Patroni, agent and load balancer."""

_SIZED_PARAMETERS = (
    *("shared_buffers", "effective_cache_size", "huge_pages", "wal_buffers", "work_mem"),
    *("maintenance_work_mem", "autovacuum_work_mem"),
    *("max_wal_size", "min_wal_size", "wal_keep_size"),
)

_NOT_IN_STAGING = {
    (): ("production", "sentinel", "backup", "alerts", "certificate_authorities", "passwords"),
    ("platform",): ("network",),
    ("cluster",): ("timings",),
    ("cluster", "postgres"): (
        *("synchronous", "maximum_lag_on_failover", "slots", "names", "upgrade", "tuning"),
    ),
    ("cluster", "load_balancer"): ("metrics",),
}

_HOST_SECONDS = 180.0

_EMPTY_STACK = 384 << 20
"""Disk space for etcd's log, an empty PostgreSQL, and the margins of the machine's own check."""


@dataclass(frozen=True)
class StagingRequest:
    """The options of a staging copy. `host` is a name of the stack file, or `NAME=ADDRESS`.

    `masks` are files by their database; an empty name stands for the application's.
    """

    host: str | None = None
    masks: Mapping[str, Path] = field(default_factory=dict)
    mask_role: str | None = None
    refresh: bool = False

    @classmethod
    def of(
        cls,
        host: str | None,
        masks: Sequence[tuple[str, str | Path]],
        mask_role: str | None,
        *,
        staging: bool,
        refresh: bool,
    ) -> StagingRequest | None:
        """None if no option asks for a staging copy."""
        if not (staging or refresh or masks or host is not None or mask_role is not None):
            return None
        if len(dict(masks)) < len(masks):
            raise SpecError("a database can have only one mask", hint="join the files")
        return cls(host, {name: Path(file).absolute() for name, file in masks}, mask_role, refresh)

    def masks_in(self, original: spec.Stack) -> dict[str, Path]:
        """The files by the real names of their databases."""
        usual = original.cluster.postgres.application.database if original.cluster else ""
        if "" in self.masks and usual in self.masks:
            raise SpecError(f"the database {usual} can have only one mask", hint="join the files")
        return {database or usual: file for database, file in self.masks.items()}

    def settings(self, original: spec.Stack) -> Staging:
        """The key `staging` of a new copy, unchecked."""
        masks = self.masks_in(original)
        return Staging.model_construct(of=original.name, masks=masks, mask_role=self.mask_role)

    def check_agrees(self, original: spec.Stack, copy: spec.Stack, file: Path) -> None:
        """Raise `SpecError` unless an existing copy is as asked for. Its file has the last word."""
        if copy.staging is None or copy.staging.of != original.name:
            raise SpecError(
                f"{file} exists already, and is no staging copy of {original.name}",
                hint="give the copy another name",
            )
        if copy.name != file.stem:
            raise SpecError(f"{file} has a stack called {copy.name}, not {file.stem}")
        noted = {database: mask.resolve() for database, mask in copy.staging.masks.items()}
        hosts = copy.platform.hosts if isinstance(copy.platform, HostsSettings) else {}
        known = (None, *hosts, *(f"{name}={host.address}" for name, host in hosts.items()))
        masks = self.masks_in(original).items()
        for key, differs in {
            "staging.masks": any(noted.get(name) != mask.resolve() for name, mask in masks),
            "staging.mask_role": self.mask_role not in (None, copy.staging.mask_role),
            "platform.hosts": self.host not in known,
        }.items():
            if differs:
                hint = "leave that option out, or change the file"
                raise SpecError(f"an option differs from `{key}` in {file}", hint=hint)


def copy_text(
    original: Session,
    file: Path,
    plans: Sequence[Restoring],
    staging: StagingRequest | None,
    say: Callable[[str], None],
) -> str:
    """The text of the new stack's `file`. Raises what `up` or the restore would fail with later."""
    tree = renamed_tree(original.stack, file.stem)
    if staging is not None:
        make_staging(tree, original.stack, file, staging, major=_major_of(original))
    if original.stack.platform.kind == "hosts":
        _fit_to_hosts(tree, original, file, plans, say)
    # Modules may name an address or a virtual IP of the original, which the user has to change.
    if staging is not None or (original.stack.platform.kind == "hosts" and original.stack.cluster):
        with _drafted(tree, file) as copy:
            require(copy.stack)
            if (made := planning.make(copy)).refused:
                raise refusal(made)
    return f"# A copy of {original.file.name}, made by `pgstead restore`.\n{dump(tree)}"


def _below(tree: dict[str, Any], *keys: str) -> dict[str, Any]:
    """A new copy of the mapping at those keys, in its place. It may have been left out."""
    for key in keys:
        tree[key] = dict(tree.get(key) or {})  # YAML's anchors share mappings
        tree = tree[key]
    return tree


def _major_of(session: Session) -> str | None:
    return planning.major_of(session, session.machine(every_server(session)[0].machines[0]))


def make_staging(
    tree: dict[str, Any],
    stack: spec.Stack,
    file: Path,
    request: StagingRequest,
    *,
    major: str | None,
) -> None:
    """Turn the `tree` of a plain copy of that stack into that of a staging copy."""
    if stack.cluster is None:
        hint = "a plain `--as NAME` copies a stack of modules"
        raise SpecError(f"a staging copy needs `cluster` in {stack.source.name}", hint=hint)
    for place, keys in _NOT_IN_STAGING.items():
        branch = _below(tree, *place)
        for key in keys:
            branch.pop(key, None)
    platform = _below(tree, "platform")
    platform["kind"] = stack.platform.kind
    if isinstance(stack.platform, HostsSettings):
        platform["hosts"] = _only_host(_below(platform, "hosts"), request.host)
    elif request.host is not None:
        kind = stack.platform.kind
        raise SpecError(f"--host is for the platform hosts, not for {kind}", hint="use --staging")
    _below(tree, "cluster", "etcd")["members"] = 1
    _below(tree, "cluster", "load_balancer")["members"] = min(
        1, stack.cluster.load_balancer.members
    )
    postgres = _below(tree, "cluster", "postgres")
    postgres["members"] = 1
    if major:
        postgres["version"] = int(major)
    for name in postgres.get("roles") or ():
        role = _below(postgres, "roles", name)
        for key in ("password", "generation"):
            role.pop(key, None)
    _drop_parameters(postgres)
    masks = request.masks_in(stack).items()
    tree["staging"] = {
        "of": stack.name,
        "masks": {
            name: os.path.relpath(mask.parent.resolve() / mask.name, file.parent.resolve())
            for name, mask in masks
        },
        **({"mask_role": request.mask_role} if request.mask_role is not None else {}),
    }


def _only_host(hosts: dict[str, Any], given: str | None) -> dict[str, Any]:
    name, _, address = (given or "").partition("=")
    if address:
        return {name: address}
    if name not in hosts:
        problem = f"there is no host {name}{suggestion(name, hosts)}"
        raise SpecError(
            problem if name else "a staging copy needs a host",
            hint=f"give --host with one of {', '.join(hosts)}, or with NAME=ADDRESS for another",
        )
    if isinstance(host := hosts[name], Mapping):
        host = {key: value for key, value in host.items() if key not in ("runs", "never_leads")}
    return {name: host}


def _drop_parameters(postgres: dict[str, Any]) -> None:
    """Those that are sized to a whole machine, or name the original's files and servers."""
    if parameters := postgres.get("parameters"):
        postgres["parameters"] = {
            name: value
            for name, value in parameters.items()
            if name.lower() not in _SIZED_PARAMETERS and not REACHES_OUT.match(f"{name}=")
        }


def _fit_to_hosts(
    tree: dict[str, Any],
    original: Session,
    file: Path,
    plans: Sequence[Restoring],
    say: Callable[[str], None],
) -> None:
    """Give it free ports, and little memory beside another stack. It can reset no host."""
    platform = _below(tree, "platform")
    for key in ("power", "port_offset"):
        platform.pop(key, None)
    with _drafted(tree, file) as copy:
        assert isinstance(copy.platform, HostsPlatform)  # noqa: S101 - as the original's
        assert isinstance(original.platform, HostsPlatform)  # noqa: S101 - the caller has looked
        reports = ask_hosts(original, copy, plans)
        for host, report in reports.items():
            check_room(host, report, plans)
        offset = free_offset(copy.platform.deployment, copy.machines)
        is_beside = any(one.address in original.platform.addresses for one in copy.machines)
        is_beside = is_beside or any(map(copy.platform.stacks_beside, reports))
    if offset is None:
        raise Refused(f"no ports are free for {file.stem} on {', '.join(reports)}")
    if offset:
        platform["port_offset"] = offset
    words = f"{file.stem} will run on {', '.join(platform['hosts'])}, with port_offset {offset}"
    if is_beside and original.stack.cluster:
        eighth = min(report["memory"] for report in reports.values()) // 8
        memory = f"{max(1, eighth // _LEAST_MEMORY) * _LEAST_MEMORY >> 20}MB"
        postgres = _below(tree, "cluster", "postgres")
        postgres |= {"tuning": {"memory": memory}, "watchdog": "off"}
        _drop_parameters(postgres)
        if "watchdog" in (tree["cluster"].get("timings") or ()):
            del _below(tree, "cluster", "timings")["watchdog"]
        words += f" and {memory} of memory"
    say(words)


@contextmanager
def _drafted(tree: dict[str, Any], file: Path) -> Iterator[Session]:
    """The stack as if its file were written, with a state that is stored nowhere."""
    stack = loads(dump(tree), name=file.name, folder=file.parent.resolve())
    with closing(draft(stack.name)) as state:
        session = Session(file, stack, state, keys=passing_key(state.stack_id))
        with session.closing:
            yield session


def ask_hosts(
    original: Session, copy: Session, plans: Sequence[Restoring]
) -> Mapping[str, Mapping[str, Any]]:
    """What `agent/backups/copy_host.py` says on each host of the copy's PostgreSQL, if any.

    Raises `Refused` if one cannot read the backups.
    """
    platform, planned = copy.platform, plans[0]
    if not isinstance(platform, HostsPlatform):
        return {}
    place = places.wanted(original)
    if planned.place is not None:
        place = places.remembered(original)[planned.place]
    assert place is not None  # noqa: S101 - it has backups
    folder = places.folder_name(original, only_target(original, planned.target))
    deployment = platform.deployment
    asked = {
        "options": dict(place.access),
        "files": [name for name in ACCESS_FILES if name in place.access],
        "top": place.folder,
        "backup": f"{place.folder}/{folder}/backup/{planned.system}",
        "folder": platform.stack_folder,
    }

    def ask(host: str) -> Mapping[str, Any]:
        done = deployment.connection(deployment.login(host)).execute(
            agent.command("backups/copy_host.py"), timeout=_HOST_SECONDS, stdin=json.dumps(asked)
        )
        report = json.loads(done.check(f"host {host} cannot be checked", lines=1).stdout)
        if report["unreadable"]:
            raise Refused(
                f"host {host} cannot read the backups in {place.address}: {report['unreadable']}",
                hint="give its user postgres access to that repository, or choose another host",
            )
        return dict(report)

    machines = (copy.machine(name) for target in every_server(copy) for name in target.machines)
    return for_each(ask, dict.fromkeys(platform.host_at(one.address) for one in machines))


def check_room(host: str, report: Mapping[str, Any], plans: Sequence[Restoring]) -> None:
    """The machine checks its disks again, by the backup's manifest, before it copies anything."""
    data = _EMPTY_STACK + sum(
        planned.size * 11 // 10 + min(planned.wal, 1 << 30) for planned in plans
    )
    reserve = min(report["disk"] // 10, HEADROOM) + 2 * STAGING_WAL
    if data + reserve > report["free"]:
        raise Refused(
            f"host {host} has {format_size(report['free'])} of free disk space, but the copy takes"
            f" {format_size(data)}, and {format_size(reserve)} must stay free",
            hint="free disk space, or name another host with --host",
        )
    if (needed := _LEAST_MEMORY + _FOR_OTHER_SERVERS) > report["memory"]:
        raise Refused(
            f"host {host} has {format_size(report['memory'])} of available memory, but a copy needs"
            f" {format_size(needed)}",
            hint="name another host with --host",
        )


def check_version(original: Session, copy: Session) -> None:
    """Raise `Refused` if the original was upgraded since the copy was made."""
    needs, runs = _major_of(original), _major_of(copy)
    if needs and runs and needs != runs:
        raise Refused(
            f"{original.stack.name} has PostgreSQL {needs}, but {copy.stack.name} has {runs}",
            hint=f"write `version: {needs}` in {copy.file}, and run `pgstead upgrade {copy.file}`",
        )
