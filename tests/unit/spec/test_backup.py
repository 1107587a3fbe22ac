"""What the stack file may say of backups."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from pgstead.errors import SpecError
from pgstead.spec import Stack, from_tree, loads
from pgstead.spec.backup import Backup
from pgstead.spec.writer import renamed


def repository(bucket: str, **others: Any) -> dict[str, Any]:
    s3 = {"bucket": bucket, "endpoint": "s3.example.org", "key": "a", "secret": "b", **others}
    return {
        "name": "shop",
        "platform": {"kind": "memory"},
        "cluster": {"postgres": {"members": 1}},
        "backup": {"repository": {"s3": s3}},
    }


@pytest.mark.parametrize(
    ("bucket", "others", "words"),
    [
        ("my bucket", {}, "must have 3 to 63 lower-case letters, digits, dots and hyphens"),
        ("ab", {}, "must have 3 to 63"),
        ("s3://shop", {}, "must be the bucket's name alone"),
        ("shop/backups", {}, "`prefix` is for a path in it"),
        ("Old_Bucket", {"path_style": False}, "to be part of a host's name"),
    ],
)
def test_a_bucket_that_cannot_exist_is_refused(
    bucket: str, others: dict[str, Any], words: str
) -> None:
    with pytest.raises(SpecError, match=r"backup\.repository\.s3\.bucket: ") as caught:
        from_tree(repository(bucket, **others), folder=Path("/nowhere"), environ={})
    assert words in caught.value.message


@pytest.mark.parametrize("bucket", ["shop", "shop.example.org", "Old_Bucket"])
def test_buckets_of_all_servers_are_taken(bucket: str) -> None:
    from_tree(repository(bucket), folder=Path("/nowhere"), environ={})


def test_a_path_in_the_endpoint_is_warned_of() -> None:
    def warnings(endpoint: str) -> str:
        tree = repository("shop", endpoint=endpoint)
        return str(from_tree(tree, folder=Path("/nowhere"), environ={}).warnings)

    assert "s3.endpoint: its path /shop is ignored" in warnings("https://s3.example.org/shop")
    assert "endpoint" not in warnings("https://s3.example.org/")


def test_a_bucket_cannot_be_put_before_an_address() -> None:
    tree = repository("shop", endpoint="https://192.0.2.1", path_style=False)
    with pytest.raises(SpecError, match="path_style: must be true: the endpoint is an IP address"):
        from_tree(tree, folder=Path("/nowhere"), environ={})


@pytest.mark.parametrize(
    ("others", "words"),
    [
        ({"secret": None}, "s3.secret: is required, unless instance_role is true"),
        ({"instance_role": True}, "s3.key: must be left out with instance_role"),
    ],
)
def test_a_bucket_needs_one_way_to_log_in(others: dict[str, Any], words: str) -> None:
    with pytest.raises(SpecError, match=words):
        from_tree(repository("shop", **others), folder=Path("/nowhere"), environ={})


def with_sftp(**others: Any) -> Stack:
    sftp = {
        "host": "backups.example.org",
        "user": "shop",
        "path": "/srv/backups/",
        "private_key": "-----BEGIN PRIVATE KEY-----",
        "host_keys": "# host:22 SSH-2.0\n[host]:23 ssh-rsa AAAAB3==\nssh-ed25519 AAAAC3 root\n",
    }
    tree = {**repository("shop"), "backup": {"repository": {"sftp": sftp | others}}}
    return from_tree(tree, folder=Path("/nowhere"), environ={})


def test_host_keys_are_taken_from_a_scan_or_from_their_files() -> None:
    backup = with_sftp().backup
    assert backup is not None
    assert backup.sftp is not None
    assert backup.sftp.known == ["ssh-ed25519 AAAAC3", "ssh-rsa AAAAB3=="]


@pytest.mark.parametrize(
    ("key", "value", "words"),
    [
        ("host_keys", "SHA256:abc", "ssh-keyscan"),
        ("host_keys", "@revoked host ssh-rsa AAAAB3", "ssh-keyscan"),
        ("private_key", "keys/backup", "the private key itself"),
        ("private_key", "-----BEGIN ENCRYPTED PRIVATE KEY-----", "no passphrase"),
        ("path", "backups", "an absolute path"),
        ("path", "/srv/../backups", "an absolute path"),
    ],
)
def test_an_sftp_server_that_cannot_work_is_refused(key: str, value: str, words: str) -> None:
    with pytest.raises(SpecError, match=rf"backup\.repository\.sftp\.{key}: .*{words}"):
        with_sftp(**{key: value})


def timed(keys: str) -> Backup:
    cluster = "cluster: {postgres: {members: 1}}"
    text = f"name: shop\nplatform: {{kind: local}}\n{cluster}\nbackup: {{{keys}}}\n"
    backup = loads(text, folder=Path("/nowhere")).backup
    assert backup is not None
    return backup


@pytest.mark.parametrize(
    ("keys", "of_new", "of_running"),
    [
        ("", 7200, None),
        ("at: 14:30", 52200, 52200),
        ("at: 0:00", 0, 0),
        ("at: false", None, None),
        ("time_zone: Asia/Tokyo", 7200, 7200),
    ],
)
def test_only_a_new_stack_has_a_time_of_day_by_default(
    keys: str, of_new: int | None, of_running: int | None
) -> None:
    backup = timed(keys)
    assert backup.time_of_day(is_new=True) == of_new
    assert backup.time_of_day(is_new=False) == of_running


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        *((f"at: {one}", "backup.at: must be a time") for one in ("24:00", "870", "true", "2am")),
        ("time_zone: Berlin", "did you mean Europe/Berlin?"),
        ("time_zone: Europe/Berln", "did you mean Europe/Berlin?"),
        *(
            (f"time_zone: {one}", "backup.time_zone: must be the name")
            for one in ("localtime", "Europe", "/etc/localtime", "Europe/../UTC", "'+02:00'")
        ),
    ],
)
def test_a_time_or_a_zone_that_does_not_exist_is_refused(keys: str, words: str) -> None:
    with pytest.raises(SpecError) as caught:
        timed(keys)
    assert words in caught.value.message


@pytest.mark.parametrize("name", ["CEST", "UTC+2", "GMT+2"])
def test_no_zone_is_suggested_that_only_looks_alike(name: str) -> None:
    with pytest.raises(SpecError, match="must be the name of a time zone") as caught:
        timed(f"time_zone: {name}")
    assert "did you mean" not in caught.value.message


def with_second(**second: Any) -> Stack:
    tree = repository("shop")
    tree["backup"] |= {"incremental": "6h", "second": second}
    return from_tree(tree, folder=Path("/nowhere"), environ={})


def test_a_second_repository_has_the_schedule_of_the_first_unless_it_has_its_own() -> None:
    backup = with_second(repository={"folder": "/far"}, keep="90d", verify=False).backup
    assert backup is not None
    first, second = backup.of_each_repository().values()
    assert (first.keep, first.verify, first.s3 is None) == ("14d", "7d", False)
    assert (second.keep, second.verify, second.s3 is None) == ("90d", False, True)
    assert second.incremental == "6h"


@pytest.mark.parametrize(
    ("second", "words"),
    [
        ({"keep": "30d"}, "backup.second.repository: "),
        (repository("shop", key="other", prefix="/pgstead/")["backup"], "must be another place"),
        ({"repository": {"folder": "/far"}, "keep": "2d"}, "second.keep: must not be shorter"),
        ({"repository": {"folder": "/far"}, "full": "30d"}, "second.full: must not be longer"),
    ],
)
def test_a_second_repository_that_cannot_work_is_refused(
    second: dict[str, Any], words: str
) -> None:
    with pytest.raises(SpecError, match=words):
        with_second(**second)


def test_a_restored_copy_sends_no_heartbeat_for_its_original() -> None:
    alerts = {
        "webhook": "https://chat.example.org/a",
        "heartbeat": "https://watchdog.example.org/a",
    }
    stack = from_tree(repository("shop") | {"alerts": alerts}, folder=Path("/nowhere"), environ={})
    copy = loads(renamed(stack, "copy"), folder=Path("/nowhere"), environ={}).alerts
    assert copy is not None
    assert (copy.heartbeat, copy.webhook is None) == (None, False)
