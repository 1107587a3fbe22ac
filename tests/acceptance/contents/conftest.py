"""The cluster for roles, databases and access, whose file has awkward names and passwords."""

from collections.abc import Iterator
from pathlib import Path

from support import contents
from support.shared_cluster import shared_cluster
from support.stack import Stack, stack_in


@shared_cluster()
def stack(folder: Path) -> Iterator[Stack]:
    """It is brought up from another folder than its own."""
    place = folder / "Kunden Daten +1"
    place.mkdir()
    folder.chmod(0o755)  # the servers' user has to get there
    with stack_in(place, "t-contents") as made:
        contents.write(made)
        home = made.folder / "home"
        elsewhere = Stack(home, made.name, environment={"HOME": str(home)})
        elsewhere.run("up", "../stack.yaml", "--yes")
        assert made.plan() == {}
        yield made
