"""How a major upgrade tells programs that work from those that hang."""

import subprocess
from pathlib import Path

from pgstead.agent.common.wait import wait_until
from pgstead.agent.upgrades.major import _work_in


def test_only_the_work_in_its_own_folders_counts_as_progress(tmp_path: Path) -> None:
    (idle := tmp_path / "idle").mkdir()
    with subprocess.Popen(["cat", "/dev/zero"], stdout=subprocess.DEVNULL, cwd=tmp_path) as busy:
        try:
            assert wait_until(lambda: _work_in(idle, tmp_path) > 1, 60)
            assert _work_in(idle) == 0
        finally:
            busy.kill()
