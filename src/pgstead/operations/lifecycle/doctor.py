"""Check what this computer, the hosts or the cloud lack, and install what is missing here."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead import programs
from pgstead.computer import is_linux, require_linux, system_name
from pgstead.errors import Interrupted, MissingSoftware, PgsteadError, SpecError, StateError
from pgstead.platforms.finding import Finding, program_finding

if TYPE_CHECKING:
    from pgstead.spec import Stack

_MODULES = {"libvirt": "libvirt-python", "pycdlib": "pycdlib"}


def doctor(
    purpose: str | None,
    file: Path | None,
    *,
    fix: bool,
    say: Callable[[str], None],
) -> Sequence[Finding]:
    """Check what a stack file needs; without a file, what that purpose needs (`PURPOSES`).

    With `fix`, install what is missing and check again; `say` gets each step.
    """
    from pgstead.platforms.local import doctor as local  # noqa: PLC0415 - the platform's own

    if file is None:
        look = PURPOSES[purpose or "local"] if purpose or is_linux() else _for_remote_machines
        purpose = purpose or "local"
    else:
        from pgstead import spec  # noqa: PLC0415 - start-up time

        stack = spec.load(file)
        _require_computer(stack)
        purpose, look = stack.platform.kind, _of_stack(stack, file)
    findings = look()
    if fix and is_linux() and any(one.package for one in findings if not one.ok):
        if purpose != "local" and os.geteuid() != 0:
            return findings  # only root installs a daemon
        local.fix(findings, say)
        findings = look()
    return findings


def require(stack: Stack) -> None:
    """Raise for what would stop an `up` in the middle, before it touches anything."""
    _require_computer(stack)
    if stack.platform.kind == "local":
        from pgstead.platforms.local import doctor as local  # noqa: PLC0415 - the platform's own

        local.require(stack.platform.user)


def _require_computer(stack: Stack) -> None:
    """Raise `PlatformError` if this computer's system cannot do an `up` of that stack."""
    from pgstead.operations.common.platforms import require_computer  # noqa: PLC0415 - start-up time

    with stack.located():
        require_computer(stack)
        if stack.platform.kind == "hosts" and stack.platform.packages == "push":
            hint = "run this command on Debian, whose apt downloads the hosts' packages"
            require_linux("platform.packages: push", hint=hint, key="platform.packages")


Look = Callable[[], Sequence[Finding]]


def _of_stack(stack: Stack, file: Path) -> Look:
    """The check for a stack's platform. Raises `SpecError` for a platform that needs nothing."""
    checks: dict[str, Callable[[Stack], Sequence[Finding]]]
    openstack = partial(_openstack, of_machines=partial(_cloud_machines, file))
    checks = {"hosts": _hosts, "libvirt": _libvirt, "openstack": openstack, "local": _local}
    if stack.platform.kind not in checks:
        raise SpecError(f"the platform {stack.platform.kind} needs nothing")
    return partial(checks[stack.platform.kind], stack)


def _for_remote_machines() -> Sequence[Finding]:
    """Check a computer that runs no servers itself."""
    from pgstead.operations.connect.psql_client import find_psql  # noqa: PLC0415 - start-up time

    hint = "the platform local and `image build` need Linux; all other platforms work from here"
    found = [Finding("system", True, system_name(), hint=hint, advice=True)]
    found += [program_finding(*each) for each in programs.SSH.items()]
    try:
        return [*found, Finding("psql", True, "found", path=find_psql())]
    except MissingSoftware as error:
        hint = f"only `pgstead psql` needs it: {error.hint}"
        return [*found, Finding("psql", True, error.message, hint=hint, advice=True)]


def _local(stack: Stack | None = None) -> Sequence[Finding]:
    from pgstead.platforms.local.doctor import doctor as look  # noqa: PLC0415

    if stack is None:
        require_linux("the platform local", hint="`pgstead doctor` checks for the other platforms")
        return look()
    settings = stack.platform
    assert settings.kind == "local"  # noqa: S101 - `_of_stack` chose by it
    given = settings.binaries.model_dump(exclude_none=True)
    binaries = {name: str(path) for name, path in given.items()}
    pooler = stack.cluster is not None and stack.cluster.load_balancer.pooler is not None
    pooler |= any(one.variables.get("pooler") is not None for one in stack.modules.values())
    return look(binaries, settings.user, backups=stack.backup is not None, pooler=pooler)


def _hosts(stack: Stack) -> Sequence[Finding]:
    from pgstead.platforms.hosts.doctor import doctor as look  # noqa: PLC0415
    from pgstead.spec.expansion import ports_per_host  # noqa: PLC0415
    from pgstead.spec.layout import PARTS  # noqa: PLC0415

    settings = stack.platform
    assert settings.kind == "hosts"  # noqa: S101 - `_of_stack` chose by it
    hosts = settings.hosts.items()
    ports = {name: ports_per_host(stack.cluster, one.runs or PARTS) for name, one in hosts}
    moved = {name: [port + settings.port_offset for port in usual] for name, usual in ports.items()}
    return look(settings, stack.name, moved)


def _libvirt(stack: Stack | None = None) -> Sequence[Finding]:
    """Check the Python libraries first: the other checks need them."""
    from pgstead.spec.libvirt import LibvirtPlatform as Settings  # noqa: PLC0415

    modules = [_module(name, package) for name, package in _MODULES.items()]
    if not all(one.ok for one in modules) or not (stack or is_linux()):  # no host to ask
        return modules
    from pgstead.platforms.libvirt.doctor import doctor as look  # noqa: PLC0415 - may be missing

    settings = stack.platform if stack else Settings()
    assert isinstance(settings, Settings)  # noqa: S101 - `kind` says so
    return [*modules, *look(settings)]


def _openstack(stack: Stack | None = None, of_machines: Look | None = None) -> Sequence[Finding]:
    """Check the stack's cloud; without a stack, the one that the OS_* variables name."""
    from pgstead.spec.openstack import OpenStackPlatform as Settings  # noqa: PLC0415

    module = _module("openstack", "openstacksdk", "openstack")
    if not module.ok:
        return [module]
    from pgstead.platforms.openstack.doctor import doctor as look  # noqa: PLC0415 - as above

    settings = stack.platform if stack else Settings()
    assert isinstance(settings, Settings)  # noqa: S101 - `kind` says so
    return [module, *look(settings, of_machines=of_machines)]


def _cloud_machines(file: Path) -> Sequence[Finding]:
    """Whether the cloud has what each machine names, and room for those that do not exist yet."""
    from pgstead.operations.session import open_session  # noqa: PLC0415 - start-up time
    from pgstead.platforms.base import HasQuotas  # noqa: PLC0415

    try:
        with open_session(file) as session:
            session.ownership.must_have_state()
            platform = session.platform
            return platform.quotas() if session.desired and isinstance(platform, HasQuotas) else ()
    except StateError as error:  # the cloud lacks nothing that is known
        return [
            Finding("quotas", True, f"not checked: {error.message}", hint=error.hint, advice=True)
        ]
    except Interrupted:
        raise
    except PgsteadError as error:
        return [Finding("machines", False, error.message, hint=error.hint)]


def _module(name: str, package: str, extra: str = "libvirt") -> Finding:
    what = f"Python package {package}"
    if find_spec(name) is None:
        hint = programs.install_hint(extra)
        return Finding(what, False, f"{package} is not installed", hint=hint)
    return Finding(what, True, "found")


def _image() -> Sequence[Finding]:
    """Check what `pgstead image build` needs."""
    from pgstead.image import tools  # noqa: PLC0415 - start-up time

    tools.require_builder()
    found = [program_finding(*each) for each in programs.OF_AN_IMAGE.items()]
    try:
        tools.require_rights()
    except PgsteadError as error:
        return [*found, Finding("rights", False, error.message, hint=error.hint)]
    return [*found, Finding("rights", True, "files of any owner can be made")]


PURPOSES: Mapping[str, Look] = {
    "local": _local,
    "libvirt": _libvirt,
    "openstack": _openstack,
    "image": _image,
}
