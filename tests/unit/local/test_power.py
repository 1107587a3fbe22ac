"""Whether a machine is on."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from pgstead.platforms.base import Power
from pgstead.platforms.local.power import power
from pgstead.platforms.local.processes import Process
from pgstead.platforms.local.script import REACH
from pgstead.platforms.local.services import Services


def of(*processes: Process) -> Power:
    return power(cast(Services, SimpleNamespace(processes=lambda: list(processes))))


def process(pid: int, service: str) -> Process:
    return Process(pid, 1, pid, "python3", machine="postgres-1", service=service)


def test_a_machine_is_on_while_its_services_run() -> None:
    patroni = process(7, "patroni")
    assert of(patroni, process(8, "")) == Power(on=True, boot=patroni.identity)
    assert of() == Power(on=False, boot="")


def test_who_looks_at_a_dead_machine_does_not_bring_it_to_life() -> None:
    """`pgstead status`, again and again, would else keep a sentinel from fencing it."""
    assert of(process(9, REACH)) == Power(on=False, boot="")
