"""The command that breaks a cluster on purpose: drill."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from pgstead.cli.arguments import OptionalStackFile, Output, Yes, find_file, stack_files
from pgstead.cli.terminal import Format, confirm, err, out, print_json, stopping, warn
from pgstead.errors import SpecError

if TYPE_CHECKING:
    from pgstead.drills.result import Drilled


def drill(
    file: OptionalStackFile = None,
    *,
    fault: Annotated[
        list[str] | None,
        typer.Option("--fault", metavar="NAME", help="What to break; can be repeated."),
    ] = None,
    every: Annotated[
        bool, typer.Option("--all", help="Run every single fault that is possible here.")
    ] = False,
    random: Annotated[
        bool, typer.Option("--random", help="Run rounds of random faults that overlap.")
    ] = False,
    seed: Annotated[
        int | None,
        typer.Option(metavar="N", min=0, help="With --random: repeat the faults of this seed."),
    ] = None,
    minutes: Annotated[
        float | None,
        typer.Option(metavar="M", help="With --random: begin rounds for so long; 10 by default."),
    ] = None,
    rounds: Annotated[int, typer.Option("--rounds", min=1, help="Rounds of each fault.")] = 1,
    demands: Annotated[
        list[str] | None,
        typer.Option(
            "--assert",
            metavar="EXPR",
            help="Fail unless this holds, e.g. 'p95(write_outage) <= 5s'; can be repeated.",
        ),
    ] = None,
    report: Annotated[
        Path | None, typer.Option("--report", metavar="FILE.html", help="Write a report.")
    ] = None,
    listing: Annotated[
        bool,
        typer.Option(
            "--list", help="List the faults; with a stack file, also which are not possible there."
        ),
    ] = False,
    patience: Annotated[
        float,
        typer.Option(min=1, help="Seconds to wait for recovery."),
    ] = 300.0,
    yes: Yes = False,
    really: Annotated[
        bool,
        typer.Option("--yes-really", help="Allow a drill on a stack marked `production: true`."),
    ] = False,
    form: Output = Format.TEXT,
    direct: Annotated[
        bool, typer.Option("--direct", help="Also write with the string of `dsn --direct`.")
    ] = False,
) -> int:
    """Break a cluster on purpose, and measure the outage.

    Writes and reads all the time while it breaks things, then reports the write and read
    outages, how many rows were lost, and how long recovery took. Exits with 1 if a row
    was lost or duplicated, the cluster did not recover, or an --assert fails.
    """
    from pgstead.cli import drill_view, signals  # noqa: PLC0415 - start-up time
    from pgstead.operations.availability.drill import Wanted, faults, seed_for  # noqa: PLC0415
    from pgstead.operations.availability.drill import drill as run  # noqa: PLC0415

    if listing:
        here = [file] if file else stack_files()
        try:
            found = faults(here[0] if len(here) == 1 else None)
        except SpecError as error:
            if file:
                raise
            warn([f"listing the faults without {here[0]}: {error.message}"])
            found = faults()
        drill_view.listed(found, form)
        return 0
    file = find_file(file)
    seed = seed_for(fault or (), rounds, seed, minutes, every=every, random=random)
    if report and not os.access(report.parent, os.W_OK):
        raise SpecError(
            f"cannot write the report {report}: cannot write to the folder {report.parent}"
        )
    wanted = Wanted(
        tuple(fault or ()), rounds, tuple(demands or ()), patience, really, seed, direct=direct
    )
    wanted = replace(wanted, minutes=minutes or wanted.minutes)

    def accept(stack: str, names: Sequence[str], left_out: Mapping[str, str]) -> bool:
        warn([f"skipping {name}: {why}" for name, why in left_out.items()])
        times = f"{rounds} rounds each of " if rounds > 1 else ""
        what = times + ", ".join(names)
        if random:
            what = f"random faults for {wanted.minutes:g} min, with the seed {seed}"
        return confirm(f"Break {stack} on purpose: {what}?", yes=yes)

    signals.take_hangup()
    with drill_view.progress(err()) as watching:
        done = run(file, wanted, accept=accept, watching=watching, tell=stopping)
    if done is None:
        err().print("Nothing was broken.")
        return 0
    return _told(done, report, form)


def _told(done: Drilled, report: Path | None, form: Format) -> int:
    from pgstead.cli import drill_view  # noqa: PLC0415 - start-up time
    from pgstead.drills.report import as_dict, as_html  # noqa: PLC0415

    if form is Format.JSON:
        print_json(as_dict(done))
    else:
        drill_view.show(done, out())
    if report:
        report.write_text(as_html(done), encoding="utf-8")
        err().print(f"Wrote the report to {report}")
    if done.broken_off:
        raise done.broken_off
    return 0 if done.passed else 1
