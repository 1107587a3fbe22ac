"""PostgreSQL 18 on Debian 13 hosts, from a signed stand-in for PostgreSQL's apt repository.

The stand-in has the packages of Debian's unstable suite, with the C library that they need. Hosts
find it under the original's name, and have its key in the place of PostgreSQL's.
"""

from __future__ import annotations

import ssl
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.agent.common.urls import parse_url
from pgstead.agent.packages.postgresql_repository import FORMER, KEY, LOGIN, SOURCE, URL
from pgstead.certificates import CertificateRequest, issue, make_authority
from support import debian
from support.apt_repository import UNSTABLE, WITHOUT_COLUMN_OPTIONS, Repository, repository
from support.hosts.fixtures import hosts
from support.hosts.installed import OLDER
from support.hosts.lab import GATEWAY, PROXY, THREE, Host, Lab
from support.hosts.stacks import editing, own_sockets, platform
from support.ledger import writing
from support.s3 import WEED, s3
from support.stack import LONG_STALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(5400)]

NAME = parse_url(URL).host
PASSWORD = "word-for-the-mirror"

STANZA = f"Types: deb\nURIs: {URL}\nSuites: trixie-pgdg\nComponents: main\nSigned-By: {KEY}"

STAND_IN = f"""
for ending in asc gpg; do dpkg-divert --quiet --rename --add {KEY}.$ending 2>/dev/null; done
echo "$1" | base64 --decode > {KEY}.gpg
printf %s "$2" > {KEY}.asc
printf %s "$3" > /etc/apt/stand-in.crt
chmod 644 {KEY}.asc {KEY}.gpg /etc/apt/stand-in.crt
echo '{GATEWAY} {NAME}' >> /etc/hosts
cat > /etc/apt/apt.conf.d/90stand-in <<END
Acquire::https::{NAME}::CaInfo "/etc/apt/stand-in.crt";
Acquire::https::Proxy::{NAME} "DIRECT";
Acquire::http::Proxy::{GATEWAY} "DIRECT";
END
rm {OLDER}
"""

OWN_SERVERS = """
pg_createcluster 17 own --port 5544
sed -i 's/^listen_port = .*/listen_port = 6543/' /etc/pgbouncer/pgbouncer.ini
systemctl daemon-reload
systemctl start postgresql@17-own pgbouncer
"""


@dataclass(frozen=True)
class Site:
    """db1 is as Debian leaves it, db2 has the repository already, db3 has servers of its own."""

    lab: Lab
    stack: Stack
    original: Repository
    authority: str

    @property
    def hosts(self) -> list[Host]:
        return list(self.lab.hosts.values())

    def find_stand_in(self, host: Host) -> None:
        binary = b64encode((self.original.folder / "key.gpg").read_bytes()).decode()
        host.run("sh", "-ec", STAND_IN, "sh", binary, self.original.key, self.authority)

    def edit(self, **postgres: Any) -> None:
        with editing(self.stack) as document:
            document["cluster"]["postgres"] |= postgres

    def refusal(self, *command: str) -> str:
        return " ".join(self.stack.run(*command, code=1).stderr.split())

    def value(self, query: str) -> Any:
        with psycopg.connect(self.stack.dsn("--with-password")) as session:
            return session.execute(query).fetchall()[0][0]


def test_from_debians_17_to_18_of_postgresqls_repository(own_folder: Path) -> None:
    with site_in(own_folder) as site:
        refuse_18_without_the_line(site)
        set_up_17(site)
        services = [processes(host, "ssh", "cron") for host in site.hosts]
        own = own_servers(site)
        with writing(site.stack.dsn("--for", "libpq", "--with-password")) as ledger:
            upgrade_to_18(site)
            ledger.goes_on()
            servers = [processes(host, "pgstead_*") for host in site.hosts]
            add_extensions_beside_a_newer_minor_version(site)
            correct_sources_that_went_wrong(site)
            with mirror_of(site, own_folder / "mirror"):
                assert [processes(host, "pgstead_*") for host in site.hosts] == servers
                assert [processes(host, "ssh", "cron") for host in site.hosts] == services
                set_up_a_new_host_with_18(site)
                ledger.goes_on()
        assert own_servers(site) == own


@contextmanager
def site_in(folder: Path) -> Iterator[Site]:
    if WEED is None:
        pytest.skip("this needs weed (SeaweedFS)")
    now = datetime.now(UTC)
    authority = make_authority("stand-in", "tests", now=now)
    pair = issue(CertificateRequest(NAME, "", NAME, "tests", names=(NAME,)), authority, now=now)
    (folder / "server.pem").write_text(pair.certificate + pair.key)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "server.pem")
    with hosts(with_packages=THREE) as lab, repository(folder / "original") as original:
        original.add(debian.archives("sid", UNSTABLE, Path(lab.images["db1"])))
        original.publish("trixie-pgdg")
        with (
            lab.inside(),
            original.served(GATEWAY, 443, tls=tls),
            s3(folder / "s3", GATEWAY) as bucket,
        ):
            (folder / "home").mkdir()
            stack = Stack(folder, "shop", environment=own_sockets(lab), deadline=2400)
            postgres = {"version": 18, "databases": {"app": {"extensions": ["vector"]}}}
            cluster = {"postgres": postgres, "load_balancer": {"pooler": {}}, "timings": LONG_STALL}
            backup = {"repository": {"s3": bucket.settings}, "verify": False}
            stack.write(cluster, platform=platform(lab, *THREE), backup=backup)
            site = Site(lab, stack, original, pair.ca)
            for host in site.hosts:
                site.find_stand_in(host)
            _, second, third = site.hosts
            write(second, "sources.list.d/pgdg.sources", f"{STANZA}.gpg\n")
            write(second, FORMER, f"{STANZA}.asc\n")
            second.run("apt-get", "indextargets", code=100)
            write(third, "sources.list.d/pgdg.sources", f"{STANZA}.gpg\nEnabled: no\n")
            third.run("sh", "-ec", OWN_SERVERS)
            yield site


def write(host: Host, name: str, text: str) -> None:
    host.run("install", "--mode=644", "/dev/stdin", f"/etc/apt/{name}", given=text)


def sources(host: Host) -> set[str]:
    listed = host.run("sh", "-c", "cd /etc/apt; ls -d sources.list.d/* auth.conf.d/*", code=None)
    return set(listed.stdout.split())


def version(host: Host, package: str) -> str:
    return host.run("dpkg-query", "--show", "--showformat=${Version}", package).stdout


def processes(host: Host, *services: str) -> set[str]:
    """The name and the process id of each of those services that runs."""
    shown = host.run("systemctl", "show", "--property=Id,MainPID", *services).stdout.strip()
    running = {one for one in shown.split("\n\n") if "MainPID=" in one and "MainPID=0" not in one}
    assert len(running) >= len(services), shown
    return running


def own_servers(site: Site) -> list[object]:
    host = site.lab.hosts["db3"]
    versions = (version(host, package) for package in ("postgresql-17", "pgbouncer"))
    return [processes(host, "postgresql@17-own", "pgbouncer"), *versions]


def refuse_18_without_the_line(site: Site) -> None:
    """The second host's own sources have it."""
    message = site.refusal("up", "--yes")
    assert "version: postgres-1 on db1, postgres-3 on db3 cannot install PostgreSQL 18" in message
    assert "Add the line `package_source: postgresql`" in message
    for host in site.hosts:
        host.run("test", "-e", "/var/lib/pgstead", code=1)
    assert FORMER in sources(site.lab.hosts["db2"])


def set_up_17(site: Site) -> None:
    site.edit(version=17)
    done = site.stack.run("up", "--yes")
    assert "could not check its package sources" not in done.stdout + done.stderr
    assert sources(site.lab.hosts["db2"]) == {"sources.list.d/pgdg.sources"}
    with psycopg.connect(site.stack.dsn("--with-password")) as session:
        session.execute(
            "CREATE TABLE items AS SELECT ARRAY[n, 1]::vector(2) v FROM generate_series(1, 99) n"
        )
        session.execute("CREATE INDEX ON items USING hnsw (v vector_l2_ops)")


def upgrade_to_18(site: Site) -> None:
    first, second, third = site.hosts
    site.edit(version=18)
    assert "Add the line `package_source: postgresql`" in site.refusal("upgrade", "--check")
    site.edit(package_source="postgresql")
    for database in ("postgres", "app"):
        dsn = site.stack.dsn("--admin", "--with-password")
        with psycopg.connect(dsn, dbname=database) as session:
            session.execute(WITHOUT_COLUMN_OPTIONS)
    site.stack.run("upgrade", "--yes")
    with editing(site.stack) as document:
        document["cluster"]["load_balancer"]["pooler"]["package_source"] = "postgresql"
    site.stack.up()
    assert site.stack.plan() == {}
    site.stack.becomes_whole(300)
    assert site.value("SHOW server_version").startswith("18.")
    assert site.value("SELECT v::text FROM items ORDER BY v <-> '[7,1]' LIMIT 1") == "[7,1]"
    with psycopg.connect(site.stack.dsn("--with-password"), options="-c jit=on") as session:
        assert session.execute("SELECT pg_jit_available()").fetchone() == (True,)
    with psycopg.connect(site.stack.dsn("--pooled", "--with-password")) as session:
        assert session.execute("SELECT count(*) FROM items").fetchone() == (99,)
    site.stack.run("backup")
    assert (
        version(first, "pgbouncer") == version(second, "pgbouncer") != version(third, "pgbouncer")
    )
    assert len({version(host, "pgbackrest") for host in site.hosts}) == 1
    assert [SOURCE in sources(host) for host in site.hosts] == [True, False, True]
    for host in site.hosts:
        host.run("test", "-e", "/etc/postgresql/18", code=1)


def add_extensions_beside_a_newer_minor_version(site: Site) -> None:
    installed = version(site.hosts[0], "postgresql-18")
    site.original.add_empty("postgresql-18", "18.99")
    for package in ("postgresql-18-jit", "postgresql-pltcl-18"):
        site.original.add_empty(package, "18.99", "postgresql-18 (= 18.99)")
    site.original.publish("trixie-pgdg")
    site.edit(extensions=["pltcl"])
    assert "without an upgrade of postgresql-18, which runs" in site.refusal("plan")
    site.edit(extensions=["hypopg"])
    site.stack.up()
    for host in site.hosts:
        assert version(host, "postgresql-18-hypopg")
        assert version(host, "postgresql-18") == installed

    # On the machine too, whatever the plan has seen; and a source that it added goes again.
    host = site.lab.hosts["db1"]
    host.run("rm", f"/etc/apt/{SOURCE}")
    script = "/var/lib/pgstead/shop/postgres-1/usr/local/lib/pgstead/install-from-postgresql"
    done = host.run("env", f"http_proxy={PROXY}", "sh", script, "postgresql-pltcl-18", code=1)
    assert "upgrade or remove postgresql-18" in done.stderr
    assert sources(host) == set()
    host.run("test", "-e", "/usr/sbin/policy-rc.d", code=1)


def correct_sources_that_went_wrong(site: Site) -> None:
    """One host has lost its source, and one has that of its former release."""
    third = site.lab.hosts["db3"]
    third.run("sed", "-i", "s/trixie/bookworm/", f"/etc/apt/{SOURCE}")
    changes = site.stack.plan()
    assert {"machine.postgres-1", "machine.postgres-3"} <= changes.keys()
    assert "machine.postgres-2" not in changes
    site.stack.up()
    for name in ("db1", "db3"):
        site.lab.hosts[name].run("grep", "-x", "Suites: trixie-pgdg", f"/etc/apt/{SOURCE}")
    assert site.stack.plan() == {}


@contextmanager
def mirror_of(site: Site, folder: Path) -> Iterator[None]:
    """The stack moves to a mirror with a key of its own, and a password."""

    def name(url: str, password: str) -> None:
        with editing(site.stack) as document:
            with_login = url.replace("//", f"//shop:{password}@")
            document["platform"]["postgresql_mirror"] = {
                "url": with_login,
                "key": "${file:key.asc}",
            }

    header = parse_url(f"http://shop:{PASSWORD}@{GATEWAY}").basic_authorization
    with repository(folder) as mirror, mirror.served(GATEWAY, authorization=header) as url:
        mirror.add(debian.archives("sid", UNSTABLE, Path(site.lab.images["db1"])))
        mirror.publish("trixie-pgdg")
        (site.stack.folder / "key.asc").write_text(mirror.key)
        name(url, "a-wrong-password")
        message = site.refusal("plan")
        assert "platform.postgresql_mirror" in message
        assert "401" in message
        assert "a-wrong-password" not in message
        name(url, PASSWORD)
        done = site.stack.run("up", "--yes")
        assert PASSWORD not in done.stdout + done.stderr
        for host in site.hosts:
            assert {SOURCE, LOGIN} <= sources(host)
            assert PASSWORD not in host.run("journalctl", "--all", "--no-pager").stdout
            places = ("/etc/apt", "/var/log", "/var/lib/pgstead/shop")
            assert not host.ssh("grep", "-rlsF", PASSWORD[:-1], *places, code=None).stdout
        yield


def set_up_a_new_host_with_18(site: Site) -> None:
    """It gets everything from the mirror, and cannot reach the original."""
    host = site.lab.hosts["db1"]
    if site.stack.leader() == "postgres-1":
        site.stack.run("switchover", "--yes")
        site.stack.becomes_whole(300)
    host.reinstall()
    host.run("rm", OLDER)
    write(host, "apt.conf.d/90mirror", f'Acquire::http::Proxy::{GATEWAY} "DIRECT";\n')
    site.stack.up()
    site.stack.becomes_whole(300)
    assert version(host, "postgresql-18-pgvector")
    assert site.stack.plan() == {}
