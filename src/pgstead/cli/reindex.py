"""The command `reindex`."""

from __future__ import annotations

from pgstead.cli.arguments import (
    DEFAULT_FILE,
    StackFile,
    Yes,
)
from pgstead.cli.terminal import confirm, out, say


def reindex(file: StackFile = DEFAULT_FILE, *, yes: Yes = False) -> None:
    """Rebuild indexes whose collation changed in a system upgrade.

    `status` names them. They can be used meanwhile.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.reindex import reindex as run  # noqa: PLC0415

    def accept(count: int) -> bool:
        return confirm(f"Rebuild {count} indexes, one by one?", yes=yes)

    with telling():
        done = run(file, accept=accept, say=say)
    if done is None:
        out().print("Nothing was changed.")
    else:
        out().print(f"Indexes rebuilt: {done}" if done else "All indexes are in order.")
