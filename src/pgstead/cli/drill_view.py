"""Shows a drill's progress and its results."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass

from rich.console import Console
from rich.status import Status
from rich.table import Table
from rich.text import Text

from pgstead.cli.terminal import Format, out, print_json
from pgstead.drills.asserts import Outcome
from pgstead.drills.result import Drilled
from pgstead.drills.series import Series, Spread, by_fault, summarise
from pgstead.drills.verdict import Verdict
from pgstead.operations.availability.drill import Listed


@dataclass
class Progress:
    """Prints a line per event; on a terminal, also shows what is going on now."""

    console: Console
    status: Status | None = None
    round: str = "before"

    def round_started(self, fault: str, number: int, rounds: int) -> None:
        """Show which round runs."""
        self.round = f"{fault} {number}/{rounds}" if rounds else f"{fault} {number}"
        if self.status:
            self.status.update(Text(f"{self.round}: writing"))
            self.status.start()

    def happened(self, what: str) -> None:
        """Print what was broken or repaired."""
        self.console.print(Text.assemble((f"{self.round}: ", "dim"), what))
        if self.status:
            self.status.update(Text(f"{self.round}: {what}"))

    def round_ended(self, verdict: Verdict) -> None:
        """Print the round's result in one line, after what agents and sentinels did."""
        for one in verdict.heard:
            after = _seconds(one.at - verdict.struck)
            self.console.print(Text(f"{self.round}: after {after}, {one.text}", style="dim"))
        style = "green" if verdict.sound else "red"
        line = Text.assemble((f"{self.round}: ", "dim"), (_in_a_line(verdict), style))
        self.console.print(line)


@contextmanager
def progress(console: Console) -> Iterator[Progress]:
    """The progress that fits where `console` writes."""
    shown = Progress(console, console.status("") if console.is_terminal else None)
    try:
        yield shown
    finally:
        if shown.status:
            shown.status.stop()


def _in_a_line(verdict: Verdict) -> str:
    words = [f"write outage {_seconds(verdict.write_outage)}"]
    if verdict.read_outage is not None:
        words.append(f"read outage {_seconds(verdict.read_outage)}")
    if verdict.rows:
        words.append(f"{len(verdict.rows.lost)} of {verdict.rows.acknowledged} rows lost")
    if verdict.old_leader:
        words.append(f"the old leader answered reads for {_seconds(verdict.old_leader.reads_for)}")
    if verdict.whole is not None:
        words.append(f"recovered after {_seconds(verdict.whole)}")
    return ", ".join([*words, *filter(None, [verdict.problem])])


def listed(faults: Sequence[Listed], form: Format) -> None:
    """Print the faults, and why some are not possible."""
    if form is Format.JSON:
        print_json([asdict(fault) for fault in faults])
        return
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("fault", no_wrap=True)
    table.add_column("what it does")
    reasons = {fault.refused for fault in faults}
    common = reasons.pop() if len(reasons) == 1 else None
    for fault in faults:
        title = Text(fault.title, style="dim" if fault.refused and not common else "")
        if fault.refused and not common:
            title.append(f"\nnot possible here: {fault.refused}", style="yellow")
        table.add_row(Text(fault.name, style="bold"), title)
    out().print(table)
    if common:
        out().print(Text(f"None is possible now: {common}", style="yellow"))


COLUMNS = ("rounds", "write outage", "read outage", "recovery", "lost", "ghosts", "double", "TL")


def show(done: Drilled, console: Console) -> None:
    """Print a row per fault; times are median / p95 / max in seconds."""
    console.print(Text(f"{done.stack} on {done.platform}", style="bold"))
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("fault", no_wrap=True)
    for column in COLUMNS:
        table.add_column(column, justify="right")
    every = [summarise(verdicts) for verdicts in by_fault(done.verdicts).values()]
    for series in every:
        table.add_row(*_row(series))
    console.print(table)
    for series in every:
        if series.old_leader_reads:
            reads = f"answered reads for {_spread(series.old_leader_reads)} s"
            stale = f"stale reads: {series.stale_reads}"
            console.print(Text(f"{series.fault}: the old leader {reads} on its host; {stale}"))
    legend = (
        "Times are in seconds: median / p95 / max. Ghosts are unacknowledged commits: rows that"
        " were written although the client got an error; TL counts new timelines."
    )
    console.print(Text(legend, style="dim"))
    for verdict in done.verdicts:
        if not verdict.sound:
            console.print(_unsound(verdict))
            for step in verdict.steps:
                console.print(Text(f"  at {_seconds(step.at)}, {step.text}"))
            if verdict.seed is not None:
                repeat = f"pgstead drill --random --seed {verdict.seed}"
                console.print(Text(f"  `{repeat}` begins with this round"))
    for outcome in done.outcomes:
        console.print(_outcome(outcome))


def _row(series: Series) -> list[Text]:
    return [
        Text(series.fault, style="bold"),
        Text(str(series.rounds)),
        Text(_spread(series.write_outage)),
        Text(_spread(series.read_outage)),
        Text(_spread(series.whole)),
        Text(_count(series.lost), style="bold red" if series.lost != 0 else "green"),
        Text(_count(series.ghosts)),
        Text(_count(series.duplicates), style="bold red" if series.duplicates else ""),
        Text(_count(series.timeline_changes)),
    ]


def _spread(spread: Spread | None) -> str:
    if spread is None:
        return "-"
    return " / ".join(f"{figure:.1f}" for figure in (spread.median, spread.p95, spread.max))


def _count(count: int | None) -> str:
    return "?" if count is None else str(count)


def _seconds(seconds: float) -> str:
    return f"{seconds:.1f} s"


def _unsound(verdict: Verdict) -> Text:
    said = [verdict.problem] if verdict.problem else []
    if verdict.rows:
        lost, double = len(verdict.rows.lost), len(verdict.rows.duplicates)
        said += [f"{lost} rows lost, {double} duplicated"] if lost or double else []
    if verdict.rivals:
        said.append("two servers accepted writes at the same time")
    return Text.assemble(("! ", "bold red"), f"{verdict.fault} {verdict.number}: {'; '.join(said)}")


def _outcome(outcome: Outcome) -> Text:
    mark, style = ("passed ", "green") if outcome.holds else ("failed ", "bold red")
    figure = (
        f"{outcome.figure:.3g} {outcome.unit}" if outcome.figure is not None else "not measured"
    )
    return Text.assemble((mark, style), f"{outcome.fault}: {outcome.text} ({figure.rstrip()})")
