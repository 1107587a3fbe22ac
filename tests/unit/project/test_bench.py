"""The bench's own arithmetic; what it measures is no test's business."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.operations.planning.render import render

CLUSTER = {
    "name": "scale",
    "modules": {
        "etcd-1": {"name": "etcd-1", "ca": "scale", "cluster": {"initial_token": "scale"}},
        "postgres-1": {
            "source": "patroni-server",
            "etcd": {"endpoints": ["${modules.etcd-1.endpoint}"]},
        },
    },
}


@pytest.fixture(scope="module")
def bench(script: Callable[[str], Any]) -> Callable[[str], Any]:
    script("bench/measures.py")  # found by the others from then on
    return lambda name: script(f"bench/{name}.py")


def test_a_large_stack_is_many_clusters_that_know_themselves_only(bench: Any) -> None:
    modules = bench("scale").many(CLUSTER, 4)["modules"]
    assert list(modules) == ["c0-etcd-1", "c0-postgres-1", "c1-etcd-1", "c1-postgres-1"]
    assert modules["c1-postgres-1"]["etcd"]["endpoints"] == ["${modules.c1-etcd-1.endpoint}"]
    assert modules["c1-etcd-1"]["cluster"]["initial_token"] == "c1"


def test_the_clusters_share_their_authority_and_keep_their_modules(bench: Any) -> None:
    modules = bench("scale").many(CLUSTER, 4)["modules"]
    assert modules["c1-etcd-1"]["ca"] == "scale"
    assert modules["c0-postgres-1"]["source"] == "patroni-server"


def test_a_process_s_cost_is_its_own(bench: Any) -> None:
    ballast = bytearray(200 * 1024**2)
    spent = bench("scale").cost(["true"])
    assert spent.seconds > 0
    assert 0 < spent.peak < len(ballast) / 1024**2


def test_a_measure_says_whether_it_keeps_its_limit(bench: Any) -> None:
    measure = bench("measures").Measure
    assert measure("a", (1.0, 3.0, 2.0), limit=2.0).row()[-1] == "yes"
    assert measure("a", (1.0, 3.0, 2.5), limit=2.0).row()[-1] == "NO"
    assert measure("a", (1.0,)).row()[-1] == ""
    assert measure("a", (1.6,), least=1.5).row()[-1] == "yes"
    assert measure("a", (1.4,), least=1.5).row()[-1] == "NO"


def test_pgtune_s_values_for_16_gb_and_8_cores(bench: Any) -> None:
    values = bench("pgtune").recommended(16 * 1024**2, 8)
    assert (values["shared_buffers"], values["work_mem"]) == ("4194304kB", "13617kB")
    assert values["max_parallel_workers_per_gather"] == "4"
    assert "max_parallel_workers" not in bench("pgtune").recommended(16 * 1024**2, 2)


def test_a_ratio_is_of_medians(bench: Any) -> None:
    measure, ratio = bench("measures").Measure, bench("measures").ratio
    assert ratio("r", measure("a", (3.0, 3.0)), measure("b", (2.0,)), 1.3).median == 1.5


def test_domains_of_others_have_nothing_in_common(bench: Any) -> None:
    pytest.importorskip("libvirt")
    texts = [bench("domains").domain(number) for number in (0, 1, 256)]
    for pattern in ("<name>.*?</name>", "<uuid>.*?</uuid>", "address='.*?'"):
        assert len({re.findall(pattern, text)[0] for text in texts}) == 3


RENDERED = {
    "name": "bench",
    "platform": {
        "kind": "libvirt",
        "uri": "qemu+unix:///system?socket=/nowhere",
        "virt_type": "qemu",
        "image": "/nowhere/image",
        "network": "bench",
        "networks": {"bench": {"subnet": "10.78.0.0/24", "mode": "isolated"}},
        "data_size": 1,
    },
    "cluster": {},
}


def test_the_script_for_a_cluster_finds_its_way_in_what_is_rendered(
    bench: Any, tmp_path: Path
) -> None:
    pytest.importorskip("libvirt")
    for name in ("handmade_asking", "handmade_lab"):
        bench(name)  # found by the next one from then on
    handmade, file = bench("handmade_cluster"), tmp_path / "stack.yaml"
    file.write_text(yaml.safe_dump(RENDERED))
    render(file, tmp_path / "rendered", show_secrets=True)
    found = handmade.Cluster(tmp_path / "rendered", {})
    assert len(found.machines) == 7
    assert len({found.first(kind) for kind in ("etcd", "postgres", "load-balancer")}) == 3
    assert found.first("etcd").startswith("10.78.0.")
    assert found.prefix == "/service/bench/"
    assert found.etcd.address == found.first("etcd")
    devices = {one: set(handmade.volumes(_domain(found, one))) for one in found.machines}
    assert devices.pop("load-balancer-1") == {"vda", "sda"}
    assert all(there == {"vda", "vdb", "sda"} for there in devices.values())


def _domain(found: Any, machine: str) -> Path:
    place: Path = found.rendered / machine / "domain.xml"
    return place


def test_results_are_kept_as_json(
    bench: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    measures = bench("measures")
    monkeypatch.setattr(measures, "ROOT", tmp_path)
    monkeypatch.setattr(measures, "RESULTS", tmp_path / "build" / "bench.json")
    measures.keep([measures.Measure("a", (1.0,))])
    assert '"median": 1.0' in (tmp_path / "build" / "bench.json").read_text()


@pytest.fixture(scope="module")
def crowded(bench: Any) -> Any:
    for name in ("quickstart", "failover", "crowded_clients"):
        bench(name)  # found by the next one from then on
    return bench("crowded")


def test_a_crowd_s_waits_and_costs_have_their_own_limits(bench: Any, crowded: Any) -> None:
    measure = bench("measures").Measure

    def at_size(outage: float, cost: float) -> list[Any]:
        return [
            measure("failover: write outage", (outage,)),
            measure("failover: errors of clients", (3,), ""),
            measure("plan: processor time of the command", (cost,)),
        ]

    rows = [each.row() for each in crowded.growth(at_size(2, 1), at_size(5, 11), 10)]
    assert [(row[1], *row[-2:]) for row in rows] == [("2.50", "2", "NO"), ("11.00", "12", "yes")]


@pytest.mark.parametrize("text", ["20", "20,3000,x", "0,10,10", "20,10,200", "2,20,3"])
def test_a_crowd_s_size_needs_tables_and_clients(crowded: Any, text: str) -> None:
    assert crowded.size_of("20,3000,200") == (20, 3000, 200)
    with pytest.raises(argparse.ArgumentTypeError, match="is not DATABASES,TABLES,CLIENTS"):
        crowded.size_of(text)
