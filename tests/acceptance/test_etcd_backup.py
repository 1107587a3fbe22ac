"""An etcd that serves others than Patroni: what was deleted comes back, and so do its users."""

import os
import shutil
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import yaml

from pgstead.agent.alerts.snapshot_alerts import SnapshotAlerts
from pgstead.clients.etcd import EtcdClient, EtcdError, alarms, encoded
from pgstead.modules.etcd_server.backup import HOME, SCRIPT
from support.backups import backed_up
from support.debian import programs
from support.members import kill, mains, members, opened
from support.s3 import answering
from support.stack import Stack, stack_in
from support.webhook import webhook

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]

MEMBERS = ("etcd-1", "etcd-2", "etcd-3")
APP = {"name": "app", "password": "${passwords.app}", "prefixes": ["/app/"]}


def module(name: str, names: tuple[str, ...]) -> dict[str, Any]:
    bootstrap = {"bootstrap": True, "root_password": "${passwords.root}", "users": [APP]}
    return {
        "source": "etcd-server",
        "name": name,
        "ca": "ca",
        "key_length": None,
        "etcd": {"grpc_gateway_enabled": True, "bcrypt_cost": 4},
        "authentication_bootstrap": bootstrap if name == names[0] else {},
        "cluster": {
            "initial_token": "keys",
            "initial_members": [{"name": one, "ip": f"${{modules.{one}.ip}}"} for one in names],
        },
    }


def document(names: tuple[str, ...] = MEMBERS, **others: Any) -> dict[str, Any]:
    return {
        "certificate_authorities": {"ca": {}},
        "passwords": {"root": {}, "app": {}},
        "modules": {name: module(name, names) for name in names},
        "backup": {},
        **others,
    }


@pytest.fixture(scope="module")
def stack(folder: Path) -> Iterator[Stack]:
    """Three members with a first snapshot, which they take by themselves."""
    with stack_in(folder, "t-etcd-backup") as made:
        made.write(**document())
        made.up()
        assert taken(made) == []  # nothing was written yet
        put(members(made).etcd, "/first", "key")
        backed_up(made)
        yield made


def taken(stack: Stack) -> list[dict[str, Any]]:
    (found,) = stack.json("backups", str(stack.file))
    assert found["target"] == "keys"
    return list(found["taken"])


def put(client: EtcdClient, key: str, value: str) -> None:
    client.call("/v3/kv/put", {"key": encoded(key), "value": encoded(value)})


def values(client: EtcdClient) -> dict[str, str]:
    return {one.key: one.value for one in client.range("/app/")}


def app(stack: Stack) -> EtcdClient:
    """The cluster as its own user sees it."""
    (cluster,) = members(stack).groups.etcd.values()
    client = cluster.client()
    (access,) = (m.access for m in cluster.members.values() if m.access)
    (user,) = access.users
    return EtcdClient(client.endpoints, client.tls, user.name, user.password)


def restore(stack: Stack, *words: str, code: int = 0) -> str:
    done = stack.run("etcd", "restore", str(stack.file), *words, "--yes", code=code)
    return done.stdout + done.stderr


def pids(stack: Stack) -> dict[str, set[int]]:
    return {name: mains(stack, name, "etcd") for name in MEMBERS}


@pytest.mark.guards_data
def test_a_deleted_key_comes_back_and_users_log_in(stack: Stack) -> None:
    put(app(stack), "/app/kept", "as it was")
    (found,) = stack.json("backup", str(stack.file))
    assert found["taken"][-1]["revision"] >= 2
    with opened(stack) as library:
        (listed,) = library.etcd_snapshots()
    assert listed.taken[-1].revision == found["taken"][-1]["revision"]
    moment = datetime.now(UTC).isoformat()
    app(stack).delete_prefix("/app/")
    put(app(stack), "/app/later", "is lost")
    said = restore(stack, "--to", moment)
    assert "number of changes: 2" in said
    assert values(app(stack)) == {"/app/kept": "as it was"}
    stack.becomes_whole()
    assert stack.plan() == {}
    assert {one["role"] for one in stack.status()["members"]} == {"etcd leader", "etcd follower"}
    shown = stack.run("status", str(stack.file)).stdout.split()
    kept = [one for one in shown if "member.kept-" in one]
    assert kept
    assert all(one in said for one in kept)


def test_passwords_of_now_hold_after_a_snapshot_from_before(stack: Stack) -> None:
    put(app(stack), "/app/kept", "too")
    stack.run("backup", str(stack.file))
    new = {"root": {"value": "another-root-0123456789"}, "app": {"value": "another-app-0123456789"}}
    stack.write(**document(passwords=new))
    stack.up()
    restore(stack, "--latest")
    assert values(app(stack))["/app/kept"] == "too"
    assert stack.plan() == {}


@pytest.mark.guards_data
def test_a_damaged_snapshot_is_told_before_anything_stops(stack: Stack) -> None:
    stack.run("backup", str(stack.file))
    newest = max((stack.root / "backups/keys/etcd").iterdir())
    whole = newest.read_bytes()
    newest.write_bytes(whole[: len(whole) // 2] + b"damaged" + whole[len(whole) // 2 + 7 :])
    before = pids(stack)
    try:
        said = restore(stack, "--latest", code=1)
    finally:
        newest.write_bytes(whole)
    assert "nothing was stopped" in said
    assert pids(stack) == before
    assert not list(stack.machine("etcd-1").glob("var/lib/etcd/resto*"))
    stack.up()
    assert "no snapshot from before" in restore(stack, "--to", "2020-01-01", code=1)


@pytest.mark.guards_data
def test_killed_in_the_middle_it_is_finished_by_the_next(stack: Stack) -> None:
    put(app(stack), "/app/kept", "still")
    stack.run("backup", str(stack.file))
    put(app(stack), "/app/kept", "gone")
    process = stack.start("etcd", "restore", str(stack.file), "--latest", "--yes")
    assert process.stderr is not None
    for line in process.stderr:
        if line.startswith("restart etcd"):
            break
    process.kill()
    process.communicate()
    assert "a restore of etcd" in stack.run("up", str(stack.file), "--yes", code=1).stderr
    restore(stack)
    assert values(app(stack))["/app/kept"] == "still"
    assert stack.plan() == {}


def test_other_settings_of_backups_restart_no_etcd(stack: Stack) -> None:
    before = pids(stack)
    stack.write(**document(backup={"keep": "3d", "full": "1d"}, passwords=passwords(stack)))
    assert set(stack.up()["changed"]) == {f"machine.{name}" for name in MEMBERS}
    assert pids(stack) == before


@pytest.mark.guards_data
def test_a_second_repository_has_snapshots_that_restore_alone(stack: Stack) -> None:
    far, near = stack.root / "backups/far", stack.root / "backups/keys"
    second = {"second": {"repository": {"folder": str(far)}}}
    stack.write(**document(backup=second, passwords=passwords(stack)))
    stack.up()
    put(app(stack), "/app/kept", "in both")
    assert [each["repository"] for each in stack.json("backup")] == ["first", "second"]
    app(stack).delete_prefix("/app/")
    near.chmod(0)
    try:
        restore(stack, "--latest")
    finally:
        near.chmod(0o700)
    assert values(app(stack))["/app/kept"] == "in both"
    stack.write(**document(passwords=passwords(stack)))
    stack.up()
    assert stack.plan() == {}


@pytest.mark.guards_data
def test_all_data_lost_comes_back_and_the_members_are_as_any_others(stack: Stack) -> None:
    put(app(stack), "/app/kept", "of all")
    client = members(stack).etcd
    alarm = {"memberID": str(client.members()[0].id), "alarm": "NOSPACE"}
    client.call("/v3/maintenance/alarm", {"action": "ACTIVATE", **alarm})
    stack.run("backup", str(stack.file))
    for name in MEMBERS:
        stack.run("stop", str(stack.file), name, "--yes")
        shutil.rmtree(stack.machine(name) / "var/lib/etcd/member")
    restore(stack, "--latest")
    assert values(app(stack))["/app/kept"] == "of all"
    assert alarms(members(stack).etcd) == ()
    stack.becomes_whole()
    lose(stack, "etcd-2")
    stack.up()
    stack.becomes_whole()
    assert stack.plan() == {}


def lose(stack: Stack, machine: str) -> None:
    """Its data is gone, and everything that ran there."""
    folder = stack.machine(machine)
    shutil.rmtree(folder, ignore_errors=True)
    kill(stack, machine)
    shutil.rmtree(folder, ignore_errors=True)
    assert not folder.exists()


@pytest.mark.guards_data
def test_another_stacks_patroni_meets_no_leader_of_former_times(stack: Stack) -> None:
    client = members(stack).etcd
    put(client, "/service/other/initialize", "123")
    put(client, "/service/other/leader", "one")
    stack.run("backup", str(stack.file))
    said = restore(stack, "--latest", code=1)
    assert "the Patroni cluster /service/other/ runs on etcd cluster keys" in said
    client.delete_key("/service/other/leader")
    assert "forget who led" not in restore(stack, "--latest")  # that came before etcd was opened
    found = members(stack).etcd.range("/service/")
    assert [one.key for one in found] == ["/service/other/initialize"]


@pytest.mark.exhaustive
def test_all_machines_lost_are_made_anew_and_get_their_keys(stack: Stack) -> None:
    put(app(stack), "/app/kept", "elsewhere")
    stack.run("backup", str(stack.file))
    for name in MEMBERS:
        lose(stack, name)
    stack.up("--recreate", "etcd.keys")
    assert values(app(stack)) == {}
    restore(stack, "--latest")
    assert values(app(stack))["/app/kept"] == "elsewhere"
    assert stack.plan() == {}


REFUSES = """#!/bin/sh
data=$(sed -n 's/^data-dir: "\\(.*\\)"$/\\1/p' "$2" 2> /dev/null)
for one in "$data"/member.kept-*; do
  [ ! -e "$one" ] || { echo 'this etcd refuses restored data' >&2; exit 1; }
done
exec etcd "$@"
"""


@pytest.mark.guards_data
def test_where_etcd_does_not_start_with_it_the_former_data_serves_again(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    program = own_folder / "etcd"
    program.write_text(REFUSES)
    program.chmod(0o755)
    with stack_in(own_folder, "t-etcd-undone") as stack:
        platform = {"kind": "local", "binaries": {"etcd": str(program)}}
        stack.write(**document(MEMBERS[:1], platform=platform))
        stack.up()
        stack.run("backup", str(stack.file))
        put(app(stack), "/app/kept", "later")
        said = restore(stack, "--latest", code=1)
        assert "was not restored, and serves as before" in said
        assert "refuses restored data" in said
        assert values(app(stack)) == {"/app/kept": "later"}
        assert stack.plan() == {}


REDIRECT = """<?xml version="1.0" encoding="UTF-8"?>
<Error><Code>PermanentRedirect</Code><Message>Use the specified endpoint.</Message></Error>"""


@pytest.mark.guards_data
def test_a_bucket_that_stores_nothing_is_a_problem(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    words = "answers 301: PermanentRedirect: Use the specified endpoint."
    with stack_in(own_folder, "t-etcd-redirected") as stack:
        with answering(own_folder / "forgetful", 200, "<ListBucketResult/>") as s3:
            stack.write(**document(MEMBERS[:1], backup={"repository": {"s3": s3}}))
            stack.up()
            os.utime(stack.machine("etcd-1") / "etc/etcd/backup/passphrase", (0, 0))
            assert stack.status()["problems"] == []  # there is nothing to save
            put(members(stack).etcd, "/first", "key")
            assert "there is none, although etcd has data" in str(stack.status()["problems"])
        with answering(own_folder / "elsewhere", 301, REDIRECT) as s3:
            stack.write(**document(MEMBERS[:1], backup={"repository": {"s3": s3}}))
            stack.run("up", str(stack.file), "--yes", code=None)
            said = stack.run("backup", str(stack.file), code=1).stderr
            assert words in " ".join(said.split())
            assert words in str(stack.status()["problems"])


def passwords(stack: Stack) -> Any:
    return yaml.safe_load(stack.file.read_text())["passwords"]


def sender(stack: Stack, machine: str, folder: Path, url: str) -> SnapshotAlerts:
    """What runs on that member on the other platforms."""
    (folder / machine).mkdir()
    own, script = stack.machine(machine), folder / machine / "script"
    user = f"runuser -u {(own / HOME.lstrip('/')).owner()} --" if os.geteuid() == 0 else ""
    script.write_text(f'cd / && exec {user} /bin/sh {own}{SCRIPT} "$@"')
    return SnapshotAlerts(
        {
            "stack": "shop",
            "recipient": {"webhook": url},
            "machine": machine,
            "cluster": "keys",
            "folder": str(folder / machine),
            "repositories": {"": {"script": str(script), "interval": 3600}},
        }
    )


def test_a_failed_snapshot_is_told(stack: Stack, tmp_path: Path) -> None:
    repository = stack.root / "backups"
    mode = repository.stat().st_mode
    repository.chmod(0)  # as good as away for the servers' user
    try:
        stack.run("backup", str(stack.file), code=1)
        assert any("etcd" in one for one in stack.status()["problems"])
    finally:
        repository.chmod(mode)
    assert any("the last one failed" in one for one in stack.status()["problems"])
    with webhook() as hook:
        senders = [sender(stack, machine, tmp_path, hook.url) for machine in MEMBERS]

        def sent(after: float) -> list[tuple[str, str]]:
            """By all members, about what lasts for two minutes."""
            hook.posted.clear()
            for one in senders:
                for moment in (time.time() + after, time.time() + after + 120):
                    one.teller.clock = partial(float, moment)
                    one.tell(one.problems())
            return [(one["alert"], each["key"]) for one in hook.posted for each in one["problems"]]

        assert sent(after=0) == [("problem", "shop:keys:backups:failed")]
        stack.run("backup", str(stack.file))
        assert stack.status()["whole"]
        assert sent(after=300) == [("over", "shop:keys:backups:failed")]
        assert sent(after=3 * 3600) == [("problem", "shop:keys:backups:late")]


@pytest.mark.exhaustive
@pytest.mark.parametrize("suite", ["trixie", "sid"])
def test_newer_etcds_tell_clients_that_keys_went_back(suite: str) -> None:
    with (
        TemporaryDirectory(prefix="pgstead-") as name,
        stack_in(Path(name), f"t-etcd-raised-{suite}") as stack,
    ):
        Path(name).chmod(0o755)
        binaries = programs(suite, {"etcd-server": "etcd", "etcd-client": "etcdctl"}, Path(name))
        stack.write(**document(MEMBERS[:1], platform={"kind": "local", "binaries": binaries}))
        stack.up()
        client = app(stack)
        put(client, "/app/kept", "as it was")
        stack.run("backup", str(stack.file))
        put(client, "/app/kept", "gone")
        seen = members(stack).etcd.status().revision
        assert "cannot tell clients" not in restore(stack, "--latest")
        assert values(app(stack)) == {"/app/kept": "as it was"}
        with pytest.raises(EtcdError, match="compacted"):
            app(stack).call("/v3/kv/range", {"key": encoded("/app/kept"), "revision": str(seen)})
        assert members(stack).etcd.status().revision > seen + 10**6
        put(app(stack), "/app/kept", "anew")
        stack.run("backup", str(stack.file))
        restore(stack, "--latest")
        assert values(app(stack)) == {"/app/kept": "anew"}
