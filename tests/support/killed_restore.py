"""The command line, killed after a step of a restore, before anything of that is recorded."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

from pgstead import cli
from support.killer import Killer


def main(points: Path) -> None:
    """Die after the first step that is not in that file yet, and add it there."""
    with patch("pgstead.operations.backups.restore.run_steps", Killer(points).upgrading):
        cli.main()
