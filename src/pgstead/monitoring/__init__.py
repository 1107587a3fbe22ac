"""Files for Prometheus and Grafana, for all stacks: alert rules, a dashboard, pages of metrics."""

from importlib import resources

from pgstead.monitoring.dashboard import dashboard

__all__ = ["dashboard", "rules"]


def rules() -> str:
    """The alert rules, for Prometheus's `rule_files`."""
    return resources.files(__name__).joinpath("rules.yml").read_text(encoding="utf-8")
