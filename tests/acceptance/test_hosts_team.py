"""Several people run one cluster on three hosts, with the stack file, ssh and a passphrase."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from pgstead.agent.on_call.cards import COMMAND
from pgstead.operations.state.keepers import FOLDER
from pgstead.waiting import wait
from support.colleagues import a_colleague_needs_only_the_passphrase, colleague, passphrase_of
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY, Host, Lab
from support.ledger import writing
from support.s3 import WEED, s3
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(3600),  # the system may have to be made first
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]

LOCKED = "another command is changing the stack"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with hosts() as made, made.inside():
        yield made


@pytest.fixture(scope="module")
def stack(lab: Lab, folder: Path) -> Iterator[Stack]:
    with s3(folder / "s3", GATEWAY) as bucket, stack_in(folder, "t-team", deadline=1200) as made:
        addresses = {name: host.address for name, host in lab.hosts.items()}
        made.write(
            {
                "postgres": {"allowed_networks": ["10.99.0.0/24"]},
                "timings": FEW_CHECKS | LONG_STALL,
            },
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            backup={"verify": False, "repository": {"s3": bucket.settings}},
        )
        yield made


def change(who: Stack, *others: Stack, **postgres: Any) -> None:
    """Edit the stack file; the `others` pull that."""

    document = yaml.safe_load(who.file.read_text())
    document["cluster"]["postgres"] |= postgres
    for one in (who, *others):
        one.file.write_text(yaml.safe_dump(document, sort_keys=False))


def work_mem(stack: Stack) -> str:
    return stack.run("psql", "--", "-XAtc", "show work_mem").stdout.strip()


def test_a_team_shares_the_state(lab: Lab, stack: Stack) -> None:
    passphrase = the_first_up_says_once_what_to_keep(lab, stack)
    second = a_colleague_needs_only_the_passphrase(stack)
    with writing(stack.dsn("--with-password")):
        the_colleague_changes_the_stack(stack, second)
        a_pipeline_applies_the_plan_of_another_checkout(stack, second, passphrase)
        of_two_at_once_one_is_refused(stack, second)
    one_host_is_down_meanwhile(lab, stack, second, passphrase)
    most_hosts_are_down(lab, stack, passphrase)
    the_first_home_is_lost(stack, passphrase)
    adopt_finds_the_state_in_the_repository(lab, stack, passphrase)
    destroy_removes_the_copies(lab, stack, passphrase)


def test_a_state_beside_the_file_is_shared_only_on_request(lab: Lab, own_folder: Path) -> None:
    host = lab.hosts["db1"]
    haproxy = {"members": [{"name": "postgres-1", "ip": "10.99.0.200"}]}
    module = {"source": "postgres-load-balancer", "name": "lb", "ca": "lb", "haproxy": haproxy}

    def write(stack: Stack, on: Host = host, **more: Any) -> None:
        platform = {"kind": "hosts", "hosts": {on.name: on.address}, "http_proxy": PROXY}
        stack.write(
            platform=platform, certificate_authorities={"lb": {}}, modules={"lb": module}, **more
        )

    with stack_in(own_folder, "t-alone", deadline=600) as stack:
        write(stack, state={"shared": False})
        stack.up()
        write(stack)
        assert stack.up()["left_to_do"] == []
        host.run("test", "-e", FOLDER, code=1)
        assert "`state: {shared: true}`" in colleague(stack, "second").run("up", code=1).stderr

        write(stack, state={"shared": True})
        assert "stores the state on the machines" in stack.run("plan").stderr
        stack.run("stop", "--yes")
        host.run("test", "-e", FOLDER, code=1)
        stack.up()
        second = a_colleague_needs_only_the_passphrase(stack)
        copied = colleague(stack, "copied", passphrase=passphrase_of(stack))
        shutil.copytree(second.folder / ".pgstead", copied.folder / ".pgstead")
        shutil.copytree(second.folder / "home", copied.folder / "home", dirs_exist_ok=True)
        write(copied, lab.hosts["db3"])
        for _ in range(2):
            assert "is a copy of" in copied.run("up", "--yes", code=1).stderr
        copied.run("state", "new")
        lab.hosts["db3"].run("test", "-e", FOLDER, code=1)

        write(stack, production=True)
        stack.up()
        assert "this stack file is an earlier one" in second.run("plan").stderr
        assert "earlier one" not in stack.run("plan").stderr

        write(stack, passwords={"recovery": {"value": "${env:PGSTEAD_PASSPHRASE}"}})
        stack.environment["PGSTEAD_PASSPHRASE"] = "a new passphrase"
        stack.up()
        assert "or was changed" in second.run("plan", code=1).stderr
        assert colleague(stack, "third").plan() == {}

        write(stack, lab.hosts["db2"], passwords={"recovery": {"value": "a new passphrase"}})
        stack.up()
        host.run("test", "-e", FOLDER, code=1)
        lab.hosts["db2"].run("test", "-s", f"{FOLDER}/{stack.name}/state")

        write(stack, lab.hosts["db2"], state={"shared": False})
        stack.up()
        lab.hosts["db2"].run("test", "-e", FOLDER, code=1)
        assert stack.plan() == {}


def the_first_up_says_once_what_to_keep(lab: Lab, stack: Stack) -> str:
    (told,) = stack.up()["left_to_do"]
    assert "pgstead state passphrase" in told
    assert stack.up()["left_to_do"] == []
    stack.becomes_whole(180)
    passphrase = passphrase_of(stack)
    for host in lab.hosts.values():
        assert (
            host.run("stat", "-c", "%U %a", f"{FOLDER}/{stack.name}/state").stdout == "root 600\n"
        )
        host.run("grep", "-rqFf-", "/var/lib/pgstead", FOLDER, "/var/log", given=passphrase, code=1)
    wrong = colleague(stack, "guesser", passphrase="not the right one").run("status", code=1)
    assert "does not open the state" in wrong.stderr
    typo = colleague(stack, "typo")
    typo.file.write_text(typo.file.read_text().replace(f"name: {stack.name}", "name: shpo"))
    assert f"is used by the stack {stack.name}: correct `name`" in typo.run("plan", code=1).stdout
    return passphrase


def the_colleague_changes_the_stack(first: Stack, second: Stack) -> None:
    change(second, first, roles={"app": {}, "reports": {}})
    second.up()
    assert first.plan() == {}
    with psycopg.connect(first.dsn("--role", "reports", "--with-password")) as client:
        assert client.execute("select current_user").fetchone() == ("reports",)
    assert first.json("history") == second.json("history")


def a_pipeline_applies_the_plan_of_another_checkout(
    first: Stack, second: Stack, passphrase: str
) -> None:
    change(
        first, second, parameters={"work_mem": "5MB"}, roles={"app": {}, "reports": {}, "ci": {}}
    )
    review = colleague(first, "review", passphrase=passphrase)
    review.run("plan", "--output", "plan.json")
    merge = colleague(first, "merge", passphrase=passphrase)
    shutil.copy(review.folder / "plan.json", merge.folder)
    shutil.rmtree(review.folder)
    merge.run("up", "plan.json", "--yes")
    wait(lambda: work_mem(first) == "5MB", deadline=60, what="the setting")
    assert "out of date" in merge.run("up", "plan.json", "--yes", code=1).stderr


def of_two_at_once_one_is_refused(first: Stack, second: Stack) -> None:
    change(first, second, parameters={"work_mem": "5MB", "shared_buffers": "96MB"})
    running = [one.start("up", "--yes") for one in (first, second)]
    said = [one.communicate(timeout=first.deadline)[1] for one in running]
    assert sorted(one.returncode for one in running) == [0, 1], said
    (refusal,) = (one for one in said if LOCKED in one)
    assert "`up` (pid" in refusal
    assert first.plan() == second.plan() == {}


def one_host_is_down_meanwhile(lab: Lab, first: Stack, second: Stack, passphrase: str) -> None:
    lab.hosts["db1"].power_off()
    wait(lambda: "leader" in second.roles().values(), deadline=180, what="a leader")
    change(second, first, roles={"app": {}, "reports": {}, "ci": {}, "late": {}})
    running = [one.start("up", "--yes") for one in (first, second)]
    said = [one.communicate(timeout=first.deadline)[1] for one in running]
    assert [LOCKED in one for one in said].count(True) == 1, said
    assert ["postponed" in one for one in said].count(True) == 1, said
    wanted = first.dsn("--role", "late", "--with-password")
    lab.hosts["db1"].power_on()
    lab.hosts["db1"].wait_until_up()
    first.becomes_whole(300)
    lab.hosts["db2"].unplug()  # db1 has an old copy, and only db3 the new one
    third = colleague(first, "third", passphrase=passphrase)
    assert password_in(third.dsn("--role", "late", "--with-password")) == password_in(wanted)
    lab.hosts["db2"].plug_in()
    first.becomes_whole(300)
    third.up()


def password_in(dsn: str) -> object:
    return psycopg.conninfo.conninfo_to_dict(dsn)["password"]


def most_hosts_are_down(lab: Lab, first: Stack, passphrase: str) -> None:
    for name in ("db1", "db2"):
        lab.hosts[name].power_off()
    on_call = colleague(first, "on-call", passphrase=passphrase)
    looked = on_call.run("status", code=None)
    assert "may be out of date" in looked.stderr
    assert "postgres-3" in looked.stdout
    assert "etcd has no quorum, so there is no failover" in looked.stdout
    assert "too few of the machines" in on_call.run("up", "--yes", code=1).stderr
    assert "without the lock" in on_call.run("stop", "load-balancer-3", "--yes").stderr
    assert "haproxy.service was stopped on purpose" in lab.hosts["db3"].ssh(COMMAND, code=1).stdout
    for name in ("db1", "db2"):
        lab.hosts[name].power_on()
    for name in ("db1", "db2"):
        lab.hosts[name].wait_until_up()
    on_call.run("start")
    first.becomes_whole(300)


def the_first_home_is_lost(first: Stack, passphrase: str) -> None:
    shutil.rmtree(first.folder / "home")
    (first.folder / "home").mkdir()
    assert "the passphrase is needed" in first.run("status", code=1).stderr
    (first.folder / "passphrase").write_bytes(f"\ufeff{passphrase}\r\n".encode())
    first.run("status", "--passphrase-file", "passphrase")
    assert first.plan() == {}


def adopt_finds_the_state_in_the_repository(lab: Lab, first: Stack, passphrase: str) -> None:
    wanted = password_in(first.dsn("--with-password"))
    assert colleague(first, "new", passphrase=passphrase).json("adopt", "--yes")["taken_from"] == (
        "the machines"
    )
    for host in lab.hosts.values():
        host.run("rm", "-r", FOLDER)
    new = colleague(first, "new")
    for command in ("status", "plan"):
        assert "but its state is not here" in new.run(command, code=1).stderr
    assert "--without-passphrase" in new.run("adopt", "--yes", code=1).stderr
    new = colleague(first, "new", passphrase=passphrase)
    adopted = new.json("adopt", "--yes")
    assert (adopted["taken_from"], adopted["warnings"]) == ("the backup repository", [])
    assert password_in(new.dsn("--with-password")) == wanted
    assert new.plan() == first.plan() == {}


def destroy_removes_the_copies(lab: Lab, first: Stack, passphrase: str) -> None:
    colleague(first, "last", passphrase=passphrase).run("destroy", "--yes", "--delete-data")
    first.file.unlink()
    for host in lab.hosts.values():
        host.run("test", "-e", FOLDER, code=1)
