"""What a server is told at its first boot, and the room that there is for it."""

from __future__ import annotations

import base64
import gzip
import json
import random
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

pytest.importorskip("openstack")

from pgstead.errors import PlatformError
from pgstead.machine import File, Machine
from pgstead.platforms.cloud_init.first_boot import Access
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.openstack import user_data
from pgstead.platforms.openstack.user_data import UserData
from support.openstack.fake import FakeCloud, digest, plain, platform


def test_it_is_packed_the_same_each_time() -> None:
    packed = user_data.packed("#cloud-config\n")
    assert gzip.decompress(base64.b64decode(packed)) == b"#cloud-config\n"
    assert packed == user_data.packed("#cloud-config\n")


def test_other_bindings_or_files_are_another_beginning() -> None:
    data = UserData("a")
    assert user_data.mark(data, {}) == user_data.mark(UserData("a"), {})
    assert user_data.mark(data, {"state": "new"}) != user_data.mark(data, {"state": "existing"})
    assert user_data.mark(UserData("a", {"k": "1"}), {}) != user_data.mark(data, {})


def with_noise(size: int) -> Machine:
    """A machine with a file that cannot be compressed to less than so many bytes."""
    wanted = plain(data_disk=None)
    noise = File("/etc/large", random.Random(1).randbytes(size).hex())
    return replace(wanted, software=replace(wanted.software, files=(noise,)))


def test_what_takes_the_room_is_told() -> None:
    large = conventional(with_noise(80_000))
    with pytest.raises(PlatformError) as told:
        user_data.check_fits(large, user_data.whole(large, Access(), {}, ()), lambda: None)
    assert "user data of thing-1 takes" in told.value.message
    assert "largest parts: /etc/large" in told.value.message
    assert "delivery: reach" in str(told.value.hint)


def test_the_fullest_metadata_is_within_the_limits_of_nova() -> None:
    data = user_data.whole(conventional(with_noise(80_000)), Access(), {}, ())
    assert len(data.metadata) == user_data.MOST_ITEMS
    assert all(re.fullmatch(r"[a-zA-Z0-9_:. -]{1,255}", key) for key in data.metadata)
    assert all(len(value) <= 255 for value in data.metadata.values())
    assert len(json.dumps(data.metadata)) + user_data.LIMIT + 4096 < 114_688


@pytest.mark.parametrize("quota", [128, -1, 20])
def test_no_server_is_deleted_for_files_that_its_quota_of_metadata_has_no_room_for(
    quota: int,
) -> None:
    cloud = FakeCloud()
    cloud.compute.get_limits.return_value.absolute.server_meta = quota
    (old,) = platform(cloud, delivery="user_data").resources_of([with_noise(10)], digest)
    recorded = {old.address: SimpleNamespace(status="ready", values=old.values)}
    made = platform(cloud, recorded, delivery="user_data")
    if quota == 20:
        with pytest.raises(PlatformError, match=r"needs \d+ items of metadata .* quota is 20"):
            made.resources_of([with_noise(55_000)], digest)
    else:
        assert made.resources_of([with_noise(55_000)], digest)[0].values != old.values
    cloud.compute.get_limits.assert_called_once()
