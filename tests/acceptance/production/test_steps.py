"""The production scenario on hosts. `test_production_guests.py` runs it on the other platforms."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from support.production import Production
from support.production_steps import STEPS

pytestmark = [pytest.mark.real, pytest.mark.alone, pytest.mark.timeout(1800)]


@pytest.mark.parametrize(
    "step", [pytest.param(step, marks=pytest.mark.guards_data) for step in STEPS]
)
def test_step(production: Production, step: Callable[[Production], None]) -> None:
    step(production)
