"""The cluster that is changed by hand, stopped, and given new secrets and a new state."""

from collections.abc import Iterator
from pathlib import Path

from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack, stack_in
from support.stack_edits import edit


@shared_cluster()
def stack(folder: Path) -> Iterator[Stack]:
    """Its first file names a locale that the machine lacks, and is corrected."""
    # No machine has the password for metrics: load balancers know a digest of it.
    balancer = {"members": 1, "metrics": {}}
    with stack_in(folder, "t-changes") as made:
        made.write({**SMALL, "load_balancer": balancer})
        edit(made, postgres={"locale": "xx_XX.UTF-8"})
        said = made.run("up", str(made.file), "--yes", code=1).stderr
        assert "locale: xx_XX.UTF-8 cannot be used: this machine does not have it" in said
        assert not made.processes()
        edit(made, postgres={"locale": "icu:de"})
        made.up()
        yield made
