"""A server's user data for its first boot: access only, or everything, within the size limit."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from pgstead.agent.common.units import format_size
from pgstead.agent.on_call.cards import is_on_call
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.platforms.cloud_init import (
    Access,
    access_user_data,
    after_boot,
    whole_user_data,
)
from pgstead.platforms.openstack.deployment import Deployment

LIMIT = 65_535
"""The most bytes of user data, in base64, that Nova accepts (its API's schema of servers)."""

_LARGEST = 5


def text(
    deployment: Deployment, machine: Machine, bindings: Mapping[str, str], data_ids: Sequence[str]
) -> str:
    """A machine's user data, as cloud-init reads it.

    `bindings` replace bootstrap-only values, if it contains the machine's files; `data_ids` are
    the names that the data disk may have in /dev/disk/by-id.
    """
    reached = deployment.settings.delivery == "reach"
    host_key = deployment.keys.host(machine.name)
    access = Access(
        authorized_keys=(deployment.keys.admin().public,) if reached else (),
        host_key=(host_key.private, host_key.public),
        default_user=machine.guest.cloud.key_pair is not None,
    )
    if reached:
        return access_user_data(machine, access)
    return whole(machine, access, bindings, data_ids)


def whole(
    machine: Machine, access: Access, bindings: Mapping[str, str], data_ids: Sequence[str]
) -> str:
    """User data with everything, but without `pgstead-host` if there is no room for that."""
    content = _tightest(machine, access, bindings, data_ids)
    if len(packed(content)) <= LIMIT:
        return content
    files = tuple(one for one in machine.software.files if not is_on_call(one.path))
    without = replace(machine, software=replace(machine.software, files=files))
    return _tightest(without, access, bindings, data_ids)


def _tightest(
    machine: Machine, access: Access, bindings: Mapping[str, str], data_ids: Sequence[str]
) -> str:
    """If the plain text is too large, the files without secrets are packed tighter."""
    made = partial(whole_user_data, machine, access, bindings=bindings, data_ids=data_ids)
    plain = made()
    if len(packed(plain)) <= LIMIT:
        return plain
    files = (*machine.software.files, *after_boot(machine, data_ids))
    return made(archived=[file for file in files if not (file.secret or file.bootstrap)])


def mark(content: str, bindings: Mapping[str, str]) -> str:
    """A digest that tells whether a server was created with this user data, and those bindings.

    The text contains the host's private key, so the digest gives no chance to guess anything.
    """
    whole = json.dumps([content, sorted(bindings.items())])
    return hashlib.sha256(whole.encode()).hexdigest()


def packed(content: str) -> str:
    """Compressed, which cloud-init recognizes, and in base64, as Nova expects it."""
    return base64.b64encode(_gzip(content)).decode()


def _gzip(content: str) -> bytes:
    return gzip.compress(content.encode(), compresslevel=9, mtime=0)


def check_fits(machine: Machine, content: str) -> None:
    """Raise `PlatformError`, naming the largest parts, if Nova would refuse the user data."""
    size = len(packed(content))
    if size <= LIMIT:
        return
    listed = ", ".join(f"{path} {format_size(room)}" for path, room in _largest(machine))
    raise PlatformError(
        f"the user data of {machine.name} takes {format_size(size)}, compressed and"
        f" in base64, but a cloud accepts at most {format_size(LIMIT)}; largest"
        f" parts: {listed}",
        hint="use delivery: reach, or an image that holds these files already",
    )


def _largest(machine: Machine) -> list[tuple[str, int]]:
    """Paths and the bytes that each needs, the largest ones first."""
    files = (*machine.software.files, *after_boot(machine, ()))
    rooms = [(one.path, len(base64.b64encode(_gzip(one.content)))) for one in files]
    return sorted(rooms, key=lambda one: -one[1])[:_LARGEST]
