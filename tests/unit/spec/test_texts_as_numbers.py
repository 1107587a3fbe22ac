"""A text stands for a number where no text can stand; where text can, it stays as written."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from pgstead import spec
from pgstead.errors import SpecError
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from support.materials import FakeMaterials


def postgres(text: str, **environ: str) -> Any:
    """`cluster.postgres` of a stack file that says this of it."""
    content = f"name: x\ncluster:\n  postgres: {{{text}}}\n"
    made = spec.loads(content, folder=Path("/"), environ=environ).cluster
    assert made
    return made.postgres


@pytest.mark.parametrize("written", ['"2"', '" 2 "', "'${env:COUNT}'"])
def test_a_number_may_be_a_text(written: str) -> None:
    assert postgres(f"members: {written}", COUNT="2\r").members == 2


@pytest.mark.parametrize(("word", "meant"), [("true", True), ("FALSE", False), ("False", False)])
def test_a_boolean_may_be_a_text(word: str, *, meant: bool) -> None:
    assert postgres(f"use_pg_rewind: '{word}'").use_pg_rewind is meant
    assert postgres("use_pg_rewind: '${env:WORD}'", WORD=word).use_pg_rewind is meant


def test_choices_come_from_the_environment_too() -> None:
    found = postgres("synchronous: {mode: '${env:MODE}', node_count: '1'}", MODE="on")
    assert (found.synchronous.mode, found.synchronous.node_count) == ("on", 1)
    assert postgres("members: 1, synchronous: 'false'").synchronous is False


def test_a_text_stays_a_text() -> None:
    found = postgres("version: '15', parameters: {work_mem: '4096', jit: 'on', x.y: '1.10'}")
    assert found.version == "15"
    assert found.parameters == {"work_mem": "4096", "jit": "on", "x.y": "1.10"}
    text = "name: x\npasswords: {a: {value: '0123'}, b: {value: '${env:B}'}}\nmodules: {}\n"
    passwords = spec.loads(text, folder=Path("/"), environ={"B": "42"}).passwords.values()
    assert [one.value.get_secret_value() for one in passwords if one.value] == ["0123", "42"]


@pytest.mark.parametrize(
    ("written", "words"),
    [
        ("members: '${env:COUNT}'", 'postgres.members: expected a whole number, given "two"'),
        ("members: '2.5'", "postgres.members: expected a whole number, given 2.5"),
        ("members: ''", 'postgres.members: expected a whole number, given ""'),
        ("members: '10'", "postgres.members: must be at most 9, given 10"),
        ("use_pg_rewind: maybe", 'use_pg_rewind: expected true or false, given "maybe"'),
        ("parameters: {max_connections: '5'}", "max_connections: must be at least 25, given 5"),
    ],
)
def test_what_is_none_is_refused(written: str, words: str) -> None:
    with pytest.raises(SpecError) as told:
        postgres(written, COUNT="two")
    assert words in told.value.message
    assert told.value.message.startswith("pgstead.yaml:3: cluster.")


def test_the_files_format_is_a_number_too() -> None:
    text = "version: '{}'\nname: x\nmodules: {{}}\n"
    assert spec.loads(text.format(1), folder=Path("/"), environ={}).version == 1
    for later in ("2", "${env:FORMAT}"):
        with pytest.raises(SpecError, match="the file has format 2, and this pgstead knows"):
            spec.loads(text.format(later), folder=Path("/"), environ={"FORMAT": "2"})


def test_outputs_see_what_the_module_sees() -> None:
    balancer = {
        "source": "postgres-load-balancer",
        "name": "lb",
        "ca": "ca",
        "haproxy": {
            "members": [{"name": "a", "ip": "10.0.0.9"}],
            "read_only": {"enabled": "false"},
        },
    }
    tree = {"name": "x", "certificate_authorities": {"ca": {}}, "modules": {"lb": balancer}}
    stack = spec.from_tree(tree, folder=Path("/"), environ={})
    made = build(stack, Context(Facts("memory"), FakeMaterials()))
    assert made.outputs["lb"]["read_only_endpoint"].value is None


SPELLINGS = [
    *("1.10", "1.5", "1.", ".5", "15", "+5", "-0", "007", "1e3", "1E+3", "0x1F", "0o17", "1_000"),
    *("12:30", "no", "on", "2026-01-01", "~x", ".inf", "0.1234567890123456789", "9" * 40),
]
IN_A_CLUSTER = """\
name: x
passwords:
  superuser:
    value: &it TEXT
cluster:
  postgres:
    application:
      role: *it
      database: ${env:TEXT}
    parameters:
      application_name: TEXT
      app.release: *it
      app.outside: ${env:TEXT}
      app.list:
        - TEXT
    roles:
      reader:
        password: TEXT
        member_of: TEXT
    databases:
      shop:
        <<: {owner: *it}
"""
IN_A_MODULE = """\
name: x
certificate_authorities: {ca: {}}
modules:
  one:
    source: patroni-server
    name: 1e3
    ca: ca
    etcd: {endpoints: ["10.1.0.1:2379"]}
    patroni: {scope: "s${modules.one.name}"}
    postgres:
      superuser_password: TEXT
      replicator_password: other
      params:
        - key: app.release
          value: TEXT
"""


def member(text: str, **environ: str) -> Any:
    """The first Patroni member of a stack file, which `pgstead expand` must not change."""
    stack = spec.loads(text, folder=Path("/"), environ=environ)
    again = spec.loads(spec.expand(stack), folder=Path("/"), environ=environ)
    first, second = (
        build(one, Context(Facts("memory"), FakeMaterials())) for one in (stack, again)
    )
    assert first.machines == second.machines
    return next(one.membership for one in first.machines if hasattr(one.membership, "scope"))


@pytest.mark.parametrize("text", SPELLINGS)
def test_where_text_is_expected_a_number_keeps_its_spelling(text: str) -> None:
    content = IN_A_CLUSTER.replace(" TEXT", f" {text}")
    password = spec.loads(content, folder=Path("/"), environ={"TEXT": ""}).passwords["superuser"]
    assert password.value
    assert password.value.get_secret_value() == text
    found = member(content, TEXT=text)
    parameters = found.settings["postgresql"]["parameters"]
    assert {parameters[name] for name in ("application_name", "app.release", "app.outside")} == {
        text
    }
    assert parameters["app.list"].strip('"') == text
    roles = {one.name: one for one in found.access.roles}
    assert (roles["reader"].password, roles["reader"].member_of) == (text, (text,))
    assert {one.name: one.owner for one in found.access.databases} == {text: text, "shop": text}

    found = member(IN_A_MODULE.replace("TEXT", text))
    assert (found.name, found.scope, found.access.superuser.password) == ("1e3", "s1e3", text)
    assert str(found.settings["postgresql"]["parameters"]["app.release"]) == text


def test_versions_need_no_quotes() -> None:
    found = postgres("version: 15.10, patroni_version: 4.10")
    assert (found.version, found.patroni_version) == ("15.10", "4.10")


@pytest.mark.parametrize(
    ("name", "written", "sent"),
    [
        ("random_page_cost", "1.10", "1.1"),
        ("random_page_cost", "'1.10'", "1.10"),
        ("work_mem", "0x1000", "4096"),
        ("log_file_mode", "0o640", "416"),
        ("jit", "False", "off"),
        ("auto_explain.log_analyze", "true", "on"),
        ("archive_command", "true", "true"),
    ],
)
def test_numbers_and_switches_are_sent_as_running_stacks_have_them(
    name: str, written: str, sent: str
) -> None:
    found = member(f"name: x\ncluster: {{postgres: {{parameters: {{{name}: {written}}}}}}}")
    assert found.settings["postgresql"]["parameters"][name] == sent


def test_where_a_number_is_expected_every_spelling_is_one() -> None:
    assert postgres("members: 0x3").members == postgres("members: +3").members == 3
