"""Marked secrets, in every key of a stack file that takes one, come out nowhere.

The keys are found in the models. A new one in a section of `stacks` is planted by itself; one in a
new section fails the first test until that section is added.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.errors import PgsteadError, SpecError
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.operations.report.masks import masked_stack_file
from pgstead.platforms.guests.keys import derived
from pgstead.redaction import redact
from pgstead.spec import load
from pgstead.spec.source import walk
from support.materials import FakeMaterials
from support.planted_secrets import (
    ANY,
    Place,
    closed_port,
    leaks,
    new_mark,
    open_files,
    places,
    traced,
)
from support.stack import Stack

pytestmark = pytest.mark.slow

PLACES = list(places())

NOT_PLANTED = {
    "spec.libvirt.LibvirtPlatform.uri": "a password is left out",
    "spec.libvirt.LibvirtHost.uri": "a password is left out",
    "modules.parts.containers.ContainerRegistry.url": "a password is refused",
    "spec.machines.TimeSource.url": "it is the name of a host",
}
"""These are tried with malformed input only, and so are the keys of Terraform's modules."""

MALFORMED = (
    *("KEY: *MARK", "KEY: !MARK", "KEY: @MARK", "KEY: %MARK", "KEY: `MARK", "KEY: |MARK"),
    *('KEY: "MARK', 'KEY: "\\qMARK"', "KEY: 'a'MARK'", "KEY: a: MARK", "KEY: MARK\x01"),
    *("KEY: MARK\udcff", "KEY: [MARK]", "KEY: {MARK}", "KEY: {MARK: a}", 'KEY: "MARK\\n\\0"'),
    *("KEY: a${MARK}", "KEY: ${MARK", "KEY: MARK\nKEY: MARK", "KEY MARK", "MARK"),
    *("KEY:MARK", "{KEY:MARK}", "{KEY=MARK}", "{KEY: a,MARK}"),
)
"""What stands in the place of the mapping with the key."""

MALFORMED_URLS = (
    *(f"KEY: 'https://me:a{sign}MARK@server/x'" for sign in "@/#?%[ "),
    *(f"KEY: 'postgresql://me:a{sign}MARK@server/x'" for sign in "@/? "),
    *("KEY: https://me:MARK@server:port", "KEY: https://me:MARK", "KEY: me:MARK@server"),
    *("KEY: ftp://me:MARK@server", "KEY: qemu+ssh://me:MARK@server/system"),
)


def stacks(port: int) -> dict[str, dict[str, Any]]:
    """Stack files without their secrets. `MARK` stands for one in a text of another form.

    None keeps a key out that excludes another one. Every server in them is that port.
    """
    authority = make_authority("planted", "test")
    request = CertificateRequest("db", "given", "db", "test", ("127.0.0.1",), client=True)
    pair = issue(request, authority, now=datetime.now(UTC))
    server, ca, ssh = f"127.0.0.1:{port}", authority.certificate, derived("planted", "admin")
    signing = {"certificate": ca, "key": authority.key}
    store = {"key_prefix": "/logs/", "endpoints": [server], "ca_certificate": ca}
    client = {"username": "me", "certificate": pair.certificate, "key": pair.key}
    login = {"client_ssh_key": ssh.private, "server_ssh_fingerprint": ssh.public}
    git = {"ref": "main", "auth": login}
    forward = {"domain": "logs", "port": port, "hostname": "db", "ca_cert": ca}
    logs = {
        "fluentbit": {"enabled": True, "forward": forward},
        "fluentbit_dynamic_config": {"enabled": True, "source": "git", "git": git},
    }
    modules = {
        "etcd": {
            "source": "etcd-server",
            "name": "etcd",
            "ip": "127.0.0.1",
            "cluster": {
                "initial_token": "token",
                "initial_members": [{"name": "etcd", "ip": "127.0.0.1"}],
            },
            "tls": {"ca_cert": ca, "server_cert": pair.certificate, "server_key": pair.key},
            "authentication_bootstrap": {
                "bootstrap": True,
                "users": [{"name": "other", "prefixes": ["/other/"]}],
            },
            "etcd_download": {"sha256": "0" * 64},
            **logs,
            "fluentbit_dynamic_config": {"enabled": True, "etcd": {**store, "client": client}},
        },
        "member": {
            "source": "patroni-server",
            "name": "member",
            "postgres": {
                "ca_certificate": ca,
                "server_certificate": pair.certificate,
                "server_key": pair.key,
                "application": {"role": "app", "database": "app"},
                "roles": {"reader": {}},
            },
            "etcd": {"endpoints": [server], "ca_cert": ca, "username": "patroni"},
            "patroni": {
                "scope": "main",
                "client_certificate": pair.certificate,
                "client_key": pair.key,
            },
            **logs,
        },
        "balancer": {
            "source": "postgres-load-balancer",
            "name": "balancer",
            "haproxy": {
                "members": [{"name": "member", "ip": "127.0.0.1"}],
                "patroni_client": {"ca_certificate": ca, "ca_key": authority.key},
                "metrics": {},
            },
            "pooler": {},
        },
        "alone": {
            "source": "postgres-server",
            "name": "alone",
            "ca": signing,
            "key_length": None,
            "postgres_image": "postgres:15",
            "container_registry": {"url": f"https://{server}", "username": "me"},
        },
    }
    cluster = {"postgres": {"members": 1, "synchronous": False}, "etcd": {"members": 1}}
    sftp = {"host": "127.0.0.1", "port": port, "user": "me", "path": "/backups"}
    sftp |= {"private_key": ssh.private, "host_keys": ssh.public}
    url = f"postgresql://me:MARK@{server}/postgres"
    memory = {"platform": {"kind": "memory"}}
    return {
        "modules": {**memory, "certificate_authorities": {"own": signing}, "modules": modules},
        "bucket": {
            **memory,
            "cluster": cluster,
            "passwords": {"superuser": {}},
            "alerts": {"alertmanager": None},
            "backup": {"repository": {"s3": {"bucket": "backups"}}},
        },
        "hosts": {
            "platform": {
                "kind": "hosts",
                "hosts": {"db1": "127.0.0.1"},
                "http_proxy": f"http://me:MARK%21@{server}",
                "postgresql_mirror": {},
                "ssh_config": "ssh_config",
            },
            "cluster": cluster,
            "alerts": {"webhook": None},
            "backup": {"repository": {"sftp": sftp}},
        },
        "state": {**memory, "cluster": cluster, "state": {"url": url}},
        "follower": {
            **memory,
            "cluster": {**cluster, "postgres": {**cluster["postgres"], "follow": {"url": url}}},
        },
    }


def sections(tree: dict[str, Any], place: Place) -> Iterator[dict[str, Any]]:
    """The mappings of a stack file in which the place's key may stand."""
    values = dict(walk(tree))
    for path, section in values.items():
        fits = (
            isinstance(section, dict)
            and len(path) == len(place.path) - 1
            and all(wanted in (ANY, key) for wanted, key in zip(place.path, path, strict=False))
        )
        if fits and all(
            values.get((*path[: len(at) - 1], at[-1])) == tag for at, tag in place.tags.items()
        ):
            yield section


def plant(tree: dict[str, Any], port: int) -> dict[str, str]:
    """Put a secret into every key that takes one; gives the marks by their places."""
    marks = {}
    for place in (place for place in PLACES if str(place) not in NOT_PLANTED):
        usual = f"https://me:MARK%21@127.0.0.1:{port}/x" if place.is_url else "MARK"
        for section in sections(tree, place):
            text = section.setdefault(place.key, usual)
            if text is None:
                del section[place.key]
                continue
            is_key = "PRIVATE KEY" in text
            # In both formats these are private bytes; the public ones are in certificates, too.
            mark = text.splitlines()[-3][6:26] if is_key else new_mark()
            marks.setdefault(str(place), mark)
            section[place.key] = text.replace("MARK", marks[str(place)])
    return marks


def test_every_key_that_takes_a_secret_is_planted() -> None:
    planted = {name for tree in stacks(1).values() for name in plant(tree, 1)}
    own = {str(place) for place in PLACES if ".terraform." not in place.model}
    assert own - planted == NOT_PLANTED.keys()


@pytest.mark.parametrize(
    ("name", "commands"),
    [
        (
            "modules",
            {"plan": 0, "plan --format json": 0, "render -o out": 0, "up --yes": 0, "output": 0},
        ),
        ("bucket", {"validate": 0, "plan -o saved.plan": 0, "render -o out": 0}),
        ("hosts", {"validate": 0, "doctor": 1, "up --yes": 1}),
        ("state", {"plan": 1, "status --format json": 1}),
        ("follower", {"up --yes": 1}),
    ],
    ids=lambda value: value if isinstance(value, str) else "commands",
)
def test_no_command_shows_a_planted_secret(
    name: str, commands: dict[str, int], tmp_path: Path
) -> None:
    stack = Stack(tmp_path, "planted")
    with closed_port() as port:
        (tmp_path / "ssh_config").write_text(f"Port {port}\n")
        tree = stacks(port)[name]
        marks = plant(tree, port)
        stack.file.touch(0o600)
        stack.file.write_text(json.dumps({"name": stack.name, **tree}))
        texts = {
            command: traced(stack, *command.split(), stack.file.name, code=code)
            for command, code in {**commands, "report -o bug.report": 0}.items()
        }
    assert "\n===== debug log " in (tmp_path / "bug.report").read_text()
    assert "\n===== stack file " in (tmp_path / "bug.report").read_text()
    assert leaks(marks, texts | open_files(tmp_path)) == []


def written(place: Place, lines: str) -> str:
    """A stack file with nothing but the way to the place, and these lines in it."""
    text = "name: planted\n" + ("" if place.path[0] in ("cluster", "modules") else "cluster:\n")
    for depth, key in enumerate(place.path):
        indent = "  " * depth
        text += f"{indent}name: it\n" if place.path[:depth] == ("modules", ANY) else ""
        for at, tag in place.tags.items():
            is_here = at[:-1] == place.path[:depth]
            text += f"{indent}{at[-1]}: {tag}\n" if is_here else ""
        if depth < len(place.path) - 1:
            text += f"{indent}{'-' if key == 0 else 'it:' if key == ANY else f'{key}:'}\n"
    return text + "".join(f"{indent}{line}\n" for line in lines.split("\n"))


@pytest.mark.parametrize("place", dict.fromkeys(PLACES), ids=str)
def test_no_error_quotes_a_malformed_secret(place: Place, tmp_path: Path) -> None:
    # Of a key for plain text, only the password in a URL is secret.
    spellings = (*(MALFORMED if place.is_secret else ()), *(MALFORMED_URLS if place.is_url else ()))
    file, marks, errors = tmp_path / "stack.yaml", {}, {}
    for spelling in (*spellings, "KEYs: MARK"):
        marks[spelling] = new_mark()
        lines = spelling.replace("KEY", place.key).replace("MARK", marks[spelling])
        file.write_text(written(place, lines), errors="surrogateescape")
        try:
            build(load(file, environ={}), Context(Facts("memory", {}), FakeMaterials()))
        except PgsteadError as error:
            errors[spelling] = redact(f"{error.message}\n{error.hint}")
        with suppress(SpecError):  # it is not YAML
            errors[f"the report of {spelling}"] = masked_stack_file(
                file, is_valid=spelling not in errors
            )
    assert f"{place.key}s: unknown key" in errors["KEYs: MARK"], "the file leads to the place"
    assert leaks(marks, errors) == []


@pytest.mark.parametrize(
    "command",
    [
        "plan postgresql://me:MARK@server/shop",
        "plan stack.yaml https://me:a/MARK@server",
        "plan --format=https://me:MARK@server",
        "restore stack.yaml --yes --latest --from s3://me:MARK@bucket/x",
        "restore stack.yaml --yes --latest --from sftp://me:a/MARK@server/x",
    ],
)
def test_no_error_quotes_the_password_in_an_argument(command: str, tmp_path: Path) -> None:
    stack, mark = Stack(tmp_path, "planted"), new_mark()
    stack.write({}, platform={"kind": "memory"}, backup={"repository": {"folder": "backups"}})
    said = traced(stack, *command.replace("MARK", mark).split(), code=2)
    assert leaks({command: mark}, {"the output": said} | open_files(tmp_path)) == []
