"""An error about a stack file names the file, the line and the key, whichever layer finds it."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path

import pytest

from pgstead.certificates import make_authority
from pgstead.errors import PgsteadError, PlatformError
from pgstead.operations.planning.validate import validate
from pgstead.spec import loads

HERE = "# here"
"""Ends the line that the error must name."""

MEMORY = "name: bad\nplatform: {kind: memory}\n"
MODULES = MEMORY + "certificate_authorities: {ca: {}}\nmodules:\n"
ETCD = """\
  {0}:
    source: etcd-server
    name: {0}
    ca: ca
    ip: {1}
    cluster: {{initial_token: {2}, initial_members: [{{name: {0}, ip: {1}}}]}}
"""
ALONE = "  {0}:\n    source: postgres-server\n    ca: ca\n"
POSTGRES = MEMORY + "cluster:\n  postgres:\n    members: 3\n"
OWN = MEMORY + "cluster: {}\ncertificate_authorities:\n  bad: # here\n"
BOOTSTRAP = "    authentication_bootstrap: {bootstrap: true, root_password: hunter2hunter2}"

FILES = [
    (
        MODULES
        + ALONE.format("a")
        + "    organization: ${modules.b.name}\n    name: ${modules.b.name} # here\n"
        + ALONE.format("b")
        + "    name: ${modules.a.name}\n",
        "modules.a.name: outputs refer to each other in a circle: modules.b.name -> modules.a.name",
    ),
    (
        MODULES + ALONE.format("a") + "    name: a\n    ip: ${modules.a.ip} # here\n",
        "modules.a.ip: outputs refer to each other in a circle",
    ),
    (
        MODULES
        + ETCD.format("a", "10.0.0.1", "x").replace("0.1\n", "0.1 # here\n")
        + ETCD.format("b", "10.0.0.1", "y"),
        "modules.a.ip: machines 'a' and 'b' both have the address 10.0.0.1",
    ),
    (
        MODULES
        + f"{ETCD.format('a', '10.0.0.1', 'x')}{BOOTSTRAP}\n"
        + f"{ETCD.format('b', '10.0.0.2', 'x')}{BOOTSTRAP} # here\n",
        "modules.b.authentication_bootstrap: modules.a and modules.b both set up authentication",
    ),
    (
        MODULES
        + ETCD.format("a", "10.0.0.1", "x")
        + ETCD.format("b", "10.0.0.2", "y")
        + "  c:\n    source: patroni-server\n    name: c\n    ca: ca\n    patroni: {scope: c}\n"
        "    ip: 10.0.0.3\n"
        "    postgres: {superuser_password: hunter2a, replicator_password: hunter2b}\n"
        "    etcd:\n      endpoints: ['10.0.0.1:2379', '10.0.0.2:2379'] # here\n",
        "modules.c.etcd.endpoints: belong to several clusters: x, y",
    ),
    (
        MODULES + ALONE.format("a") + "    name: a\n    version: ${env:WORDS} # here\n",
        "modules.a.version: must be a version number",
    ),
    (
        MODULES + "  a:\n    source: postgres-server\n    name: a\n"
        "    ca: {certificate: nothing, key: hunter2} # here\n",
        "modules.a.ca: the certificate of certificate authority",
    ),
    (
        OWN + "    certificate: ${env:AUTHORITY}\n    key: ${env:EXPIRED_KEY}\n",
        "certificate_authorities.bad: the key of certificate authority 'bad' does not belong",
    ),
    (
        OWN + "    certificate: ${env:AUTHORITY}\n",
        "certificate_authorities.bad: certificate authority 'bad' has no key to sign",
    ),
    (
        OWN + "    certificate: ${env:EXPIRED}\n    key: ${env:EXPIRED_KEY}\n",
        "certificate_authorities.bad: certificate authority 'bad' expired on 2020-01-01",
    ),
    (
        POSTGRES + '    parameters:\n      work_mem: 4MB\n      app.note: "a\\nb" # here\n',
        "cluster.postgres.parameters.app.note: must be one line",
    ),
    (
        POSTGRES + "    parameters:\n      jit: off\n      work_mem: ${env:WORDS} # here\n",
        "cluster.postgres.parameters.work_mem: expected a whole number",
    ),
    (
        POSTGRES + "    parameters:\n      app.note: ~ # here\n",
        "cluster.postgres.parameters.app.note: expected text or",
    ),
    (
        POSTGRES + "    version: ${env:WORDS} # here\n",
        'cluster.postgres.version: must be a version number, e.g. 15, given "two ${words}"',
    ),
    (
        POSTGRES + "    names:\n      - db.example.org\n      - ${env:LINES} # here\n",
        "cluster.postgres.names[1]: must be one line",
    ),
    (
        POSTGRES + "    names: ['${env:NAME}'] # here\n",
        "cluster.postgres.names: a name of certificate",
    ),
    (
        POSTGRES + "    machine:\n      pool: ${env:LINES} # here\n",
        "cluster.postgres.machine.pool: must be one line",
    ),
    (
        POSTGRES + "    roles:\n      reader:\n        password: ${passwords.nobody} # here\n",
        "cluster.postgres.roles.reader.password: ${passwords.nobody}: there is no password",
    ),
    (
        POSTGRES + "  load_balancer:\n    members: 2\n    allow_from: ['${env:WORDS}'] # here\n",
        "cluster.load_balancer.allow_from[0]: must be a network",
    ),
    (
        POSTGRES + "  timings:\n    ttl: 40\n    idle: ${env:WORDS} # here\n",
        "cluster.timings.idle: 'two ${words}' is not a duration",
    ),
    (
        POSTGRES + "  timings:\n    target: ${env:WORDS} # here\n",
        "cluster.timings.target: cannot be a reference",
    ),
    (
        MEMORY + "cluster: {}\nstate:\n  url: postgresql://me:hunter2@db:port/state # here\n",
        "state.url: the state's PostgreSQL URL is malformed",
    ),
    (
        "name: bad\ncluster: {}\nplatform:\n  kind: local\n  user: no-such-user # here\n",
        "platform.user: ",
    ),
]


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    expired = make_authority("old", "old", validity_hours=1, now=datetime(2020, 1, 1, tzinfo=UTC))
    values = {
        "HOME": str(tmp_path),
        "WORDS": "two ${words}",
        "NAME": "büro.example.org",
        "LINES": "two\nlines",
        "AUTHORITY": make_authority("own", "own").certificate,
        "EXPIRED": expired.certificate,
        "EXPIRED_KEY": expired.key or "",
    }
    for name, value in values.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize(("text", "words"), FILES, ids=[words[:50] for _, words in FILES])
def test_a_bad_file_is_refused_at_its_line(tmp_path: Path, text: str, words: str) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(text)
    line = text[: text.index(HERE)].count("\n") + 1
    with pytest.raises(PgsteadError) as caught:
        validate(file)
    assert caught.value.message.startswith(f"{file}:{line}: {words}")
    assert all(re.match(rf"{file}:\d+: ", one) for one in caught.value.message.splitlines())
    assert "hunter2" not in f"{caught.value.message} {caught.value.hint}"


CLOUD = """\
name: cloud
platform:
  kind: openstack
  image: small
  flavor: ${env:FLAVOR}
cluster:
  postgres:
    machine: {flavor: large}
"""


@pytest.mark.parametrize(
    ("keys", "value", "told"),
    [
        (("flavor",), "large", "pgstead.yaml:8: cluster.postgres.machine.flavor: no"),
        (("flavor",), "small", "pgstead.yaml:5: platform.flavor: no"),
        (("flavor",), "written nowhere", "no"),
        ((), "large", "pgstead.yaml:8: cluster.postgres.machine.flavor: no"),
        (("platform.network",), None, "pgstead.yaml:2: platform.network: no"),
        ((), None, "no"),
    ],
)
def test_a_platforms_error_is_found_by_key_and_value(
    keys: tuple[str, ...], value: str | None, told: str
) -> None:
    stack = loads(CLOUD, folder=Path("/"), environ={"FLAVOR": "small"})
    with pytest.raises(PlatformError) as caught, stack.located():
        raise PlatformError("no").about(*keys, value=value)
    assert caught.value.message == str(caught.value) == told
