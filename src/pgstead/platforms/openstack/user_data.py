"""A server's user data for its first boot: access only, or everything, within the size limit.

What exceeds that limit continues in the server's metadata, which cloud-init reads as well.
"""

from __future__ import annotations

import base64
import hashlib
import json
import math
import re
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path

from pgstead import agent
from pgstead.agent.common.units import format_size
from pgstead.agent.on_call.cards import is_on_call
from pgstead.errors import PlatformError
from pgstead.machine import File, Machine
from pgstead.platforms.cloud_init.first_boot import (
    Access,
    Archive,
    access_user_data,
    after_boot,
    archive_of,
    whole_user_data,
)
from pgstead.platforms.cloud_init.script import FAILED
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.names import FILES

LIMIT = 65_535
"""The most bytes of user data, in base64, that Nova accepts (its API's schema of servers)."""

MOST_ITEMS = 86
"""Of metadata, for files. With these and full user data, a request stays below the 112 kB that Nova
accepts (`max_request_body_size`)."""

_KEY_BYTES, _VALUE_BYTES = 177, 204
"""Each may have 255 characters: a key those of base64 after its number, and a value base85."""

_ITEM_BYTES = _KEY_BYTES + _VALUE_BYTES

_OTHER_ITEMS = 16
"""A server's quota of metadata must also hold its marks and notes."""

_INSTANCE_DATA = "/run/cloud-init/instance-data.json"

_LARGEST = 5

_GZIP_FORMAT = 16 + zlib.MAX_WBITS


@dataclass(frozen=True, slots=True)
class UserData:
    """The text that cloud-init reads, and the items of metadata with the end of its archive."""

    text: str = field(repr=False)
    metadata: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def excess(self) -> int:
        """The bytes by which the text exceeds `LIMIT`; negative if there is room."""
        return len(packed(self.text)) - LIMIT


def of_machine(
    deployment: Deployment, machine: Machine, bindings: Mapping[str, str], data_ids: Sequence[str]
) -> UserData:
    """A machine's user data.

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
        return UserData(access_user_data(machine, access))
    return whole(machine, access, bindings, data_ids)


def whole(
    machine: Machine, access: Access, bindings: Mapping[str, str], data_ids: Sequence[str]
) -> UserData:
    """User data with everything, in the first of these forms that fits.

    It is plain text; or the files without secrets are in an archive; or that lacks `pgstead-host`,
    and continues in the metadata as far as is needed.
    """
    files = tuple(file for file in machine.software.files if not is_on_call(file.path))
    smaller = replace(machine, software=replace(machine.software, files=files))
    text_of = partial(whole_user_data, access=access, bindings=bindings, data_ids=data_ids)
    if (data := UserData(text_of(machine))).excess <= 0:
        return data
    if (data := UserData(text_of(machine, archive=_archive(machine, data_ids)))).excess <= 0:
        return data
    archive = _archive(smaller, data_ids)
    data, items = UserData(text_of(smaller, archive=archive)), 0
    most = min(MOST_ITEMS, len(archive.content) // _ITEM_BYTES)
    while data.excess > 0 and items < most:
        items = min(most, items + math.ceil(data.excess * 3 / 4 / _ITEM_BYTES))
        beginning, metadata = _split(archive, items)
        data = UserData(text_of(smaller, archive=beginning), metadata)
    return data


def _archive(machine: Machine, data_ids: Sequence[str]) -> Archive:
    files = (*machine.software.files, *after_boot(machine, data_ids))
    return archive_of([shortened(file) for file in files if not (file.secret or file.bootstrap)])


def shortened(file: File) -> File:
    """A script, or a part of Patroni's configuration, without pgstead's own comments."""
    if re.fullmatch(r"/etc/patroni/\w+\.yml", file.path):
        return replace(file, content=re.sub(r"\A(#.*\n)+", "", file.content))
    if not file.content.startswith("#!"):
        return file
    lines = file.content.splitlines(keepends=True)
    return replace(file, content="".join(line for line in lines if line not in _own_comments()))


@cache
def _own_comments() -> frozenset[str]:
    texts = (script.read_text("utf-8") for script in Path(agent.__file__).parent.glob("*/*.sh*"))
    return frozenset(re.findall(r"(?m)^ *# .+\n", "".join(texts)))


def _split(archive: Archive, items: int) -> tuple[Archive, dict[str, str]]:
    """The beginning of an archive, and so many items of metadata with its end."""
    cut = len(archive.content) - items * _ITEM_BYTES
    metadata = {}
    for number, start in enumerate(range(cut, len(archive.content), _ITEM_BYTES)):
        item = archive.content[start : start + _ITEM_BYTES]
        key = base64.urlsafe_b64encode(item[:_KEY_BYTES]).decode()
        metadata[f"{FILES}{number:02}_{key}"] = base64.b85encode(item[_KEY_BYTES:]).decode()
    arguments = (FILES, str(items), FAILED, _INSTANCE_DATA)
    completion = agent.command("guests/complete_archive.py", *arguments)
    return Archive(archive.paths, archive.content[:cut], completion), metadata


def mark(data: UserData, bindings: Mapping[str, str]) -> str:
    """A digest that tells whether a server was created with this user data, and those bindings.

    The text contains the host's private key, so the digest gives no chance to guess anything.
    """
    whole = json.dumps([data.text, sorted(bindings.items()), *data.metadata.items()])
    return hashlib.sha256(whole.encode()).hexdigest()


def packed(content: str) -> str:
    """Compressed, which cloud-init recognizes, and in base64, as Nova expects it."""
    return base64.b64encode(_gzip(content)).decode()


def _gzip(content: str) -> bytes:
    """Most of it is base64, which takes least room in short blocks and without short matches."""
    stream = zlib.compressobj(9, wbits=_GZIP_FORMAT, memLevel=6, strategy=zlib.Z_FILTERED)
    return stream.compress(content.encode()) + stream.flush()


def check_fits(machine: Machine, data: UserData, quota: Callable[[], int | None]) -> None:
    """Raise `PlatformError` if Nova would refuse the user data or its metadata.

    `quota` asks how many items of metadata a server may have; None is any number.
    """
    if data.excess > 0:
        listed = ", ".join(f"{path} {format_size(room)}" for path, room in _largest(machine))
        raise PlatformError(
            f"the user data of {machine.name} takes {format_size(LIMIT + data.excess)}, compressed"
            f" and in base64, but a cloud accepts at most {format_size(LIMIT)}; largest"
            f" parts: {listed}",
            hint="use delivery: reach, or an image that holds these files already",
        )
    needed = len(data.metadata) + _OTHER_ITEMS
    if data.metadata and (allowed := quota()) is not None and allowed < needed:
        raise PlatformError(
            f"{machine.name} needs {needed} items of metadata for the files that exceed its user"
            f" data, but the project's quota is {allowed}",
            hint="use delivery: reach, or ask the cloud's operators to raise metadata_items",
        )


def _largest(machine: Machine) -> list[tuple[str, int]]:
    """Paths and the bytes that each needs, the largest ones first."""
    files = (*machine.software.files, *after_boot(machine, ()))
    rooms = [(one.path, len(base64.b64encode(_gzip(one.content)))) for one in files]
    return sorted(rooms, key=lambda one: -one[1])[:_LARGEST]
