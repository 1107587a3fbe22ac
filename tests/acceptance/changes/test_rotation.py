"""New passwords and certificates for a cluster that serves; its clients notice nothing."""

import secrets
import socket
import ssl
from collections.abc import Iterable

import psycopg
import pytest
import yaml

from support.killed import killed_at
from support.ledger import writing
from support.members import eventually, mains, members, serials
from support.stack import Stack
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.guards_data]

NAMES = ("superuser", "replication", "rewind", "application", "etcd-root", "etcd-patroni")


def new_passwords(stack: Stack) -> dict[str, str]:
    chosen = {name: secrets.token_urlsafe(24) for name in NAMES}
    edit(stack, passwords={name: {"value": each} for name, each in chosen.items()})
    return chosen


def servers(stack: Stack) -> dict[str, set[int]]:
    """The servers' main processes, and the WAL sender: while that is away, commits wait."""
    names = {"postgres-1": "postgres", "postgres-2": "postgres", "etcd-1": "etcd"}
    found = {machine: mains(stack, machine, name) for machine, name in names.items()}
    patroni = {f"{m} patroni": mains(stack, m, "patroni") for m in ("postgres-1", "postgres-2")}
    sender = members(stack).one(stack.leader(), "SELECT pid FROM pg_stat_replication")
    return {**found, **patroni, "WAL sender": {int(str(sender))}}


@pytest.mark.timeout(1200)
def test_passwords_certificates_and_the_authority_are_rotated(stack: Stack) -> None:
    all_passwords_change_at_once_and_no_write_fails(stack)
    killed_between_the_files_and_etcd_it_serves_on_and_a_rerun_ends_it(stack)
    after_a_rotation_members_start_and_rejoin(stack)
    certificates_are_renewed_without_a_restart(stack)
    another_authority_takes_over_while_clients_write(stack)


def all_passwords_change_at_once_and_no_write_fails(stack: Stack) -> None:
    before, leader, dsn = servers(stack), stack.leader(), stack.dsn()
    with writing(dsn) as ledger:
        chosen = new_passwords(stack)
        assert stack.dsn() == dsn  # not yet another password, in the file it names either
        assert chosen["application"] not in stack.dsn("--with-password")
        with psycopg.connect(dsn):
            pass
        changes = stack.plan()
        assert set(changes) == {
            f"postgres.{stack.name}",
            "machine.postgres-1",
            "machine.postgres-2",
            f"etcd.{stack.name}",
        }
        assert {change["effect"] for change in changes.values()} == {"reload"}
        stack.up()
        stack.becomes_whole()
    assert ledger.errors == []
    assert (servers(stack), stack.leader()) == (before, leader)
    assert stack.plan() == {}
    assert chosen["application"] in stack.dsn("--with-password")
    assert members(stack).etcd.accepts("patroni", chosen["etcd-patroni"])
    assert members(stack).etcd.accepts("root", chosen["etcd-root"])
    assert rejected(stack, leader)


def rejected(stack: Stack, machine: str) -> bool:
    """Whether a wrong password is refused: what works is a password, not trust."""
    member = members(stack).postgres[machine]
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(
            host=member.address, user="app", password="former", dbname="app", sslmode="require"
        )
    return True


def killed_between_the_files_and_etcd_it_serves_on_and_a_rerun_ends_it(stack: Stack) -> None:
    before, leader = servers(stack), stack.leader()
    with writing(stack.dsn()) as ledger:
        new_passwords(stack)
        killed_at(stack, f"before etcd.{stack.name}: users and authentication")
        assert set(stack.plan()) == {f"etcd.{stack.name}"}
        rounds = int(members(stack).api(leader).config()["ttl"]) // 4
        seen = len(ledger.acknowledged)
        eventually(lambda: len(ledger.acknowledged) > seen + 40 * rounds, 120)
        stack.up()
    assert ledger.errors == []
    assert (servers(stack), stack.leader()) == (before, leader)
    assert stack.plan() == {}


def after_a_rotation_members_start_and_rejoin(stack: Stack) -> None:
    """The new passwords work where a member logs in anew."""
    stack.becomes_whole()
    with writing(stack.dsn()):
        stack.run("switchover", str(stack.file), "--yes")
        standby = next(name for name, role in stack.roles().items() if role != "leader")
        stack.run("stop", str(stack.file), standby, "--yes")
        stack.run("start", str(stack.file), standby)
        stack.becomes_whole()
    assert stack.plan() == {}


def certificates_are_renewed_without_a_restart(stack: Stack) -> None:
    before, leader, old = servers(stack), stack.leader(), serials(stack)
    (haproxy,) = mains(stack, "load-balancer-1", "haproxy")
    document = yaml.safe_load(stack.run("expand", str(stack.file)).stdout)
    for module in document["modules"].values():
        module["certificate_validity_period"] = 4000
    with writing(stack.dsn()) as ledger:
        stack.file.write_text(yaml.safe_dump(document, sort_keys=False))
        changes = stack.plan()
        assert {change["effect"] for change in changes.values()} == {"reload"}
        assert len(changes) == 4
        stack.up()
        # HAProxy's new worker takes over a moment after it was told to.
        eventually(lambda: all(new != old[place] for place, new in serials(stack).items()), 60)
    assert ledger.errors == []
    assert (servers(stack), stack.leader()) == (before, leader)
    assert haproxy in mains(stack, "load-balancer-1", "haproxy")
    assert stack.plan() == {}
    stack.becomes_whole()


def another_authority_takes_over_while_clients_write(stack: Stack) -> None:
    before, leader, old = servers(stack), stack.leader(), authority(stack)
    internal = members(stack).etcd.tls.ca
    document = yaml.safe_load(stack.run("expand", str(stack.file)).stdout)
    document["certificate_authorities"][stack.name] = {"generation": 2}
    stack.file.write_text(yaml.safe_dump(document, sort_keys=False))
    with writing(stack.dsn()) as ledger:
        told = [stack.json("up", str(stack.file), "--yes")["left_to_do"] for _ in range(3)]
    assert ledger.errors == []
    assert ["ca.crt" in " ".join(each) for each in told] == [True, False, False]
    assert told[2] == []
    new = authority(stack)
    assert new.count("BEGIN") == 1
    assert new != old
    assert stack.leader() == leader
    assert not {name for name, pids in servers(stack).items() if pids != before[name]} - {"etcd-1"}
    found = members(stack)
    patroni = [(one.address, one.api_port) for one in found.postgres.values()]
    assert [signed_by(patroni, ca) for ca in (old, new)] == [False, True]
    etcd = found.etcd
    assert [signed_by(etcd.endpoints, ca) for ca in (internal, etcd.tls.ca)] == [False, True]
    assert stack.plan() == {}


def authority(stack: Stack) -> str:
    """Whom clients trust."""
    stack.dsn()
    return (stack.folder / ".pgstead" / stack.name / "ca.crt").read_text()


def signed_by(places: Iterable[tuple[str, int]], ca: str) -> bool:
    """Whether every server shows a certificate by that authority."""
    context = ssl.create_default_context(cadata=ca)
    for place in places:
        try:
            with socket.create_connection(place, timeout=5) as plain:
                context.wrap_socket(plain, server_hostname=place[0]).close()
        except ssl.SSLCertVerificationError:
            return False
    return True
