"""The real fluent-bit under systemd, set up and changed as on a virtual machine.

No distribution has fluent-bit, so the one on the PATH is copied to a host. A second one there is
the log server, and a service named etcd logs the lines.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

import pytest

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.engine.resource import Attribute
from pgstead.machine import Machine, Software
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.modules.logs.fluentbit import BUFFER, DEFAULTS, EtcdFluentBit, fluentbit_software
from pgstead.modules.logs.fluentbit_dynamic import CURRENT, PROGRAM, DynamicConfiguration
from pgstead.platforms.cloud_init.places import conventional, conventional_text
from pgstead.platforms.guests.attributes import inside, machine_resource
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.guests.steps import SoftwareUpdate
from pgstead.reach.guest import GuestReach
from pgstead.spec import from_tree
from pgstead.waiting import wait
from support.cell import Cell, CellTransport
from support.hosts.fixtures import hosts
from support.hosts.lab import PROXY, Host
from support.hosts.systems import Options
from support.materials import FakeMaterials

FLUENT_BIT = shutil.which("fluent-bit")

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.timeout(900),
    pytest.mark.skipif(FLUENT_BIT is None, reason="not installed: fluent-bit"),
]

AUTHORITY = make_authority("logs", "test")
CONTEXT = Context(Facts("memory"), FakeMaterials())
UPDATER = "fluent-bit-configuration"
FORWARD = {
    "domain": "127.0.0.2",
    "port": 24224,
    "shared_key": "made-up",
    "ca_cert": AUTHORITY.certificate,
}
"""The server's certificate is for this address and for logs.test. It listens on all addresses."""

SERVER = """\
[SERVICE]
    Flush 1
    Grace 1
[INPUT]
    Name forward
    Port 24224
    Shared_Key made-up
    Self_Hostname logs.test
    tls on
    tls.verify off
    tls.crt_file /srv/server.crt
    tls.key_file /srv/server.key
[OUTPUT]
    Name file
    Match *
    File /srv/received
    Format plain
"""


@dataclass
class Shipper:
    """The host, and what was last installed on it."""

    host: Host
    installed: dict[str, Attribute] = field(default_factory=dict)

    def configure(self, dynamic: object = None, **variables: Any) -> None:
        """Give fluent-bit those variables, which may be those of `forward`."""
        own = {key: variables.pop(key) for key in ("metrics", "field_names") if key in variables}
        given = EtcdFluentBit.model_validate(
            {"enabled": True, "forward": FORWARD | variables, **own}
        )
        source = DynamicConfiguration.model_validate(dynamic or {})
        self.apply(fluentbit_software(given, source, CONTEXT, "db1", service="etcd", install=False))

    def apply(self, software: Software) -> None:
        """Take the steps of `up` for what differs."""
        machine = conventional(replace(_machine(), software=software))
        wanted = inside(machine, str, sees_inside=True)
        changed = {
            key: one.on_change
            for key, one in (self.installed | wanted).items()
            if wanted.get(key) != self.installed.get(key)
        }
        reach = GuestReach(CellTransport(cast("Cell", self.host)), conventional_text)
        guest = RunningMachine(machine, "a host", reach)
        update = SoftwareUpdate(machine_resource(machine, wanted, {}), lambda: guest)
        for step in update.steps(changed):
            step.run()
        self.installed = wanted

    def log(self, word: str, count: int = 50, width: int = 1) -> set[str]:
        lines = [f"{word} {number:0{width}}" for number in range(count)]
        self.host.run("sh", "-c", "cat >>/srv/lines", given="\n".join((*lines, "")))
        return set(lines)

    def log_unsent(self, word: str) -> set[str]:
        """Log lines, and wait until fluent-bit has them in its buffer."""
        lines = self.log(word)
        self.until(lambda: self.is_buffered(f"{word} 49"), "the lines to be buffered")
        return lines

    def is_buffered(self, text: str) -> bool:
        return self.host.run("grep", "-rqF", text, BUFFER, code=None).returncode == 0

    def received(self, key: str = "message") -> set[str]:
        whole = self.host.run("cat", "/srv/received").stdout.split("\n")[:-1]
        return {json.loads(line).get(key, "") for line in whole}

    def expect(self, lines: set[str], key: str = "message") -> None:
        self.until(lambda: lines <= self.received(key), f"{min(lines)} and the rest to arrive")

    def journal(self, service: str) -> str:
        """What it has logged since it was last started."""
        run = f"_SYSTEMD_INVOCATION_ID={self.show(service, 'InvocationID')}"
        return self.host.run("journalctl", "--output=cat", run).stdout

    def expect_in_journal(self, service: str, text: str) -> None:
        self.until(lambda: text in self.journal(service), f"{service} to log '{text}'")

    def show(self, service: str, name: str) -> str:
        return self.host.run("systemctl", "show", "--value", "-p", name, service).stdout.strip()

    def until(self, condition: Callable[[], bool], what: str) -> None:
        def logs() -> str:
            return self.host.run("journalctl", "-n40", "-u", "fluent*", "-u", "server").stdout

        wait(condition, deadline=120, what=what, error=logs, interval=(0.5, 1))

    def commit(self, **files: str) -> None:
        """Change the dynamic configuration; the updater's restart saves waiting for it."""
        for name, text in files.items():
            self.host.run("tee", f"/srv/git/{name}.conf", given=text)
        git = ("git", "-C", "/srv/git", "-c", "user.name=me", "-c", "user.email=me@local")
        self.host.run(*git, "add", "--all")
        self.host.run(*git, "commit", "--message=more")
        self.host.run("systemctl", "restart", UPDATER, code=None)


def _machine() -> Machine:
    member = {"name": "etcd-1", "ip": "10.1.0.1"}
    etcd = {"source": "etcd-server", **member, "ca": "ca", "cluster": {"initial_members": [member]}}
    tree = {
        "name": "logs",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"ca": {}},
        "modules": {"etcd-1": etcd},
    }
    (machine,) = build(from_tree(tree, folder=Path("/nowhere"), environ={}), CONTEXT).machines
    return machine


def _copy_fluent_bit(host: Host) -> None:
    """The program, and those of its libraries that the host lacks."""
    assert FLUENT_BIT
    root = Path(f"/proc/{host.first}/root")
    host.run("mkdir", "-p", str(Path(PROGRAM).parent))
    shutil.copy(FLUENT_BIT, f"{root}{PROGRAM}")
    here = subprocess.run(["ldd", FLUENT_BIT], capture_output=True, text=True, check=True).stdout
    places = dict(re.findall(r"(\S+) => (/\S+)", here))
    while lacking := re.findall(r"(\S+) => not found", host.run("ldd", PROGRAM).stdout):
        shutil.copy(places[lacking[0]], root / "usr/lib" / lacking[0])


@pytest.fixture(scope="module")
def shipper() -> Iterator[Shipper]:
    request = CertificateRequest("logs", "logs", "logs", "test", ("127.0.0.2",), ("logs.test",))
    pair = issue(request, AUTHORITY, now=datetime.now(UTC))
    files = {"server.crt": pair.certificate, "server.key": pair.key, "server.conf": SERVER}
    with hosts({"db1": "bookworm"}, Options(proxy=PROXY)) as lab:
        host = lab.hosts["db1"]
        _copy_fluent_bit(host)
        for name, text in {**files, "lines": "", "received": ""}.items():
            host.run("tee", f"/srv/{name}", given=text)
        host.run("systemd-run", "--unit=server", PROGRAM, "--config=/srv/server.conf")
        unlimited = "--property=LogRateLimitBurst=1000000"
        host.run("systemd-run", "--unit=etcd", unlimited, "tail", "-n+1", "-f", "/srv/lines")
        yield Shipper(host)


def test_lines_outlive_restarts_and_reach_a_corrected_server(shipper: Shipper) -> None:
    shipper.configure(port=9)
    lines = shipper.log_unsent("before a restart")
    shipper.host.run("systemctl", "restart", "fluent-bit")
    lines |= shipper.log_unsent("before a kill")
    shipper.host.run("systemctl", "kill", "--signal=KILL", "fluent-bit")
    lines |= shipper.log_unsent("before the correction")
    assert not lines & shipper.received()
    shipper.configure()
    shipper.expect(lines)
    score = shipper.host.run("cat", f"/proc/{shipper.show('fluent-bit', 'MainPID')}/oom_score_adj")
    assert score.stdout == "1000\n"


def test_a_server_that_hangs_does_not_hold_up_a_change(shipper: Shipper) -> None:
    shipper.configure()
    shipper.expect(shipper.log("connected"))
    shipper.host.run("systemctl", "kill", "--signal=STOP", "server")
    try:
        lines = shipper.log_unsent("to a frozen server")
        sockets = ("ss", "-Htn", "state", "established", "sport = 24224")
        shipper.until(
            lambda: bool(re.search(r"(?m)^[1-9]", shipper.host.run(*sockets).stdout)),
            "fluent-bit to send",
        )
        shipper.configure(hostname="another")
    finally:
        shipper.host.run("systemctl", "kill", "--signal=CONT", "server")
    shipper.expect(lines)


def test_a_certificate_for_another_address_gets_no_lines(shipper: Shipper) -> None:
    shipper.configure(domain="127.0.0.3")
    lines = shipper.log("to another address")
    shipper.expect_in_journal("fluent-bit", "certificate verify failed")
    shipper.configure(domain="127.0.0.3", server_name="other.test")
    shipper.expect_in_journal("fluent-bit", "certificate verify failed")
    assert not lines & shipper.received()
    shipper.configure(domain="127.0.0.3", server_name="logs.test")
    shipper.expect(lines)


def test_the_port_of_the_metrics_offers_no_reload(shipper: Shipper) -> None:
    shipper.configure(metrics={"enabled": True})
    shipper.expect(shipper.log("with metrics"))
    ask = (
        "from urllib.request import urlopen;"
        "print(urlopen('http://127.0.0.2:2020/api/v2/reload', b'{}').read().decode())"
    )
    assert json.loads(shipper.host.run("python3", "-c", ask).stdout)["reload"] == "not enabled"


def test_fields_can_have_the_names_of_the_journal(shipper: Shipper) -> None:
    shipper.configure(field_names="journal")
    shipper.expect(shipper.log("in capitals"), key="MESSAGE")
    assert "db1" in shipper.received("_HOSTNAME")


def test_a_faulty_dynamic_configuration_never_replaces_a_good_one(shipper: Shipper) -> None:
    host = shipper.host
    host.run("apt-get", "update")
    host.run("apt-get", "install", "--yes", "--no-install-recommends", "git")
    host.run("git", "init", "--initial-branch=main", "/srv/git")
    host.run("chown", "admin", "/srv/git", "/srv/git/.git")
    host.run("git", "config", "--system", "safe.directory", "/srv/git")
    auth = {
        "client_ssh_key": (host.lab.ssh / "id_ed25519").read_text(),
        "server_ssh_fingerprint": host.run("ssh-keyscan", "127.0.0.2").stdout,
    }
    git = {"repo": "admin@127.0.0.2:/srv/git", "ref": "main", "auth": auth}
    index = (
        f"[SERVICE]\n  Grace 1\n@INCLUDE {DEFAULTS}/inputs.conf\n"
        f"@INCLUDE {DEFAULTS}/output-all.conf\n@INCLUDE filter.conf\n@INCLUDE {CURRENT}/more.conf\n"
    )
    marking = "[FILTER]\n  Name modify\n  Match *\n  Add version {}\n"

    shipper.commit(index=index, filter=marking.format("one"), more="[OUTPUT]\n  Name misspelt\n")
    shipper.configure({"enabled": True, "source": "git", "git": git})
    shipper.expect_in_journal(UPDATER, "kept the configuration: fluent-bit rejects the new one")
    assert "misspelt" in shipper.journal(UPDATER)
    shipper.expect(shipper.log("with the defaults"))

    shipper.commit(more="[OUTPUT]\n  Name null\n  Match *\n")
    shipper.expect_in_journal(UPDATER, "took a newer configuration")
    shipper.expect(shipper.log("with the first version"))
    assert "one" in shipper.received("version")
    good = host.run("readlink", CURRENT).stdout

    shipper.commit(index=f"{index}@INCLUDE missing.conf\n")
    shipper.expect_in_journal(UPDATER, "kept the configuration: fluent-bit rejects the new one")

    # Only a start shows that the file is missing. The updater is killed during the switch.
    crashing = "[OUTPUT]\n  Name forward\n  Match *\n  tls on\n  tls.ca_file /missing\n"
    shipper.commit(index=index, filter=marking.format("two"), more=crashing)
    switched = f'until [ "$(readlink {CURRENT})" != {good.strip()} ]; do sleep 0.05; done'
    host.run("sh", "-c", f"{switched}; systemctl kill --signal=KILL {UPDATER}")
    lines = shipper.log("during the switch")
    shipper.expect_in_journal(UPDATER, "kept the configuration: fluent-bit did not keep running")
    assert host.run("readlink", CURRENT).stdout == good
    shipper.expect(lines)
    assert "two" not in shipper.received("version")


def test_a_long_outage_fills_neither_the_disk_nor_the_memory(shipper: Shipper) -> None:
    shipper.configure(port=9)
    for batch in range(12):  # 360 MB
        shipper.log(f"batch {batch}", count=1000, width=30000)
        shipper.log_unsent(f"after batch {batch}")
        shipper.host.run("journalctl", "--rotate", "--vacuum-time=1s")
        if batch == 6:
            shipper.host.run("systemctl", "restart", "fluent-bit")
    assert 200e6 < int(shipper.host.run("du", "-sb", BUFFER).stdout.split()[0]) < 260e6
    assert shipper.is_buffered("batch 11 0")
    assert not shipper.is_buffered("batch 0 0")
    status = shipper.host.run("cat", f"/proc/{shipper.show('fluent-bit', 'MainPID')}/status").stdout
    assert int(re.findall(r"VmHWM:\s+(\d+) kB", status)[0]) < 512 << 10
    shipper.host.run("systemctl", "stop", "fluent-bit")
    shipper.host.run("rm", "-r", BUFFER)
