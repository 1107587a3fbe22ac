"""What the watcher is told of a stack: enough to look at it, and no more."""

import re
from pathlib import Path

import pytest

from pgstead.alerts import service
from pgstead.errors import SpecError, StateError
from pgstead.machine import Machine
from pgstead.membership import AlertSender, EtcdMember, PatroniMember
from pgstead.modules.agent.alerts import recipient_of
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.sentinel.service import StackLocation
from pgstead.spec import Stack, from_tree, loads
from support.materials import FakeMaterials

LOCATION = StackLocation("/var/lib/pgstead", "shop", "1234")
FILE = Path("/stacks/pgstead.yaml")
CLUSTER = "cluster: {postgres: {members: 2, synchronous: {strict: true}, parameters: {%s}}}"


def shop(content: str = CLUSTER % "", alerts: str = "{command: cat}") -> Stack:
    text = f"name: shop\nalerts: {alerts}\nbackup: {{keep: 30d}}\n{content}\n"
    return loads(text, folder=FILE.parent, environ={"URL": "https://me:w0rd-x@b"})


def machine(stack: Stack) -> Machine:
    facts = Facts("local", {"postgresql": "15.18", "patroni": "4.1.5", "etcd": "3.4.23"})
    machines = build(stack, Context(facts, FakeMaterials())).machines
    return service.machine(stack, service.watched(stack, FILE, machines), LOCATION, "python3")


def test_its_file_says_everything_to_look_at_the_stack(tmp_path: Path) -> None:
    made = machine(shop())
    assert made.membership == AlertSender()
    (file,) = made.software.files
    assert (file.mode, file.secret) == (0o600, True)
    config = tmp_path / "alerts.json"
    config.write_text(file.content)
    found = service.read(config)
    assert (found.recipient.command, found.location) == ("cat", LOCATION)
    about = found.watched
    assert (about.name, about.file) == ("shop", FILE)
    assert about.backup
    assert about.backup.keep == "30d"
    members = {one.name: one.membership for one in about.machines}
    assert isinstance(members["etcd-1"], EtcdMember)
    leader = members["postgres-1"]
    assert isinstance(leader, PatroniMember)
    assert leader.operator.key.startswith("<key ")
    assert leader.settings["synchronous_mode"]
    (data,) = about.machines[-2].software.directories
    assert data.data


def test_it_knows_only_the_password_of_the_superuser_and_ignores_changed_settings() -> None:
    (file,) = machine(shop()).software.files
    assert len(set(re.findall(r"<password [^>]*>", file.content))) == 1
    assert machine(shop(CLUSTER % "work_mem: 8MB")).software.files == (file,)


@pytest.mark.parametrize(
    ("given", "urls"),
    [
        ("'http://a:9093'", ("http://a:9093",)),
        ("'${env:URL}'", ("https://me:w0rd-x@b",)),
        ("['http://a:9093', '${env:URL}']", ("http://a:9093", "https://me:w0rd-x@b")),
    ],
)
def test_alertmanager_is_one_server_or_several(given: str, urls: tuple[str, ...]) -> None:
    stack = shop(alerts=f"{{alertmanager: {given}}}")
    assert recipient_of(stack).alertmanagers == urls
    assert "w0rd-x" not in f"{stack.alerts!r} {recipient_of(stack)!r} {recipient_of(stack)}"


def test_a_file_that_cannot_be_read_says_what_to_do(tmp_path: Path) -> None:
    config = tmp_path / "alerts.json"
    config.write_text("{}")
    with pytest.raises(StateError) as caught:
        service.read(config)
    assert caught.value.hint == "run `pgstead up`"


def test_its_name_is_taken() -> None:
    stack = shop()
    other = Machine("alerts", "alerts", "10.0.0.9", machine(stack).software, AlertSender())
    about = service.Watched("shop", FILE, None, (other,))
    with pytest.raises(SpecError, match="cannot be called alerts"):
        service.machine(stack, about, LOCATION, "python3")


@pytest.mark.parametrize(
    ("alerts", "words"),
    [
        ("{}", "alerts: must have one of command, webhook and alertmanager, or a heartbeat"),
        ("{alertmanager: []}", "alerts: must have one of command, webhook and alertmanager"),
        ("{command: a, alertmanager: 'https://b'}", "and alertmanager, not several"),
        ("{alertmanager: ['http://a', 'secret:9093']}", "must be an address such as http://"),
        ("{alertmanager: 'http://me:12/secret@a'}", "must end with its port or its path; in a"),
        ("{alertmanager: 'http://a?token=secret'}", "must end with its port or its path"),
        ("{webhook: 'https://me:secret/x@hooks/'}", "write @ as %40, / as %2F"),
        ("{command: a, webhook: 'https://b'}", "and alertmanager, not several"),
        ("{command: ' '}", "alerts.command: must not be empty"),
        ("{webhook: hooks.example.org/secret}", "alerts.webhook: must be an address such as"),
        ("{webhook: 'ftp://hooks/secret'}", "alerts.webhook: must be an address such as"),
        ("{webhook: 'https://hooks:port/secret'}", "alerts.webhook: must be an address such as"),
    ],
)
def test_what_is_refused_and_never_shown(alerts: str, words: str) -> None:
    with pytest.raises(SpecError) as caught:
        shop(alerts=alerts)
    assert words in caught.value.message
    assert "secret" not in caught.value.message


@pytest.mark.parametrize(("path", "is_warned"), [("ping", True), ("ping/{cluster}", False)])
def test_servers_that_share_a_heartbeat_are_warned_of(path: str, *, is_warned: bool) -> None:
    server = {"source": "postgres-server", "ca": "ca"}
    tree = {
        "name": "shop",
        "platform": {"kind": "memory"},
        "certificate_authorities": {"ca": {}},
        "alerts": {"heartbeat": f"https://dog.example.org/{path}"},
        "modules": {name: {**server, "name": name} for name in ("books", "orders")},
    }
    stack = from_tree(tree, folder=FILE.parent, environ={})
    warnings = build(stack, Context(Facts("hosts"), FakeMaterials())).warnings
    assert sum("books and orders call the same URL" in each for each in warnings) == is_warned
