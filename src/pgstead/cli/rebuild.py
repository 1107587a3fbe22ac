"""The command `rebuild`."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from pgstead.cli.arguments import Output, Yes, file_and_words
from pgstead.cli.terminal import Format, confirm, out, print_json, say, stopping, telling


def rebuild(
    words: Annotated[list[str] | None, typer.Argument(metavar="[FILE] MEMBER", hidden=True)] = None,
    *,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Replace a standby's data with a new copy from the leader.

    For a standby whose data is damaged, or that lags too far behind. If the old data may hold
    transactions that the leader does not have, it is kept next to the new data.
    """
    from pgstead.operations.repairs.rebuild import Rebuilding  # noqa: PLC0415 - start-up time
    from pgstead.operations.repairs.rebuild import rebuild as run  # noqa: PLC0415

    def accept(planned: Rebuilding) -> bool:
        fate = "deleted: the leader has all of it"
        if planned.keeps:
            fate = f"kept: {planned.keeps}"
        question = (
            f"Replace the data of {planned.member} with a new copy from {planned.leader}?"
            f" The old data will be {fate}."
        )
        return confirm(question, yes=yes)

    file, (member,) = file_and_words(words, "MEMBER")
    with telling():
        done = run(
            file,
            member or "",
            accept=accept,
            say=say,
            tell=stopping,
        )
    if form is Format.JSON:
        print_json(asdict(done) if done else {})
    elif done is None:
        out().print("Nothing was changed.")
    else:
        out().print(
            f"{done.member} replicates from {done.leader} again, after {done.seconds:.1f} s"
        )
        if done.kept:
            out().print(f"Old data kept in {done.kept}; delete it when you no longer need it")
