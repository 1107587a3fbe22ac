"""The command `reindex`."""

from __future__ import annotations

from pgstead.agent.common.units import counted
from pgstead.cli.arguments import (
    DEFAULT_FILE,
    StackFile,
    Yes,
)
from pgstead.cli.terminal import confirm, out, say, telling


def reindex(file: StackFile = DEFAULT_FILE, *, yes: Yes = False) -> None:
    """Rebuild indexes whose collation changed in a system upgrade.

    `status` names them. They can be used meanwhile, except those of exclusion constraints.
    """
    from pgstead.operations.repairs.reindex import reindex as run  # noqa: PLC0415 - start-up time

    def accept(count: int) -> bool:
        work = f"Rebuild {counted(count, 'index', 'es')}, one by one, and record"
        return confirm(f"{work if count else 'Record'} the collations' new versions?", yes=yes)

    with telling():
        done = run(file, accept=accept, say=say)
    if done is None:
        out().print("Nothing was changed.")
    else:
        out().print(f"Indexes rebuilt: {done}" if done else "All indexes are in order.")
