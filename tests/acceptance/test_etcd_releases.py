"""Whole lives of clusters on the releases of etcd that Debian's newer suites have."""

import secrets
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from pgstead.clients.etcd import EtcdClient, alarms
from pgstead.modules.parts.etcd_versions import loses_promotions
from pgstead.modules.parts.software import numbers
from support.debian import programs
from support.members import eventually, kill, members
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(900)]

PACKAGES = {"etcd-server": "etcd", "etcd-client": "etcdctl"}
THREE = {"etcd-1", "etcd-2", "etcd-3"}


class Life:
    """A stack that runs the etcd of a suite."""

    def __init__(self, stack: Stack, suite: str) -> None:
        self.stack, self.suite = stack, suite
        self.binaries = programs(suite, PACKAGES, stack.folder)

    def write(self, etcd: int, *, patroni: str | None = None, **others: Any) -> None:
        cluster = {
            "postgres": {"members": 1},
            "etcd": {"members": etcd},
            "load_balancer": {"members": 0},
        }
        binaries = {**self.binaries, **({"patroni": patroni} if patroni else {})}
        platform = {"kind": "local", "binaries": binaries}
        self.stack.write(cluster, platform=platform, **others)

    @property
    def etcd(self) -> EtcdClient:
        return members(self.stack).etcd

    def lose(self, machine: str) -> None:
        """Its data is gone, and everything that ran there."""
        folder = self.stack.machine(machine)
        shutil.rmtree(folder, ignore_errors=True)
        kill(self.stack, machine)
        shutil.rmtree(folder, ignore_errors=True)
        assert not folder.exists()

    def is_whole(self, voters: set[str]) -> None:
        """Its members are those, all vote, and nothing is left to do."""
        found = self.etcd.members()
        assert {one.name: one.is_learner for one in found} == dict.fromkeys(voters, False)
        assert self.stack.plan() == {}
        self.stack.becomes_whole()
        roles = {one["machine"]: one["role"] for one in self.stack.status()["members"]}
        told = sorted(roles[name] for name in voters)
        assert told == [*["etcd follower"] * (len(voters) - 1), "etcd leader"]


def living(suite: str) -> Iterator[Life]:
    with (
        TemporaryDirectory(prefix="pgstead-") as folder,
        stack_in(Path(folder), f"t-etcd-{suite}") as stack,
    ):
        Path(folder).chmod(0o755)
        yield Life(stack, suite)


@pytest.fixture(scope="module")
def newest() -> Iterator[Life]:
    """A cluster whose etcd answers only who is logged in."""
    for life in living("sid"):
        life.write(3)
        life.stack.up()
        yield life


@pytest.fixture(scope="module")
def older() -> Iterator[Life]:
    """A cluster whose etcd forgets that a learner was promoted."""
    for life in living("trixie"):
        life.write(2)
        life.stack.up()
        if not loses_promotions(numbers(life.etcd.version())):
            pytest.skip(f"etcd of Debian's {life.suite} remembers promotions")
        yield life


def passwords() -> Mapping[str, Any]:
    return {name: {"value": secrets.token_urlsafe(24)} for name in ("etcd-root", "etcd-patroni")}


def test_the_life_of_the_newest_etcd(newest: Life) -> None:
    members_tell_users_alone(newest)
    an_alarm_is_seen_and_taken_back(newest)
    a_lost_member_is_made_anew_while_passwords_change(newest)
    a_patroni_that_does_not_log_in_is_refused(newest)
    members_leave(newest)


def members_tell_users_alone(newest: Life) -> None:
    newest.is_whole(THREE)
    client = newest.etcd
    nobody = EtcdClient(client.endpoints, client.tls)
    with pytest.raises(Exception, match="user name is empty"):
        nobody.members()


def an_alarm_is_seen_and_taken_back(newest: Life) -> None:
    client = newest.etcd
    first = client.members()[0]
    raised = {"action": "ACTIVATE", "memberID": str(first.id), "alarm": "NOSPACE"}
    client.call("/v3/maintenance/alarm", raised)

    def seen() -> set[str]:
        return {one["state"] for one in newest.stack.status()["members"] if "etcd" in one["role"]}

    eventually(lambda: seen() == {"no space"}, 60, seen=seen)
    newest.stack.run("etcd", "defrag", str(newest.stack.file))
    assert alarms(client) == ()
    newest.is_whole(THREE)


def a_lost_member_is_made_anew_while_passwords_change(newest: Life) -> None:
    """It comes back before the passwords change: who is listed is asked with the former one."""
    newest.lose("etcd-2")
    newest.write(3, passwords=passwords())
    newest.stack.up()
    newest.is_whole(THREE)


def a_patroni_that_does_not_log_in_is_refused(newest: Life) -> None:
    """As Debian 13 has it, beside an etcd from elsewhere."""
    older = newest.stack.folder / "patroni"
    older.write_text("#!/bin/sh\necho patroni 4.0.7\n")
    older.chmod(0o755)
    newest.write(3, patroni=str(older))
    said = newest.stack.run("up", str(newest.stack.file), "--yes", code=1).stderr
    assert "nothing was changed" in said
    assert "Patroni 4.0.7 asks for etcd's members without a login" in said
    assert "install Patroni 4.1.1 or newer" in said


def members_leave(newest: Life) -> None:
    newest.write(1)
    newest.stack.up()
    newest.is_whole({"etcd-1"})


def test_the_life_of_an_etcd_that_forgets_promotions(older: Life) -> None:
    where_promotions_are_forgotten_members_come_as_voters(older)
    an_only_member_would_stop_there_and_gets_no_others(older)


def where_promotions_are_forgotten_members_come_as_voters(older: Life) -> None:
    older.write(3)
    said = older.stack.run("up", str(older.stack.file), "--yes").stderr
    assert "as a voting member" in said
    older.is_whole(THREE)
    older.lose("etcd-3")
    older.stack.up()
    older.is_whole(THREE)


def an_only_member_would_stop_there_and_gets_no_others(older: Life) -> None:
    older.write(1)
    older.stack.up()
    older.write(3)
    said = older.stack.run("up", str(older.stack.file), "--yes", code=1).stderr
    assert "etcd-2, etcd-3 cannot join" in said
    older.write(1)
    older.is_whole({"etcd-1"})
