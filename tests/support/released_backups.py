"""pgstead as it was at an earlier commit, and a repository that it wrote.

`PYTHONPATH=tests python -m support.released_backups` writes the repository again. All keys and
passwords in it belong to a stack that existed for a minute.
"""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import psycopg

from support.stack import Stack

COMMIT = "b5d9e3b"
PROJECT = Path(__file__).parents[2]
REPOSITORY = PROJECT / f"tests/acceptance/released/backups-{COMMIT}.tar.xz"
NAME, PASSPHRASE = "t-released", "only for this test"


def released_command(folder: Path, commit: str = COMMIT) -> tuple[str, ...] | None:
    """The command line of that commit; None in a copy of the project without its history."""
    words = ["git", "-C", str(PROJECT), "archive", commit, "src"]
    done = subprocess.run(words, capture_output=True, check=False)
    if done.returncode != 0:
        return None
    subprocess.run(["tar", "-x", "-C", str(folder)], input=done.stdout, check=True)
    return ("env", f"PYTHONPATH={folder}/src", sys.executable, "-m", "pgstead")


def one_server(folder: Path) -> Stack:
    """The stack of the repository; its machines and backups are in that folder too."""
    folder.chmod(0o755)
    (folder / "home").mkdir()
    stack = Stack(folder, NAME)
    server = {"source": "postgres-server", "name": "db", "ca": "own", "key_length": None}
    stack.write(
        platform={"kind": "local", "folder": str(folder / "stacks")},
        certificate_authorities={"own": {}},
        passwords={"recovery": {"value": PASSPHRASE}},
        modules={"db": server},
        backup={"verify": False},
    )
    return stack


def write_repository(folder: Path) -> None:
    """A full backup with the row `saved`; then `archived`, the restore point `here`, and `last`."""
    stack, command = one_server(folder), released_command(folder)
    assert command is not None

    def old(*words: str) -> str:
        return stack.run(*words, command=command).stdout.strip()

    try:
        old("up", "--yes")
        (backups,) = folder.glob("stacks/*/backups")
        with psycopg.connect(old("dsn"), autocommit=True) as session:
            # The templates would be two thirds of the file.
            (data,) = session.execute("SHOW data_directory").fetchall()[0]
            session.execute("ALTER DATABASE template1 IS_TEMPLATE false")
            session.execute("DROP DATABASE template1")
            for file in Path(data).glob("base/4/[0-9]*"):
                file.unlink()
            session.execute("CREATE TABLE notes AS SELECT 'saved' AS note")
            old("backup", "--full")
            old("backup", "--full")
            session.execute("INSERT INTO notes VALUES ('archived')")
            old("restore-point", "here")
            session.execute("INSERT INTO notes VALUES ('last')")
        (conf,) = folder.glob("stacks/*/machines/db/etc/pgbackrest/pgbackrest.conf")
        script = ["/bin/sh", str(conf.parents[2] / "usr/local/lib/pgstead/pgbackrest"), "flush"]
        subprocess.run(script, check=True, cwd="/")
        (stanza,) = backups.glob("db/backup/*")
        expire = ["--repo1-retention-full-type=count", "--repo1-retention-full=1", "expire"]
        words = ["pgbackrest", f"--config={conf}", f"--stanza={stanza.name}", *expire]
        subprocess.run(words, check=True, user=conf.owner())
        shutil.rmtree(stanza / "backup.history")
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:xz") as archive:
            archive.add(backups, "backups")
        REPOSITORY.write_bytes(packed.getvalue())
    finally:
        old("destroy", "--yes", "--delete-data", "--delete-backups")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made:
        write_repository(Path(made))
