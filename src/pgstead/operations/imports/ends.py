"""Reach both ends of an import: the source, the stack's leader, and that leader's machine."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from psycopg.conninfo import make_conninfo

from pgstead import agent, redaction
from pgstead.agent.common.progress import Amount
from pgstead.agent.postgres.pgoptions import pgoptions
from pgstead.clients.postgres import CONNECT_SECONDS, Login, verified
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports.sides import (
    NAME,
    READING,
    SESSIONS_WORK,
    TARGET,
    Database,
    ServerError,
    Side,
    literal,
    source_of,
)
from pgstead.clusters.imports.watchdog import Patience
from pgstead.clusters.postgres.provider import Target, find_primary, targets, wait_primary
from pgstead.computer import is_linux
from pgstead.connection import passfile_line
from pgstead.engine.secrets.materials import IMPORT_SOURCE
from pgstead.errors import CommandFailed, NotReady, PgsteadError, PlatformError, SpecError
from pgstead.machine import File, directory_of, of_version, path
from pgstead.modules.parts.scripts import python
from pgstead.modules.patroni_server.machine import SOCKETS
from pgstead.operations.session import Session
from pgstead.pem_files import pem_file
from pgstead.reach import work
from pgstead.reach.base import real_path
from pgstead.spec.text_encoding import NotText, decoded
from pgstead.waiting import interruption

VARIABLE = "PGSTEAD_SOURCE"

HOMES = ("postgres", "template1", "defaultdb")
"""Databases that most servers have. A database can be closed only from another one."""

_FILES = ("sslrootcert", "sslcert", "sslkey", "sslcrl")
_OF_THIS_COMPUTER = ("password", "sslpassword", "passfile", "service", "options")

# Its login may not read processor times.
_SOURCE_WORKS = f"""
SELECT true FROM pg_stat_activity
WHERE application_name = '{NAME}' AND datname = current_database() AND pid <> pg_backend_pid()
  AND backend_type = 'client backend' AND state = 'active'
  AND coalesce(wait_event_type, 'IO') = 'IO'"""


def given_url(file: Path | None) -> str | None:
    """The source's URL from that file, or else from the environment. Raises `SpecError`."""
    if file is None:
        return _bare(os.environ.get(VARIABLE, "")) or None
    refuse_url(file)
    try:
        url = _bare(decoded(file.read_bytes()))
    except OSError as error:
        raise SpecError(f"{file} cannot be read: {error.strerror}") from None
    except NotText:
        url = ""
    if not url:
        raise SpecError(f"{file} is empty, or no text", hint="it should hold the source's URL")
    return url


def _bare(text: str) -> str:
    """As one line, without the comments of a file for a shell."""
    lines = (one.strip() for one in text.splitlines() if not one.lstrip().startswith("#"))
    return " ".join(lines).strip()


def refuse_url(argument: Path) -> None:
    """Raise `SpecError`, which does not quote it, for a URL in the place of a file's name."""
    if re.search(r"(?i)(^|[\s='\"])[\w:+]+:/|(password|pwd)\s*=", str(argument)):
        raise SpecError(
            "the source's URL must not be an argument, which other users can read",
            hint=f"put it into {VARIABLE}, or into a file that --source-file names",
        )


def _decrypted(key: str, password: str) -> str:
    """A private key without its password, which programs would take only as an argument."""
    if "ENCRYPTED" not in key:
        return key
    try:
        opened = load_pem_private_key(key.encode(), password.encode())
    except ValueError:
        raise SpecError("sslpassword of the source does not open its sslkey") from None
    return opened.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


class Ends:
    """Sessions on both sides, which last as long as the stack's `session`."""

    def __init__(self, session: Session, url: str | None, patience: Patience | None = None) -> None:
        session.must_exist()
        self.session = session
        url = url or session.materials.recall(IMPORT_SOURCE)
        if url is None:
            raise SpecError(
                "the source is not named",
                hint=f"set {VARIABLE} to postgresql://USER:PASSWORD@HOST:5432/DATABASE, or put"
                " that into a file and add --source-file FILE",
            )
        self.patience = patience or Patience()
        self.source = replace(source_of(url), patience=self.patience)
        self.closing: ExitStack = session.closing

    def start_over(self) -> None:
        """To undo a step that failed: find the leader again, and wait for no missing standby."""
        for name in ("leader", "target", "here", "_from_leader"):
            vars(self).pop(name, None)
        self.source = replace(self.source, confirms=not self.patience.unconfirmed)

    @contextmanager
    def undo_on_failure(self, undo: Callable[[], None]) -> Iterator[None]:
        """Call `undo` in new sessions if the block fails or is interrupted, then raise again."""
        try:
            yield
        except BaseException:
            interruption.clear()
            self.start_over()
            with suppress(PgsteadError):  # the next run undoes what is left
                undo()
            raise

    def complete_source(self, server: Database) -> None:
        """Add the password that libpq has found for this session, and make paths absolute."""
        found = {"password": server.connection.info.password} | {
            key: str(Path(value).resolve())
            for key, value in self.source.parameters.items()
            if key in _FILES and value != "system"
        }
        redaction.remember([found["password"]])
        self.source = replace(self.source, parameters={**self.source.parameters, **found})

    def remember_source(self) -> None:
        """Keep the URL in the state, encrypted."""
        self.session.materials.remember(IMPORT_SOURCE, make_conninfo(**self.source.parameters))
        self.session.materials.save()

    @cached_property
    def servers(self) -> Target:
        """The stack's PostgreSQL."""
        found = list(targets(self.session.groups).values())
        if len(found) != 1:
            raise SpecError("an import needs a stack with one PostgreSQL")
        return found[0]

    @cached_property
    def leader(self) -> str:
        """The machine that takes writes."""
        if self.servers.scope and (found := find_primary(self.servers)):
            return found
        if not any(map(self._may_be_on, self.servers.servers)):
            raise NotReady(
                f"{self.session.stack.name} is stopped",
                hint=f"run `pgstead start {self.session.file}`, and then the same command again",
            )
        return wait_primary(self.servers)

    def _may_be_on(self, machine: str) -> bool:
        try:
            return self.session.platform.power(machine).on
        except PlatformError:
            return True

    @cached_property
    def target(self) -> Side:
        """The leader, for its superuser."""
        (host, port, ca), role = self.servers.servers[self.leader], self.servers.access.superuser
        login = Login(host, port, role.name, role.password, ca)
        given = verified(login, self.closing.enter_context(pem_file(ca)), 5 * CONNECT_SECONDS)
        parameters = {key: str(value) for key, value in given.items()}
        return Side(TARGET, parameters, "postgres", self.patience, self.source.confirms)

    @cached_property
    def here(self) -> Database:
        """A session in the target's database postgres."""
        return self.closing.enter_context(self.target.database("postgres"))

    def there(self, database: str) -> Database:
        """A session in a database of the source."""
        return self.closing.enter_context(self.source.database(database))

    def find_home(self, imported: list[str]) -> str | None:
        """A database of the source that is not imported, and lets this login in."""
        for name in (one for one in HOMES if one not in imported):
            with suppress(ServerError), self.source.database(name):
                return name
        return None

    # -- the leader's machine

    def _beside_data(self, machine: str, ending: str = "") -> str:
        directories = self.session.machine(machine).software.directories
        return next(one.path for one in directories if one.data) + ending

    def _push(self, machine: str, ending: str, text: str) -> str:
        place = self._beside_data(machine, f".import.{ending}")
        reach = self.session.platform.reach(machine)
        reach.push(File(place, text, mode=0o600, owner="postgres", secret=True))
        return real_path(reach, place)

    @cached_property
    def _from_leader(self) -> dict[str, Any]:
        """How the leader reaches the source. All members get the URL's certificates."""
        given = {k: v for k, v in self.source.parameters.items() if k not in _OF_THIS_COMPUTER}
        for key in (one for one in _FILES if given.get(one, "system") != "system"):
            try:
                text = Path(given[key]).read_text("utf-8")
            except OSError, UnicodeError:
                raise SpecError(f"{key} of the source cannot be read: {given[key]}") from None
            if key == "sslkey" and (password := self.source.parameters.get("sslpassword")):
                text = _decrypted(text, password)
            given[key] = self._push(self.leader, key, text)
            for machine in self.servers.servers.keys() - {self.leader}:
                with suppress(PlatformError):  # if it ever leads, the import stalls and says so
                    self._push(machine, key, text)
        return {"keepalives_idle": "30", "application_name": NAME, **given}

    def subscribed(self, database: str) -> str:
        """The connection string of a subscription, with the password.

        Files are named from the data folder, whose own path differs between the members.
        """
        data = self.here.value("SHOW data_directory")
        files = {
            key: os.path.relpath(place, data)
            for key, place in self._from_leader.items()
            if key in _FILES and place != "system"
        }
        password = self.source.parameters.get("password") or None
        more = {"dbname": database, "password": password, "options": pgoptions(0, **READING)}
        return make_conninfo(**{"connect_timeout": "10", **self._from_leader, **files, **more})

    def call(self, verb: str, database: str, copy: str = NAME, **more: str) -> Any:
        """What `agent/imports/dump.py` answers on the leader.

        Raises `CommandFailed`, or `NotReady` once nothing works on it any more. `clean_machines`
        then ends the program.
        """
        role, given = self.servers.access.superuser, self.source.parameters
        own = passfile_line(role.name, role.password).replace("*:*:*:", f"*:*:{copy}:", 1)
        lines = own + passfile_line(given["user"], given.get("password", ""))
        reach = self.session.platform.reach(self.leader)
        target = {"host": real_path(reach, SOCKETS), "port": self.target.parameters["port"]}
        options = {
            "programs": of_version(directory_of("postgresql"), str(self.here.major)),
            "passwords": self._push(self.leader, "pgpass", lines),
            "source": make_conninfo(**{**self._from_leader, "dbname": database}),
            "target": make_conninfo(**target, user=role.name, dbname=copy),
        }
        run = partial(self._run, self.leader, verb, options | more)
        has_proc = self.session.stack.platform.is_remote or is_linux()
        try:
            return work.call_patiently(
                run,
                self._progress(database, copy),
                what=f"the import of {database}",
                patience=work.PATIENCE if has_proc else LONGEST,
            )
        except NotReady as error:
            error.hint = (
                f"look for a lock, a disk or a network that hangs at {self.leader} or the source,"
                " and run the same command again; `pgstead import --back` frees the source"
            )
            raise

    def _progress(self, database: str, copy: str) -> Callable[[], Iterator[Amount]]:
        """The work of pg_dump or pg_restore, and of their sessions. Any side may be silent."""
        reach = self.session.platform.reach(self.leader)
        folder = path(self._beside_data(self.leader, ".import"))
        seconds: dict[int, int] = {}
        busy = count()

        def progress() -> Iterator[Amount]:
            with suppress(PgsteadError):
                ticks = work.read_work(reach, folder, of_others=True).ticks
                yield Amount("programs", ticks, is_shown=False)
            with suppress(PgsteadError), self.target.database("postgres") as server:
                seconds.update(server.rows(f"{SESSIONS_WORK} AND datname = {literal(copy)}"))
                yield Amount("target", sum(seconds.values()), is_shown=False)
            with suppress(PgsteadError), self.source.database(database) as server:
                if server.value(_SOURCE_WORKS):
                    yield Amount("source", next(busy), is_shown=False)

        return progress

    def _run(self, machine: str, verb: str, options: dict[str, str]) -> Any:
        given = json.dumps({"data": path(self._beside_data(machine)), **options})
        words = [python(self.session.facts), *agent.command("imports/dump.py", verb, given)[1:]]
        done = self.session.platform.reach(machine).run(words, timeout=LONGEST)
        done.check(
            machine,
            hint="correct that, and run the same command again; `pgstead import --back` undoes"
            " what was done",
            error=CommandFailed,
        )
        return json.loads(done.stdout)

    def clean_machines(self) -> None:
        """Remove dumps and passwords from the machines that answer."""
        for machine in self.servers.servers:
            with suppress(PlatformError, CommandFailed):
                self._run(machine, "clean", {})
        vars(self).pop("_from_leader", None)

    @contextmanager
    def copy(self, name: str) -> Iterator[Database]:
        """A session in a database of the target, which its event triggers do not see."""
        with self.target.database(name) as session:
            # Autovacuum gives way to a lock after deadlock_timeout, which must come first.
            session.rows(
                "SET session_replication_role = replica; SET temp_file_limit = -1;"
                " SET deadlock_timeout = '50ms'"
            )
            yield session
