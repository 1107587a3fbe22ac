"""Commands that work with the folder's stack file, and without one: doctor, and the lists."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from pgstead.cli.app import app
from pgstead.drills.faults import ALL
from pgstead.drills.scenarios import SCENARIOS
from pgstead.errors import SpecError
from pgstead.operations.lifecycle import doctor
from pgstead.platforms.finding import Finding
from pgstead.platforms.hosts import doctor as hosts
from pgstead.platforms.local import doctor as local

MEMORY = "{name: shop, platform: {kind: memory}, cluster: {postgres: {members: 2}}}"
HOSTS = """
name: shop
platform: {kind: hosts, hosts: {db1: 192.0.2.1, db2: 192.0.2.2, db3: 192.0.2.3}}
cluster: {postgres: {members: 3}}
"""

pytestmark = pytest.mark.usefixtures("folder")


def run(*words: str) -> Result:
    return CliRunner().invoke(app, words)


@pytest.fixture(autouse=True)
def fixed(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Mocks in place of all checks: this computer lacks etcd until `fix`, and no host answers."""
    calls: list[object] = []
    etcd = {done: [Finding("etcd", done, "", package="etcd-server")] for done in (True, False)}
    monkeypatch.setattr(local, "doctor", lambda *_, **__: etcd[bool(calls)])
    monkeypatch.setattr(local, "fix", lambda findings, say: (calls.append(findings), say("got it")))
    monkeypatch.setattr(hosts, "doctor", lambda *_: [Finding("db1: login", False, "no answer")])
    monkeypatch.setattr(doctor.os, "geteuid", lambda: 1000)
    return calls


@pytest.mark.parametrize("name", ["pgstead.yaml", "shop.yml"])
def test_doctor_checks_the_hosts_of_the_folders_file(name: str) -> None:
    Path(name).write_text(HOSTS)
    said = run("doctor").stdout
    assert "db1: login" in said
    assert f"Checked what {name} needs." in said


def test_doctor_without_a_file_says_what_it_left_out() -> None:
    assert "only this computer was checked" in run("doctor").stdout
    done = run("doctor", "--format", "json")
    assert [one["name"] for one in json.loads(done.stdout)] == ["etcd"]
    assert "only this computer was checked" in done.stderr


@pytest.mark.parametrize("with_file", [False, True])
def test_doctor_fixes_this_computer_without_root(*, with_file: bool) -> None:
    if with_file:
        Path("pgstead.yaml").write_text(MEMORY.replace("memory", "local"))
    assert json.loads(run("doctor", "--fix", "--format", "json").stdout)[0]["ok"]


def test_doctor_refuses_a_broken_file_unless_told_what_to_check() -> None:
    Path("pgstead.yaml").write_text("cluster: {postgres: {memebers: 3}}")
    assert "memebers" in str(run("doctor").exception)
    assert "etcd" in run("doctor", "--for", "local").stdout


@pytest.mark.parametrize("files", [(), ("a.yaml", "b.yaml")])
def test_lists_need_no_file(files: tuple[str, ...]) -> None:
    for name in files:
        Path(name).write_text(HOSTS)
    faults = json.loads(run("drill", "--list", "--format", "json").stdout)
    assert {one["name"]: one["refused"] for one in faults} == dict.fromkeys((*ALL, *SCENARIOS))
    assert "alert:" in run("metrics", "--rules").stdout
    assert json.loads(run("metrics", "--dashboard").stdout)
    for words in (["drill", "--all"], ["metrics"]):
        assert isinstance(run(*words).exception, SpecError)


def test_the_faults_of_a_stack_that_is_not_up_are_listed() -> None:
    Path("pgstead.yaml").write_text(MEMORY)
    said = run("drill", "--list").stdout
    assert all(name in said for name in ALL)
    assert said.count("the stack shop is not up") == 1


@pytest.mark.parametrize("words", [["doctor"], ["drill", "--list"]])
def test_a_named_file_must_exist(words: list[str]) -> None:
    assert "there is no such file" in str(run(*words, "typo.yaml").exception)


def test_faults_are_listed_beside_a_broken_file_unless_it_is_named() -> None:
    Path("pgstead.yaml").write_text("name: shop\ncluster: {postgres: {membres: 2}}\n")
    done = run("drill", "--list")
    assert all(name in done.stdout for name in ALL)
    assert "membres" in done.stderr
    assert isinstance(run("drill", "--list", "pgstead.yaml").exception, SpecError)


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_doctor_prints_in_another_encoding(encoding: str) -> None:
    Path("магазин.yaml").write_text("name: shop\nplatform: {kind: local}\ncluster: {}\n")
    done = subprocess.run(
        [sys.executable, "-m", "pgstead", "doctor"],
        env={**os.environ, "PYTHONIOENCODING": encoding},
        capture_output=True,
        encoding=encoding,
        check=False,
    )
    assert done.stderr == ""
    assert " ok " in done.stdout
    assert r"Checked what \u043c\u0430" in done.stdout
