"""A role's certificate opens PostgreSQL, and no other server."""

import http.client
import socket
import ssl
import stat
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.certificates import read
from support import back_then
from support.contents import BY_CERTIFICATE, NEW_KEY, openssl, own_authority
from support.ledger import writing
from support.members import mains, members
from support.stack import Stack, stack_in
from support.stack_edits import edit

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

Pair = tuple[Path, Path]
"""A certificate and its key."""


def by_hand(stack: Stack, role: str) -> Pair:
    """Without usages or addresses, but with pgstead's own organization."""
    subject = ("-subj", f"/O=pgstead/CN={role}")
    openssl(stack, "req", "-new", *NEW_KEY, *subject, "-keyout", f"{role}.key", "-out", "asked")
    signer = ("-CA", "own.crt", "-CAkey", "own.key")
    openssl(stack, "x509", "-req", "-in", "asked", *signer, "-days", "9", "-out", f"{role}.crt")
    return stack.folder / f"{role}.crt", stack.folder / f"{role}.key"


def issue(stack: Stack, *words: str) -> dict[str, str]:
    found: dict[str, str] = stack.json("certificate", str(stack.file), *words)
    return found


def pair_of(issued: dict[str, str]) -> Pair:
    return Path(issued["certificate"]), Path(issued["key"])


def user(uri: str, **options: Any) -> object:
    with psycopg.connect(uri, passfile="/nonexistent", **options) as connection:
        return connection.execute("SELECT current_user").fetchall()[0][0]


def logs_in(stack: Stack, role: str, pair: Pair) -> bool:
    found = members(stack).balancer
    uri = f"postgresql://{role}@{found.address}/app?sslmode=verify-full"
    return user(uri, sslrootcert=stack.folder / "own.crt", sslcert=pair[0], sslkey=pair[1]) == role


def doors(stack: Stack) -> dict[str, tuple[str, int, str]]:
    """Every port that asks for a certificate, with a page that it has."""
    found = members(stack)
    balancer = found.balancer
    places = {
        "Patroni by the load balancer": (balancer.address, 4443, "/config"),
        "statistics": (balancer.address, 8404, "/;csv"),
    }
    for name, member in found.postgres.items():
        places[f"{name} Patroni"] = member.address, 4443, "/config"
        places[f"{name} exporter"] = member.address, 4445, "/metrics"
    for cluster in found.groups.etcd.values():
        for name, one in cluster.members.items():
            places[f"{name} clients"] = one.address, 2379, "/version"
            places[f"{name} peers"] = one.address, 2380, "/version"
    return places


def opened(stack: Stack, pair: Pair) -> set[str]:
    """The ports that answer this certificate at all."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # only they may refuse
    context.load_cert_chain(*pair)
    found = set()
    for name, (host, port, page) in doors(stack).items():
        with closing(http.client.HTTPSConnection(host, port, context=context, timeout=30)) as web:
            try:
                web.request("GET", page)
                web.getresponse().read()
            except ssl.SSLError, ConnectionResetError, BrokenPipeError:
                continue
        found.add(name)
    return found


@pytest.mark.parametrize("role", BY_CERTIFICATE)
@pytest.mark.harmless
def test_a_roles_certificate_opens_only_postgresql(stack: Stack, role: str) -> None:
    issued = issue(stack, "--role", role, "--output", f"for {role}", "--days", "30")
    assert user(issued["uri"]) == user(issued["uri_with_timeouts"]) == role
    assert stat.S_IMODE(Path(issued["key"]).stat().st_mode) == 0o600
    said = read(Path(issued["certificate"]).read_text())
    assert (said.client, said.server, said.not_after.isoformat()) == (
        True,
        False,
        issued["expires"],
    )
    assert (said.not_after - datetime.now(UTC)) // timedelta(days=1) == 29
    own = by_hand(stack, role)
    assert logs_in(stack, role, own)
    assert opened(stack, pair_of(issued)) == opened(stack, own) == set()


@pytest.mark.harmless
def test_an_operators_certificate_opens_the_others_and_not_postgresql(stack: Stack) -> None:
    issued = issue(stack, "--operator", "--output", "operator")
    assert opened(stack, pair_of(issued)) == doors(stack).keys()
    context = ssl.create_default_context(cafile=issued["ca"])
    context.load_cert_chain(*pair_of(issued))
    for host, port, _ in doors(stack).values():
        with socket.create_connection((host, port)) as plain:
            context.wrap_socket(plain, server_hostname=host).close()
    with pytest.raises(psycopg.OperationalError, match="unknown ca"):
        logs_in(stack, "analyst", pair_of(issued))


@pytest.mark.exhaustive
@pytest.mark.load_balancer
def test_allow_from_covers_every_port_and_pgstead_says_that_it_is_shut_out(stack: Stack) -> None:
    file, allowed = str(stack.file), "127.9.9.9"
    edit(stack, load_balancer={"allow_from": [f"{allowed}/32"], "pooler": {}})
    assert "allow_from does not include this computer" in stack.run("plan", file).stderr
    stack.up()
    balancer = members(stack).balancer
    pair = pair_of(issue(stack, "--operator", "--output", "shut-out"))
    context = ssl.create_default_context(cafile=stack.folder / "own.crt")
    context.load_cert_chain(*pair)

    def shakes_hands(port: int, source: str) -> None:
        # Wrapped first: `wrap_socket` leaks a socket that was reset already.
        with context.wrap_socket(socket.socket(), server_hostname=balancer.address) as client:
            client.settimeout(30)
            client.bind((source, 0))
            client.connect((balancer.address, port))

    for port in (4443, 8404, 8405):
        shakes_hands(port, allowed)
        with pytest.raises((ssl.SSLEOFError, ConnectionResetError, BrokenPipeError)):
            shakes_hands(port, "127.9.9.8")
    console = {"host": balancer.address, "port": 6432, "password": balancer.pooler_password}
    with pytest.raises(psycopg.OperationalError, match=r"login rejected|no authentication"):
        user("user=pgbouncer dbname=pgbouncer sslmode=require", **console)
    stack.becomes_whole()
    (seen,) = (one for one in stack.status()["members"] if one["role"] == "load balancer")
    assert seen["state"] == "to the leader; allow_from shuts this computer out"
    assert "allow_from does not include" in stack.run("metrics", file, code=1).stderr


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("postgres", "etcd"), [(1, 1), pytest.param(3, 3, marks=pytest.mark.exhaustive)]
)
def test_one_up_gives_a_running_stack_its_internal_authority(
    own_folder: Path, postgres: int, etcd: int
) -> None:
    with stack_in(own_folder, "t-one-authority") as stack:
        servers = {
            "members": postgres,
            "synchronous": {} if postgres > 1 else False,
            "roles": dict.fromkeys(BY_CERTIFICATE),
            "access": [{"roles": list(BY_CERTIFICATE), "by": "certificate"}, {"roles": ["app"]}],
        }
        cluster = {"postgres": servers, "etcd": {"members": etcd}, "load_balancer": {"metrics": {}}}
        stack.write(cluster, certificate_authorities=own_authority(stack))
        file = str(stack.file)
        stack.run("up", file, "--yes", program=back_then.one_authority)
        own = by_hand(stack, "root")
        assert opened(stack, own) == doors(stack).keys()
        stack.becomes_whole()
        assert "internal certificate authority" in stack.run("plan", file).stderr
        servers = members(stack).postgres
        before = [mains(stack, one, name) for one in servers for name in ("postgres", "patroni")]
        with writing(stack.dsn()) as ledger:
            assert stack.up()["left_to_do"] == []
            assert opened(stack, own) == set()
            ledger.goes_on()
        assert ledger.errors == []
        assert logs_in(stack, "root", own)
        assert [mains(stack, one, n) for one in servers for n in ("postgres", "patroni")] == before
        assert stack.plan() == {}
        stack.becomes_whole()
        assert "no metrics" not in stack.run("metrics", file).stderr
        if postgres > 1:
            stack.run("switchover", file, "--yes")
