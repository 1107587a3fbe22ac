"""The JSON document of a plan that has no session."""

from typing import Any

from pgstead.cli import plan_view
from pgstead.engine.plan import Plan
from pgstead.operations.planning.plan_report import PlanReport


def plan_json(plan: Plan, requests: int | None = None) -> dict[str, Any]:
    return plan_view.as_json(PlanReport(plan, None, requests, (), (), (), (), ()))
