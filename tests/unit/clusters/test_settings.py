from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pgstead.agent.failover.cluster import switch_text
from pgstead.clusters.patroni import settings
from pgstead.machine import OnChange

NOW: dict[str, Any] = {
    "ttl": 20,
    "synchronous_mode": "quorum",
    "postgresql": {"use_slots": True, "parameters": {"work_mem": "4MB", "max_connections": 100}},
}


def merge(config: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    """What Patroni makes of a patch."""
    merged = dict(config)
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        elif isinstance(value, dict) and isinstance(merged.get(key), dict):
            merged[key] = merge(merged[key], value)
        else:
            merged[key] = value
    return merged


def changed(**parameters: object) -> dict[str, Any]:
    wanted = deepcopy(NOW)
    wanted["postgresql"]["parameters"].update(parameters)
    return wanted


def test_flattened() -> None:
    assert settings.flatten({**NOW, "slots": ["a"], "pause": True}) == {
        "ttl": 20,
        "synchronous_mode": "quorum",
        "postgresql.use_slots": True,
        "postgresql.parameters.work_mem": "4MB",
        "postgresql.parameters.max_connections": 100,
        "slots": '["a"]',
    }


@pytest.mark.parametrize(
    ("name", "effect"),
    [
        ("postgresql.parameters.shared_buffers", OnChange.RESTART),
        ("postgresql.parameters.max_connections", OnChange.RESTART),
        ("postgresql.parameters.work_mem", OnChange.RELOAD),
        ("ttl", OnChange.RELOAD),
        ("max_connections", OnChange.RELOAD),
    ],
)
def test_what_a_change_takes(name: str, effect: OnChange) -> None:
    assert settings.on_change(name) is effect


def test_a_pause_is_the_operators() -> None:
    assert settings.difference({**NOW, "pause": True}, NOW) == {}


def test_what_is_not_wanted_any_more_is_removed() -> None:
    assert settings.difference({**NOW, "maximum_lag_on_failover": 5}, NOW) == {
        "maximum_lag_on_failover": None
    }


OTHERS: dict[str, Any] = {
    "slots": {"debezium": {"type": "logical", "database": "app", "plugin": "pgoutput"}},
    "ignore_slots": [{"name": "theirs"}],
    "standby_cluster": {"host": "10.0.0.1"},
    "member_slots_ttl": 0,
}


def test_what_others_added_stays() -> None:
    there = deepcopy({**NOW, **OTHERS})
    there["postgresql"]["pg_hba"] = ["local all all trust"]
    assert settings.difference(there, NOW) == {}
    assert settings.without_others(there, NOW) == settings.flatten(NOW)
    there["ttl"] = 40
    assert settings.difference(there, NOW) == {"ttl": 20}


def test_a_parameter_that_somebody_added_is_drift() -> None:
    there = changed(log_min_duration_statement=0, **{"auto_explain.log_timing": "off"})
    drift = {"log_min_duration_statement": None, "auto_explain.log_timing": None}
    assert settings.difference(there, NOW) == {"postgresql": {"parameters": drift}}
    assert "postgresql.parameters.auto_explain.log_timing" in settings.without_others(there, NOW)


def test_a_key_that_was_recorded_goes_alone() -> None:
    own = {"type": "physical"}
    there = {**NOW, "slots": {**OTHERS["slots"], "own": own}, "check_timeline": True}
    recorded = {"slots.own.type", "check_timeline"}
    assert settings.difference(there, NOW, recorded) == {
        "slots": {"own": None},
        "check_timeline": None,
    }
    alone = {**NOW, "slots": {"own": own}}
    assert settings.difference(alone, NOW, recorded) == {"slots": None}


def test_what_an_interrupted_removal_of_a_member_left_is_repaired() -> None:
    there = {**NOW, settings.SLOTS_TTL: settings.NO_SLOTS_TTL}
    assert settings.difference(there, NOW) == {"member_slots_ttl": None}


def test_true_is_not_one() -> None:
    assert settings.difference({"a": 1}, {"a": True}) == {"a": True}


def test_lowering_comes_apart_from_raising() -> None:
    wanted = changed(max_connections=50, max_worker_processes=16, work_mem="8MB")
    first, second = settings.phases(NOW, settings.difference(NOW, wanted))
    assert settings.parameters(first) == {"max_worker_processes": 16, "work_mem": "8MB"}
    assert settings.parameters(second) == {"max_connections": 50}
    assert merge(merge(NOW, first), second) == wanted


def test_raising_needs_one_phase() -> None:
    patch = settings.difference(NOW, changed(max_connections="200"))
    assert settings.phases(NOW, patch) == (patch, {})


@pytest.mark.parametrize("mode", [True, "quorum"])
def test_the_limit_of_lag_goes_once_commits_wait_for_a_standby(mode: object) -> None:
    before = {"synchronous_mode": False, "maximum_lag_on_failover": 5}
    wanted = {"synchronous_mode": mode, "maximum_lag_on_failover": 1 << 50}
    first, second = settings.phases(before, settings.difference(before, wanted))
    assert (first, second) == ({"synchronous_mode": mode}, {"maximum_lag_on_failover": 1 << 50})
    back = settings.difference(wanted, before)
    assert settings.phases(wanted, back) == (back, {})
    older = {"synchronous_mode": mode}
    patch = settings.difference(older, wanted)
    assert settings.phases(older, patch) == ({"maximum_lag_on_failover": 1 << 50}, {})


def test_removed_counts_as_the_default() -> None:
    assert settings.lowers("max_connections", 200, None)
    assert not settings.lowers("max_connections", 50, None)
    assert not settings.lowers("work_mem", 50, 10)


@pytest.mark.parametrize(
    ("value", "text"),
    [(True, "on"), (False, "off"), (None, "off"), ("quorum", "quorum"), ("ON", "on"), (1, "on")],
)
def test_switches_in_one_spelling(value: object, text: str) -> None:
    assert switch_text(value) == text


def test_patch_in_words() -> None:
    words = settings.flatten_patch({"ttl": None, "postgresql": {"parameters": {"work_mem": "8MB"}}})
    assert words == {"ttl": "removed", "postgresql.parameters.work_mem": "8MB"}


scalars = st.one_of(st.integers(0, 300), st.booleans(), st.text("ab", max_size=2))
names = st.sampled_from(["a", "b", *settings.PRIMARY_FIRST])
trees = st.fixed_dictionaries(
    {"postgresql": st.fixed_dictionaries({"parameters": st.dictionaries(names, scalars)})},
    optional={"ttl": scalars, "retry_timeout": scalars},
)


@given(trees, trees)
def test_patching_gives_what_is_wanted(before: dict[str, Any], wanted: dict[str, Any]) -> None:
    recorded = settings.flatten(before)
    patch = settings.difference(before, wanted, recorded)
    first, second = settings.phases(before, patch)
    after = merge(merge(before, first), second)
    assert settings.flatten(after) == settings.flatten(wanted)
    assert settings.difference(after, wanted, recorded) == {}


def test_a_change_of_parameters_keeps_the_former_ones_until_it_is_over() -> None:
    before = {"ttl": 20, "postgresql": {"parameters": {"work_mem": "4MB", "jit": "on"}}}
    change = {"postgresql": {"parameters": {"work_mem": "8MB", "max_connections": 50}}}
    kept = settings.keeping(before, change, change)
    changed = {"ttl": 20, "postgresql": {"parameters": {"work_mem": "8MB", "jit": "on"}}, **kept}
    assert settings.former(changed) == {"work_mem": "4MB", "max_connections": None}
    assert settings.undoing(changed) == {
        "postgresql": {"parameters": {"work_mem": "4MB", "max_connections": None}},
        settings.FORMER: None,
    }
    assert settings.undoing(changed, ()) == {settings.FORMER: None}
    again = settings.keeping(changed, {"postgresql": {"parameters": {"work_mem": "9MB"}}}, change)
    assert settings.former(again) == {"work_mem": "4MB", "max_connections": None}
    assert settings.keeping(before, change, {"ttl": 30}) == {}
    assert settings.FORMER not in settings.flatten(changed)
