"""The command `timings`."""

from __future__ import annotations

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile
from pgstead.cli.terminal import Format, out, print_json, warn


def timings(file: StackFile = DEFAULT_FILE, form: Output = Format.TEXT) -> None:
    """Show failover timings, and the worst-case write outages.

    Lists each setting with its value, where the value comes from, and what it means; then, for
    each fault of `pgstead drill`, the longest write outage, and why. Changes nothing.
    """
    from pgstead.cli import timings_view  # noqa: PLC0415 - start-up time
    from pgstead.operations.availability.timings import timings as run  # noqa: PLC0415

    reports, warnings = run(file)
    warn(warnings)
    if form is Format.JSON:
        print_json(timings_view.as_json(reports))
    else:
        timings_view.show(reports, out())
