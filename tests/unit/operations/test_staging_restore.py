"""The file of a staging copy, its masks, and the options that ask for one."""

from pathlib import Path
from typing import Any

import pytest

from pgstead.errors import Refused, SpecError
from pgstead.operations.backups.copy_file import StagingRequest, check_room, make_staging
from pgstead.operations.backups.masks import read_masks
from pgstead.operations.backups.restore_plan import Restoring
from pgstead.spec import Stack
from pgstead.spec.loader import loads
from pgstead.spec.staging import Staging
from pgstead.spec.writer import dump, renamed_tree
from support.stack import Stack as Commands

PRODUCTION = """
name: shop
production: true
platform:
  kind: hosts
  user: admin
  hosts:
    db1: 10.0.0.11
    db2: 10.0.0.12
    db3: {address: 10.0.0.13, runs: [etcd, postgres], never_leads: true}
passwords:
  application: {value: "${env:SECRET}"}
  backup: {value: "${env:SECRET}"}
  recovery: {value: "${env:SECRET}"}
certificate_authorities: {shop: {generation: 2}}
backup: {repository: {folder: /mnt/backups}}
alerts: {webhook: "https://chat.example.org/a"}
cluster:
  timings: {target: 60s}
  postgres:
    synchronous: {strict: true}
    application: {database: shop}
    parameters: {Shared_Buffers: 64GB, trace.log_file: /var/log/a, statement_timeout: 5s}
    roles: {one: &role {password: "${env:SECRET}", createdb: true}, two: *role, three: }
    slots: {warehouse: {database: shop}}
  load_balancer: {virtual_ip: 10.0.0.100, pooler: {}, metrics: {}}
"""


def production(folder: Path) -> Stack:
    return loads(PRODUCTION, folder=folder, environ={"SECRET": "of production"})


def staged(folder: Path, **options: Any) -> Stack:
    """It is loaded without production's variable."""
    original, file = production(folder), folder / "staging.yaml"
    tree = renamed_tree(original, file.stem)
    make_staging(tree, original, file, StagingRequest(**options), major="17")
    assert original.written == production(folder).written
    return loads(dump(tree), folder=folder, environ={})


def test_the_file_has_one_member_and_nothing_that_is_productions(tmp_path: Path) -> None:
    copy = staged(tmp_path, host="db3", masks={"": tmp_path / "sql/mask.sql"})
    assert copy.written == {
        "name": "staging",
        "platform": {"kind": "hosts", "user": "admin", "hosts": {"db3": {"address": "10.0.0.13"}}},
        "cluster": {
            "postgres": {
                "members": 1,
                "version": 17,
                "application": {"database": "shop"},
                "parameters": {"statement_timeout": "5s"},
                "roles": {"one": {"createdb": True}, "two": {"createdb": True}, "three": {}},
            },
            "etcd": {"members": 1},
            "load_balancer": {"members": 1, "pooler": {}},
        },
        "staging": {"of": "shop", "masks": {"shop": "sql/mask.sql"}},
    }
    assert copy.warnings == ()


@pytest.mark.parametrize(("host", "words"), [(None, "needs a host"), ("db4", "no host db4")])
def test_the_host_must_be_known(tmp_path: Path, host: str | None, words: str) -> None:
    with pytest.raises(SpecError, match=words):
        staged(tmp_path, host=host)


def test_a_staging_copy_cannot_get_backups(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match="backup: cannot be set in a staging copy"):
        loads("name: a\ncluster: {}\nbackup: {}\nstaging: {of: b}", folder=tmp_path)


def test_no_option_is_ignored_for_a_copy_that_exists(tmp_path: Path) -> None:
    same: dict[str, Any] = {"host": "spare=10.0.0.20", "masks": {"": tmp_path / "mask.sql"}}
    original, copy, file = production(tmp_path), staged(tmp_path, **same), Path("staging.yaml")
    StagingRequest(**same).check_agrees(original, copy, file)
    StagingRequest(refresh=True).check_agrees(original, copy, file)
    others: list[dict[str, Any]] = [
        {"host": "db1"},
        {"masks": {"": tmp_path / "other.sql"}},
        {"masks": {"other": tmp_path / "mask.sql"}},
        {"mask_role": "postgres"},
    ]
    for other in others:
        with pytest.raises(SpecError, match="an option differs"):
            StagingRequest(**other).check_agrees(original, copy, file)
    with pytest.raises(SpecError, match="is no staging copy of shop"):
        StagingRequest(refresh=True).check_agrees(original, original, Path("shop.yaml"))


@pytest.mark.parametrize("option", ["--refresh", "--mask=m.sql", "--host=db1", "--staging"])
def test_its_options_never_restore_the_original(tmp_path: Path, option: str) -> None:
    stack = Commands(tmp_path, "shop")
    stack.write({}, platform={"kind": "memory"})
    said = stack.run("restore", str(stack.file), "--latest", "--yes", option, code=2).stderr
    assert "need --as NAME" in said


def masks_of(folder: Path, content: bytes) -> Staging:
    (folder / "mask.sql").write_bytes(content)
    return Staging.model_construct(of="shop", masks={"app": folder / "mask.sql"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "cp1252"])
def test_a_mask_may_have_any_usual_encoding(tmp_path: Path, encoding: str) -> None:
    text = "-- Größe\r\nSELECT '€';\r\n"
    (mask,) = read_masks(masks_of(tmp_path, text.encode(encoding)))
    assert mask.content.decode({"UTF8": "utf-8", "WIN1252": "cp1252"}[mask.encoding]) == text


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b" \n", "mask.sql: the mask is empty"),
        (b"SELECT 1;\nUPDATE\0 t", "mask.sql:2: the mask has a zero byte"),
        (b"\xef\xbb\xbf--\n\xff", "mask.sql:2: the mask is not UTF-8 text, as which it is marked"),
    ],
)
def test_a_damaged_mask_is_refused(tmp_path: Path, content: bytes, words: str) -> None:
    with pytest.raises(SpecError, match=words):
        read_masks(masks_of(tmp_path, content))


def test_a_host_keeps_room_and_memory_for_its_other_servers() -> None:
    plans = [Restoring("shop", "", "", 0.0, 10 << 30, "", None, None, "")]
    host = {"disk": 100 << 30, "free": 14 << 30, "memory": 1 << 30}
    check_room("db3", host, plans)
    with pytest.raises(Refused, match="must stay free"):
        check_room("db3", host | {"free": 12 << 30}, plans)
    with pytest.raises(Refused, match="of available memory"):
        check_room("db3", host | {"memory": 500 << 20}, plans)


def test_a_disk_that_the_new_machines_would_leave_too_small_is_refused_first() -> None:
    plans = [Restoring("shop", "", "", 0.0, 30 << 20, "", None, None, "", wal=208 << 20)]
    with pytest.raises(Refused, match="must stay free"):
        check_room("db3", {"disk": 1200 << 20, "free": 1200 << 20, "memory": 1 << 30}, plans)
