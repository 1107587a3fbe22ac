"""A saved plan is applied as long as it is what `up` would do."""

from pathlib import Path

import pytest

from pgstead.errors import Refused
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan
from pgstead.operations.session import open_session
from support.asking import ASKING

STACK = """
name: saved
platform: {kind: memory}
cluster:
  etcd: {members: 1}
  load_balancer: {members: 1}
  postgres: {members: 2, parameters: {work_mem: "${env:WORK_MEM}"}}
"""
CHANGES = {
    "a setting": ("parameters: {", "parameters: {jit: true, "),
    "a password for metrics": ("load_balancer: {", "load_balancer: {metrics: {}, "),
    "a role": ("members: 2", "members: 2, roles: {ada: {}}"),
    "a member with its certificates": ("members: 2", "members: 3"),
}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("WORK_MEM", "8MB")
    made = tmp_path / "stack.yaml"
    made.write_text(STACK)
    return made


def save(file: Path, *recreate: str) -> Path:
    target = file.with_suffix(".plan")
    with open_session(file) as session:
        plan.save(session, plan.make(session, recreate=recreate), target, recreate=recreate)
    return target


def test_the_plan_of_a_new_stack_is_applied_unless_its_file_has_changed(file: Path) -> None:
    saved = save(file)
    file.write_text(STACK.replace(*CHANGES["a setting"]))
    with pytest.raises(Refused, match="out of date"):
        up(saved, ASKING)
    file.write_text(STACK)
    assert "machine.postgres-1" in up(saved, ASKING).changed


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_a_plan_is_applied_once(file: Path, change: str) -> None:
    up(file, ASKING)
    file.write_text(STACK.replace(*CHANGES[change]))
    saved = save(file)
    assert up(saved, ASKING).changed
    with pytest.raises(Refused, match="out of date"):
        up(saved, ASKING)


@pytest.mark.parametrize("change", CHANGES)
def test_a_plan_is_refused_if_a_value_from_outside_has_changed(
    file: Path, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WORK_MEM", "4MB")
    up(file, ASKING)
    file.write_text(STACK.replace(*CHANGES[change]))
    monkeypatch.setenv("WORK_MEM", "8MB")
    saved = save(file)
    monkeypatch.setenv("WORK_MEM", "16MB")
    with pytest.raises(Refused, match="out of date"):
        up(saved, ASKING)


@pytest.mark.parametrize("reason", ["_claim_addresses", "replace_expired"])
def test_what_may_be_recreated_holds_when_up_must_plan_again(
    file: Path, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = "machine.etcd-1"
    up(file, ASKING)
    with open_session(file) as session:
        session.providers["machine"].world.put(lost, None)
    with pytest.raises(Refused, match=lost):
        up(file, ASKING)
    monkeypatch.setattr(f"pgstead.operations.lifecycle.up.{reason}", lambda *_: True)
    assert lost in up(save(file, lost), ASKING).changed
