"""A machine's first boot: everything that cloud-init gets, as texts."""

from __future__ import annotations

import base64
import gzip
import hashlib
import io
import json
import lzma
import tarfile
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from functools import cache
from types import MappingProxyType
from typing import Any

from pgstead import agent
from pgstead.errors import PlatformError
from pgstead.machine import File, Machine, Nic
from pgstead.platforms.cloud_init.script import (
    NO_AUTOSTART,
    ON_A_GUEST,
    SCRIPT,
    SetupFiles,
    first_boot_script,
    release_check,
)
from pgstead.platforms.cloud_init.units import unit, unit_path
from pgstead.platforms.releases import oldest_for
from pgstead.render import yaml_block

NO_CLUSTER = File(
    "/etc/postgresql-common/createcluster.conf", "create_main_cluster = false\n", mode=0o644
)
"""Debian's packages create a PostgreSQL cluster of their own unless told not to."""


@dataclass(frozen=True, slots=True)
class Access:
    """Who may log in to the machine, and the host key that proves its identity.

    `host_key` is an OpenSSH private key and its public one, both ed25519. `packages` are those
    that the platform needs itself, and `services` are started once these are installed.
    `default_user`: also create the image's own first user, who gets a cloud's key pair.
    """

    authorized_keys: tuple[str, ...] = ()
    host_key: tuple[str, str] | None = field(default=None, repr=False)
    packages: tuple[str, ...] = ()
    default_user: bool = False
    services: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class FirstBoot:
    """The three files of a NoCloud disk."""

    user_data: str = field(repr=False)
    meta_data: str
    network_config: str

    @property
    def files(self) -> dict[str, str]:
        """The texts by file name."""
        return {
            "meta-data": self.meta_data,
            "network-config": self.network_config,
            "user-data": self.user_data,
        }


@dataclass(frozen=True, slots=True)
class Archive:
    """The files of those paths, compressed together.

    If `content` is only the beginning, the command `completion` appends the rest to the file that
    it gets as a further argument.
    """

    paths: frozenset[str]
    content: bytes = field(repr=False)
    completion: Sequence[str] = ()


def archive_of(files: Sequence[File]) -> Archive:
    whole = io.BytesIO()
    with tarfile.open(fileobj=whole, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for file in sorted(files, key=lambda file: file.content):  # similar ones compress better
            entry, content = tarfile.TarInfo(file.path.lstrip("/")), file.content.encode()
            entry.size, entry.mode = len(content), file.mode
            archive.addfile(entry, io.BytesIO(content))
    for_text = {"id": lzma.FILTER_LZMA2, "preset": 6 | lzma.PRESET_EXTREME, "pb": 0}
    paths = frozenset(file.path for file in files)
    return Archive(paths, lzma.compress(whole.getvalue(), filters=[for_text]))


def first_boot(
    machine: Machine,
    access: Access,
    *,
    bindings: Mapping[str, str] = MappingProxyType({}),
    data_ids: Sequence[str] = (),
    unknown: str | None = None,
) -> FirstBoot:
    """Everything that sets up a machine whose tokens are replaced (`places.conventional`).

    For the parameters see `whole_user_data` and `network_config`. Raises `PlatformError` for an
    incomplete network.
    """
    user_data = whole_user_data(machine, access, bindings=bindings, data_ids=data_ids)
    return FirstBoot(
        user_data=user_data,
        meta_data=_meta_data(machine, user_data),
        network_config=yaml_block(network_config(machine.guest.nics, unknown)) + "\n",
    )


def whole_user_data(
    machine: Machine,
    access: Access,
    *,
    bindings: Mapping[str, str] = MappingProxyType({}),
    data_ids: Sequence[str] = (),
    archive: Archive | None = None,
) -> str:
    """User data that sets up a machine completely.

    `bindings` replace bootstrap-only values in its files; `data_ids` are the names that its
    data disk may have in /dev/disk/by-id. The files in `archive` take the place of the
    machine's own of those paths.
    """
    paths = archive.paths if archive else frozenset()
    parts = {
        "access.yml": _access(machine, access),
        "packages.yml": _packages(machine, access),
        "files.yml": _files(
            [one for one in machine.software.files if one.path not in paths], bindings
        ),
        "archive.yml": _archive(archive) if archive else {},
        "services.yml": _services(machine, data_ids, paths),
    }
    return _multipart({name: _cloud_config(part) for name, part in parts.items() if part})


def access_user_data(machine: Machine, access: Access) -> str:
    """User data that only gives pgstead access: the rest is pushed (`after_boot`)."""
    return _multipart({"access.yml": _cloud_config(_access(machine, access))})


_BOUNDARY = "==pgstead-user-data=="
"""Constant, so that the same machine gives the same text."""


def _multipart(parts: Mapping[str, str]) -> str:
    """The cloud-configs, by file name, as one MIME message."""
    message = MIMEMultipart("mixed", boundary=_BOUNDARY)
    for name, text in parts.items():
        part = MIMEText(text, "cloud-config", "us-ascii" if text.isascii() else "utf-8")
        part.add_header("Content-Disposition", "attachment", filename=name)
        message.attach(part)
    return message.as_string()


_MERGE = [
    {"name": "list", "settings": ["append"]},
    {"name": "dict", "settings": ["no_replace", "recurse_list"]},
]
"""How cloud-init merges a part with those before it: lists are appended, mappings merged."""


def _cloud_config(part: Mapping[str, Any]) -> str:
    return f"#cloud-config\n{yaml_block({'merge_how': _MERGE, **part})}\n"


def _meta_data(machine: Machine, user_data: str) -> str:
    """The instance id changes with the content: cloud-init runs once for each id."""
    digest = hashlib.sha256(user_data.encode()).hexdigest()[:16]
    found = {"instance-id": f"{machine.name}-{digest}", "local-hostname": machine.name}
    return json.dumps(found, indent=1) + "\n"


def _access(machine: Machine, access: Access) -> dict[str, Any]:
    return {
        "hostname": machine.name,
        "preserve_hostname": False,
        "manage_etc_hosts": True,
        # With any other, cloud-init 22.4 fails where no locales are installed.
        "locale": "C.UTF-8",
        "disable_root": True,
        "ssh_pwauth": False,
        "ssh_deletekeys": True,
        "ssh_genkeytypes": ["ed25519"],
        **_host_key(access),
        "users": [*(["default"] if access.default_user else []), _admin(machine, access)],
        "chpasswd": {"expire": False},
    }


def _host_key(access: Access) -> dict[str, Any]:
    if access.host_key is None:
        return {}
    private, public = access.host_key
    return {"ssh_keys": {"ed25519_private": private, "ed25519_public": public}}


def _admin(machine: Machine, access: Access) -> dict[str, Any]:
    admin = machine.guest.admin
    keys = dict.fromkeys(
        key.strip() for key in (admin.public_key or "", *access.authorized_keys) if key.strip()
    )
    return {
        "name": admin.user,
        # useradd refuses to make a user's own group if it exists, as `admin` does on Ubuntu.
        # cloud-init makes those of `groups` that are missing.
        "groups": [admin.user],
        "primary_group": admin.user,
        "gecos": "Administrator",
        "shell": "/bin/bash",
        "sudo": "ALL=(ALL) NOPASSWD:ALL",
        "lock_passwd": admin.password is None,
        **({"plain_text_passwd": admin.password} if admin.password is not None else {}),
        **({"ssh_authorized_keys": list(keys)} if keys else {}),
    }


def _packages(machine: Machine, access: Access) -> dict[str, Any]:
    """What to install; services of these packages do not start by themselves."""
    if not machine.guest.install:
        return {}
    wanted = [
        one.name if one.version is None else [one.name, apt_version(one.version)]
        for one in machine.software.packages
    ]
    wanted += [name for name in access.packages if name not in wanted]
    if not wanted:
        return {}
    policy = {"path": NO_AUTOSTART, "permissions": "0755", "content": "#!/bin/sh\nexit 101\n"}
    cluster = {
        "path": NO_CLUSTER.path,
        "permissions": f"{NO_CLUSTER.mode:04o}",
        "content": NO_CLUSTER.content,
    }
    check = release_check(oldest_for(machine))
    starts = [["systemctl", "start", "--no-block", name] for name in access.services]
    return {
        # Before the packages: whoever watches the console need not wait for them.
        "bootcmd": [["sh", "-c", f"{check} | tee /dev/console || true"]],
        "package_update": True,
        "packages": wanted,
        "write_files": [policy, cluster],
        **({"runcmd": starts} if starts else {}),
    }


def apt_version(version: str) -> str:
    """A version as apt expects it: without a revision, any revision matches."""
    return version if "-" in version else f"{version}*"


def _files(wanted: Sequence[File], bindings: Mapping[str, str]) -> dict[str, Any]:
    """Written after packages are installed (`defer`); the script sets their owners."""
    files = [
        _packed(file)
        if file.package
        else _file(file.path, f"{file.mode:04o}", file.bound(bindings))
        for file in wanted
    ]
    unpack = [
        agent.command("files/package_folder.py", file.path) for file in wanted if file.package
    ]
    return {key: items for key, items in (("write_files", files), ("runcmd", unpack)) if items}


def _packed(package: File) -> dict[str, Any]:
    """Compressed, since cloud-init is slow to read a long text."""
    text = _compressed(package.content)
    return {**_file(f"{package.path}.json", "0600", text), "encoding": "gz+b64"}


@cache
def _compressed(content: str) -> str:
    """Most machines of a stack have the same package."""
    return base64.b64encode(gzip.compress(content.encode(), 6, mtime=0)).decode()


_ARCHIVE = "/run/pgstead-files.tar.xz"


def _archive(archive: Archive) -> dict[str, Any]:
    """Unpacked before the script runs. An image may lack xz, but cloud-init needs Python."""
    text = base64.b64encode(archive.content).decode()
    completion = [[*archive.completion, _ARCHIVE]] if archive.completion else []
    return {
        "write_files": [{**_file(_ARCHIVE, "0600", text), "encoding": "b64"}],
        "runcmd": [*completion, ["python3", "-m", "tarfile", "--extract", _ARCHIVE, "/"]],
    }


def _services(
    machine: Machine, data_ids: Sequence[str], archived: Collection[str]
) -> dict[str, Any]:
    files = [file for file in after_boot(machine, data_ids) if file.path not in archived]
    written = [_file(one.path, f"{one.mode:04o}", one.content) for one in files]
    return {**({"write_files": written} if written else {}), "runcmd": [[SCRIPT]]}


def after_boot(
    machine: Machine, data_ids: Sequence[str], setup: SetupFiles = ON_A_GUEST
) -> tuple[File, ...]:
    """What a machine needs besides its own files: units, and the script that runs last."""
    software, disk = machine.software, machine.guest.data_disk
    mount = disk.mount if disk else None
    units = [
        File(unit_path(one.name), unit(one, software.directories, mount), mode=0o644)
        for one in software.services
    ]
    if lines := volatile(machine):
        units.append(File(setup.volatile, lines, mode=0o644))
    script = first_boot_script(machine, data_ids, setup)
    return (*units, File(setup.script, script, mode=0o755))


def volatile(machine: Machine) -> str:
    """Folders below /run, which are gone after each boot, for systemd-tmpfiles(8)."""
    return "".join(
        f"d {one.path} {one.mode:04o} {one.owner} {one.owner} -\n"
        for one in machine.software.directories
        if one.path.startswith("/run/")
    )


def _file(path: str, permissions: str, content: str) -> dict[str, Any]:
    return {"path": path, "permissions": permissions, "content": content, "defer": True}


def network_config(nics: Sequence[Nic], unknown: str | None = None) -> dict[str, Any]:
    """Static addresses on interfaces that are found by their MAC address, or by their name.

    Every interface must have a prefix length, unless `unknown` gives a
    replacement, and a MAC address unless it has a pattern. Of several gateways, the first is used.
    """
    interfaces = {
        f"nic{number}": _interface(nic, unknown, sum(bool(one.gateway) for one in nics[:number]))
        for number, nic in enumerate(nics)
    }
    return {"version": 2, "ethernets": interfaces}


_DEFAULT_METRIC = 1024
"""That of a route without one is 0 for IPv4, and this for IPv6."""


def _interface(nic: Nic, unknown: str | None, earlier_gateways: int) -> dict[str, Any]:
    metric = {"metric": _DEFAULT_METRIC + earlier_gateways} if earlier_gateways else {}
    length = nic.prefix_length or unknown
    if length is None:
        raise PlatformError(
            f"the prefix length of the interface with {nic.address} is not known",
            hint="give prefix_length with the interface, or under platform",
        ).about("platform.prefix_length")
    return {
        "match": _match(nic),
        "addresses": [f"{nic.address}/{length}"],
        "dhcp4": False,
        "dhcp6": False,
        # Without it a boot waits 13 s for an IPv6 router that may not be there.
        "accept-ra": False,
        **({"routes": [{"to": "default", "via": nic.gateway, **metric}]} if nic.gateway else {}),
        **({"nameservers": {"addresses": list(nic.dns_servers)}} if nic.dns_servers else {}),
    }


def _match(nic: Nic) -> dict[str, str]:
    if nic.match is not None:
        return {"name": nic.match}
    if nic.mac is None:
        raise PlatformError(f"the interface with {nic.address} has no MAC address")
    return {"macaddress": nic.mac}
