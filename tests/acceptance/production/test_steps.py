"""The production scenario on hosts. `test_production_guests.py` runs it on the other platforms."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from support.production import Production
from support.production_steps import HARMLESS, ON_HOSTS, make_two_mistakes, take_back_two_mistakes

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


def marks_of(step: object) -> list[pytest.MarkDecorator]:
    return [pytest.mark.guards_data, *([pytest.mark.harmless] if step in HARMLESS else [])]


@pytest.mark.parametrize("step", [pytest.param(step, marks=marks_of(step)) for step in ON_HOSTS])
def test_step(production: Production, step: Callable[[Production], None]) -> None:
    step(production)


@pytest.mark.exhaustive
def test_an_undo_is_killed_at_each_step(production: Production) -> None:
    production.stack.run("backup")
    make_two_mistakes(production)
    take_back_two_mistakes(production)
