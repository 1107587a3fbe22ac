"""Which clusters a repository holds, and which of them a restore may take. No servers."""

import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from pgstead.agent.backups.storage import signed_headers
from pgstead.clusters.backups.timelines import Archived, Timeline
from pgstead.errors import Refused, SpecError
from pgstead.operations.backups import inventory, places
from pgstead.operations.backups.inventory import Found
from pgstead.operations.backups.restore_source import merge_timelines
from pgstead.operations.session import open_session
from support.released_backups import NAME, PASSPHRASE, REPOSITORY


@pytest.fixture
def own(tmp_path: Path) -> Path:
    """A stack's folder with one cluster, in the repository `nas`."""
    subprocess.run(["tar", "-xf", REPOSITORY, "--no-same-owner", "-C", tmp_path], check=True)
    (tmp_path / "nas").mkdir()
    return (tmp_path / "backups").rename(tmp_path / f"nas/{NAME}-0a1b2c3d")


def search(own: Path, passphrase: str | None = PASSPHRASE, place: str = "") -> Sequence[Found]:
    file = own.parents[1] / "stack.yaml"
    backup = {"repository": {"folder": str(own.parent)}}
    stack = {"name": NAME, "platform": {"kind": "memory"}, "cluster": {}, "backup": backup}
    file.write_text(yaml.safe_dump(stack))
    with open_session(file) as session:
        return inventory.search(session, place or None, passphrase)[0]


def test_the_passphrase_opens_a_cluster_wherever_it_is_named(own: Path) -> None:
    (found,) = search(own)
    assert (found.cluster.version, found.cluster.backups, found.cluster.locked) == ("15", 1, False)
    assert 7e6 < (found.cluster.size or 0) < 9e6
    assert found.place.key not in repr(found)
    for place in (own, own.parent):
        assert search(own, place=str(place))[0].cluster == found.cluster
    for name in (found.cluster.id, found.cluster.system):
        assert inventory.named_cluster([found], name) is found


def test_a_cluster_with_another_passphrase_is_listed_but_not_restored(own: Path) -> None:
    (found,) = search(own, "another passphrase")
    assert (found.cluster.version, found.cluster.backups, found.cluster.size) == ("15", 1, None)
    with pytest.raises(Refused, match="passphrase is missing or wrong"):
        inventory.only_cluster([found], "db", "nas")


def test_the_key_may_be_in_an_earlier_stored_state(own: Path) -> None:
    (own / "state").rename(own / "state-12345678")
    (own / "state").write_text("of a later stack")
    (info,) = own.glob("db/backup/*/backup.info")
    info.write_text("damaged")
    assert not search(own)[0].cluster.locked


def test_one_of_several_clusters_is_never_chosen_in_silence(own: Path) -> None:
    shutil.copytree(own, own.with_name(f"{NAME}-yesterday-4e5f6a7b"), symlinks=True)
    assert inventory.only_cluster(search(own), "db", "nas").place.folder == str(own)
    shutil.copytree(own, own.with_name(f"{NAME}-4e5f6a7b"), symlinks=True)
    (own / "state").unlink()
    one, other = found = search(own)
    with pytest.raises(
        Refused, match=f"(?s)several clusters.*{one.cluster.id}.*{other.cluster.id}"
    ):
        inventory.only_cluster(found, "db", "nas")
    with pytest.raises(Refused, match="is in several places"):
        inventory.named_cluster(found, one.cluster.system)
    with pytest.raises(SpecError, match=f"(?s)no cluster 0; there are.*{one.cluster.id}"):
        inventory.named_cluster(found, "0")
    for empty in (replace(one.cluster, state="placeholder"), replace(one.cluster, backups=0)):
        assert inventory.only_cluster([replace(one, cluster=empty), other], "db", "nas") is other


def test_of_the_clusters_before_and_after_an_upgrade_the_one_of_the_moment_is_taken(
    own: Path,
) -> None:
    (old,) = search(own)
    for kind in ("backup", "archive"):
        shutil.copytree(own / "db" / kind / old.cluster.system, own / "db" / kind / "17")
    with pytest.raises(Refused, match="several clusters"):
        inventory.only_cluster(search(own), "db", "nas")
    with open_session(own.parents[1] / "stack.yaml", command="upgrade") as session:
        places.remember(session, old.place)
        places.note_upgrade(session, old.cluster.system, "16")
        places.note_upgrade(session, "16", "17")
    old, new = sorted(search(own), key=lambda one: one.cluster.system == "17")
    upgraded = (old.cluster.last or 0) + 60
    new = replace(new, cluster=replace(new.cluster, first=upgraded, last=upgraded))
    assert inventory.only_cluster([old, new], "db", "nas") is new
    assert inventory.only_cluster([old, new], "db", "nas", upgraded + 1) is new
    assert inventory.only_cluster([old, new], "db", "nas", upgraded - 1) is old


def test_two_archives_of_a_cluster_are_read_as_one() -> None:
    former = [Timeline(2, 100.0, {1: 5}, archived=(Archived(0, 16),))]
    present = [Timeline(2, 900.0, {1: 5}, archived=(Archived(16, 32),)), Timeline(3, 950.0)]
    second, third = merge_timelines(former, present)
    assert (second.since, second.archived) == (100.0, (Archived(0, 16), Archived(16, 32)))
    assert third == present[1]


def test_a_request_is_signed_as_in_amazons_example() -> None:
    """The listing of a bucket, in the reference of Signature Version 4 for S3."""
    keys = {
        "s3-key": "AKIAIOSFODNN7EXAMPLE",
        "s3-key-secret": "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
        "s3-region": "us-east-1",
    }
    request = ("GET", "examplebucket.s3.amazonaws.com", "/", "max-keys=2&prefix=J")
    assert signed_headers(keys, request, b"", 1369353600)["authorization"].endswith(
        "Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
    )
