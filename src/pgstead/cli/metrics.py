"""The command `metrics`."""

from __future__ import annotations

from typing import Annotated

import typer

from pgstead.cli.arguments import OptionalStackFile, find_file
from pgstead.cli.terminal import say, telling


def metrics(
    file: OptionalStackFile = None,
    *,
    scrape: Annotated[
        bool, typer.Option("--scrape", help="Print a scrape configuration for Prometheus.")
    ] = False,
    rules: Annotated[
        bool, typer.Option("--rules", help="Print alert rules for Prometheus.")
    ] = False,
    dashboard: Annotated[
        bool, typer.Option("--dashboard", help="Print a dashboard for Grafana.")
    ] = False,
) -> None:
    """Print the metrics of all servers, in Prometheus's format.

    The stack file needs `metrics: {}` in cluster.load_balancer. The rules and the dashboard fit
    all stacks, and need no stack file.
    """
    if scrape + rules + dashboard > 1:
        words = "choose one of --scrape, --rules and --dashboard"
        raise typer.BadParameter(words, param_hint="pgstead metrics")
    if rules or dashboard:
        from pgstead import monitoring  # noqa: PLC0415 - start-up time

        typer.echo(monitoring.rules() if rules else monitoring.dashboard(), nl=False)
        return
    from pgstead.operations.monitoring.metrics import current, scrape_configuration  # noqa: PLC0415 - start-up time
    from pgstead.operations.session import open_session  # noqa: PLC0415

    with telling(), open_session(find_file(file)) as session:
        text = scrape_configuration(session) if scrape else current(session, say)
    typer.echo(text, nl=False)
