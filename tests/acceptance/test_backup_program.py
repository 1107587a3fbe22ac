"""How pgstead talks to the backup program of a machine."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.clusters.backups import calls
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS, SCRIPT
from support.backup_server import BackupServer, backup_server

pytestmark = pytest.mark.real


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    with backup_server(open_folder) as one:
        yield one


def test_any_installed_version_answers_as_todays(server: BackupServer) -> None:
    system = str(server.sql("SELECT system_identifier FROM pg_control_system()"))
    assert calls.follow(server, "server", "stanza", what="the identifier") == system
    assert not server.place(calls.SENT).exists()

    with server.place(PROGRAM).open("a") as file:
        file.write("# Another version.\n")
    assert server.ask("stanza") == system
    assert server.place(calls.SENT).exists()

    # The first releases had no program, and their settings in the shell script.
    server.place(PROGRAM).unlink()
    server.place(PROGRAM_SETTINGS).unlink()
    server.place(SCRIPT).write_text(
        f"conf={server.root}/etc/pgbackrest/pgbackrest.conf\ndata='{server.data}'\n"
        f"sockets={server.root}/run\nrole=postgres\n"
        f'notes={server.notes}\nbackrest() {{ pgbackrest --config="$conf" "$@"; }}\n'
    )
    server.ask("ready")
    assert (server.repository / "main/archive" / system / "archive.info").exists()

    server.place(SCRIPT).unlink()
    with pytest.raises(calls.Failed, match="server: backups are not set up"):
        server.ask("stanza")
