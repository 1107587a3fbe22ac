"""Every program that is sent to a machine is checked, and the loader puts it together."""

from __future__ import annotations

import ast
import getpass
import re
import shlex
import shutil
import subprocess
import sys
from importlib import resources
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead import agent, render
from pgstead.machine import Machine, replace_tokens
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from pgstead.platforms.cloud_init.script import first_boot_script
from pgstead.reach.guest import SAY_LATE
from support.agent_package import undefined_names
from support.every_feature import stacks
from support.materials import FakeMaterials

AGENT = Path(str(resources.files(agent)))

ACCEPTED = {
    "backups/pgbackrest.sh.j2": {
        2015: "`A && B || C` means C unless both succeed",
        2030: "that subshell has a `conf` of its own",
        2031: "the other half of 2030",
        3013: "dash has -nt",
    },
    "guests/first-boot.sh.j2": {
        2012: "the folders are named by versions",
        2015: "`A && B || C` means C unless both succeed",
        2043: "a disk may have only one name",
        2086: "`${made:-*}` is meant as a pattern",
    },
    "load_balancer/keepalived.sh.j2": {2046: "the line of ip(8) is meant to be split"},
    "pooler/pgbouncer.sh.j2": {3045: "dash has ulimit -n and -H"},
    "postgres/lost-password.sh.j2": {
        1010: "`done` is the server's answer",
        2317: "a trap calls it",
    },
}
"""Findings in templates, with reasons. Even a comment that silences one would change machines."""

KEY = SimpleNamespace(private="private", public="ssh-ed25519 AAAA")
BY_HAND: dict[str, dict[str, object]] = {
    "guests/let-in.sh.j2": {"host": KEY, "admin": KEY, "user": "admin", "former": "-e AAAA"},
    "guests/shut-out.sh.j2": {"user": "admin", "former": "-e AAAA"},
    "guests/lxc-init.sh.j2": {"at": "/mnt"},
    "logs/rotate.sh.j2": {"machines": "/machines", "older": "2 1", "max_bytes": 100},
    "packages/install-from-postgresql-once.sh.j2": {"done": "/done"},
    "packages/install-from-postgresql-short.sh.j2": {"done": "/done"},
    "patroni/check-version.sh.j2": {"least": "4.1", "reason": "$found is old", "hint": "upgrade"},
    "postgres/lost-password.sh.j2": {
        "name": "postgres",
        "role": '"postgres"',
        "sql": "select 1;",
        "seconds": 30,
        "absent": 5,
        "pgoptions": "-c role=none",
        "pinned_since": {14: "idle_session_timeout"},
    },
}
"""Values for the templates that no stack below renders."""


def names(pattern: str) -> list[str]:
    return sorted(str(one.relative_to(AGENT)) for one in AGENT.glob(f"*/{pattern}"))


@pytest.fixture
def rendered(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Each distinct text that comes of a shell template, with the template's name."""
    environment, found = render._environment(), {}
    original = environment.template_class.render

    def record(template: Any, *values: Any) -> str:
        text: str = original(template, *values)
        if template.name.endswith(".sh.j2"):
            plain = replace_tokens(text, lambda _, name: name)
            found[plain] = template.name.removeprefix("pgstead.agent:")
        return text

    monkeypatch.setattr(environment.template_class, "render", record)
    versions = {"postgresql": "15.18", "etcd": "3.4.23", "haproxy": "2.6.12", "patroni": "4.1.5"}
    boots: dict[object, Machine] = {}
    for stack in stacks():
        kind = stack.platform.kind
        backups = Backups(stack.backup, "/backups") if stack.backup and kind != "local" else None
        facts = Facts(kind, versions if kind == "local" else {})
        machines = build(stack, Context(facts, FakeMaterials(), backups=backups)).machines
        if kind != "local":  # one machine of each kind, with and without a data disk
            boots |= {(type(one.membership), bool(one.guest.data_disk)): one for one in machines}
    for machine in boots.values():
        first_boot_script(machine, ("data",))
    for name, values in BY_HAND.items():
        render.render("pgstead.agent", name, word=shlex.quote, **values)
    return found


def alike(text: str) -> str:
    """The text without its numbers: scripts that differ only in those are checked once."""
    return re.sub(r"\d+", "0", text)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("shellcheck"), reason="shellcheck is not installed")
def test_shellcheck_accepts_every_script(rendered: dict[str, str], tmp_path: Path) -> None:
    included = {
        other
        for name in set(rendered.values())
        for other in re.findall(r'{% include "pgstead.agent:(.+?)"', (AGENT / name).read_text())
    }
    assert {*rendered.values(), *included} == set(names("*.sh.j2")), "render it in this file"

    files = {str(AGENT / name): name for name in names("*.sh")}
    for number, text in enumerate({alike(text): text for text in rendered}.values()):
        file = tmp_path / f"{number}-{Path(rendered[text]).stem}"
        file.write_text(text)
        files[str(file)] = rendered[text]
    options = ["--norc", "--shell=sh", "--format=gcc", "--external-sources", "-P", "SCRIPTDIR"]
    done = subprocess.run(
        ["shellcheck", *options, *files], capture_output=True, text=True, check=False
    )
    assert done.returncode <= 1, done.stderr
    findings = {
        (files[line.partition(":")[0]], int(line[-5:-1])): line for line in done.stdout.splitlines()
    }
    accepted = {(name, code) for name, codes in ACCEPTED.items() for code in codes}
    assert not [line for key, line in findings.items() if key not in accepted]


def test_no_shell_script_is_elsewhere() -> None:
    others = [one for one in AGENT.parent.rglob("*") if AGENT not in one.parents]
    assert not [one for one in others if ".sh" in one.suffixes]
    assert not [one for one in others if one.suffix == ".j2" and one.read_text().startswith("#!")]


@pytest.mark.parametrize("name", names("[!_]*.py"))
def test_python_programs_need_only_the_standard_library_of_3_9(name: str) -> None:
    """Files of the agent are imported in one way, which `agent.joined` can follow."""
    tree = ast.parse((AGENT / name).read_text(), feature_version=(3, 9))
    at_top = (node for node in tree.body if isinstance(node, ast.ImportFrom))
    own = [node for node in at_top if re.fullmatch(r"pgstead\.agent\.\w+\.\w+", node.module or "")]
    nodes = [node for node in ast.walk(tree) if node not in own]
    modules = {one.name for node in nodes if isinstance(node, ast.Import) for one in node.names}
    modules |= {node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)}
    assert {one.partition(".")[0] for one in modules} <= sys.stdlib_module_names


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name in names("[!_]*.py") if '"__main__"' in (AGENT / name).read_text()]
)
def test_a_joined_program_has_every_name_that_it_uses(name: str) -> None:
    tasks = [one for one in names("[!_]*.py") if "\n@task(" in (AGENT / one).read_text()]
    assert not undefined_names(agent.joined(*(tasks if name == "daemon/main.py" else ()), name))


def test_every_program_that_the_code_names_exists_and_none_is_unused() -> None:
    code = "".join(one.read_text() for one in AGENT.parent.rglob("*.py"))
    named = set(re.findall(r'"(\w+/[\w-]+\.(?:sh|py|pl|sh\.j2|lua\.j2))"', code))
    assert not [name for name in named if not (AGENT / name).exists()]
    scripts = "".join((AGENT / name).read_text() for name in names("*.sh*"))
    named |= {f"{a}/{b}.py" for a, b in re.findall(r"from pgstead\.agent\.(\w+)\.(\w+) ", code)}
    named |= {f"load_balancer/{name}.j2" for name in re.findall(r'"/etc/haproxy/(\w+\.lua)"', code)}
    unnamed = set(names("[!_]*.*")) - named
    assert not [name for name in unnamed if f"/{Path(name).name}" not in scripts]


@pytest.mark.parametrize("name", names("*.sh"))
def test_a_script_says_what_it_does_and_is_sent_whole_without_that(name: str) -> None:
    assert (AGENT / name).read_text().startswith("# ")
    sent = agent.source(name)
    assert not sent.startswith("#")
    assert not re.search(r"^\s*\. \.", sent, re.MULTILINE), "the machine does not have that file"


def test_a_script_gets_its_arguments_and_the_scripts_that_it_includes(tmp_path: Path) -> None:
    file = tmp_path / "a b"
    words = agent.command("guests/run-as.sh", getpass.getuser(), "touch", str(file))
    subprocess.run(words, check=True)
    assert list(tmp_path.iterdir()) == [file]


def test_hosts_report_a_timeout_as_guests_do() -> None:
    assert SAY_LATE in agent.source("hosts/as-root.sh")
