"""Restore into new machines: a copy beside the original, or everything after a total loss.

First come the machines, with an empty PostgreSQL, by an ordinary `up`; then its data, by an
ordinary restore, only that the backups are another cluster's. What is still to be restored is noted
in the state, so that a run that was killed is finished by the next.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from shutil import copyfileobj
from typing import Any

from pgstead import spec
from pgstead.clusters.backups.catalog import targets
from pgstead.clusters.backups.etcd_snapshots import clusters, look
from pgstead.engine.secrets.keys import passing_key
from pgstead.engine.state.export import check_empty, put_content, read_export, read_passphrase
from pgstead.engine.state.store import draft, open_state, url_of
from pgstead.errors import NotReady, Refused, SpecError, StateError
from pgstead.operations.backups.restore import Restored, carry_out, come_from, note, unfinished
from pgstead.operations.backups.restore_plan import Restoring, Wanted, flush, make_plan, source
from pgstead.operations.backups.take import only_target
from pgstead.operations.callbacks import Asking
from pgstead.operations.interruption import Tell, nobody
from pgstead.operations.session import RESTORE, Session, open_session
from pgstead.operations.stored_state import fetch, store, system_of
from pgstead.operations.up import up
from pgstead.platforms.base import stamp
from pgstead.platforms.local.files import explained, write_file
from pgstead.spec.settings import StackSettings
from pgstead.spec.writer import renamed


@dataclass(frozen=True)
class Talk:
    """How to ask the user and show what is done; `asking` is for the new machines."""

    asking: Asking
    say: Callable[[str], None]
    tell: Tell = nobody


# -- a copy beside the original --------------------------------------------------------------


def copy(
    file: Path, wanted: Wanted, name: str, accept: Callable[[Restoring, Path], bool], talk: Talk
) -> tuple[Restored, ...]:
    """Make a new stack of that name with the data of this one; empty if the user declined.

    Its stack file appears beside the other. Raises `SpecError` if there is one by that name.
    """
    new = file.absolute().parent / f"{name}.yaml"
    if not is_filling(new):
        if new.exists():
            raise SpecError(f"{new} exists already", hint="give the copy another name")
        with open_session(file) as session:
            session.must_exist()
            _check_name(session, name)
            plans = tuple(_plans(session, wanted))
            if not accept(plans[0], new):
                return ()
            for planned in plans:
                flush(session, only_target(session, planned.target), planned)
            text = renamed(session.stack, name)
        write_file(new, f"# A copy of {file.name}, made by `pgstead restore`.\n{text}")
        with open_session(new, command=RESTORE) as session:
            _write(session, plans)
    return finish(new, talk)


def _check_name(session: Session, name: str) -> None:
    """Raise `SpecError` unless it is free: a state beside this one belongs to another stack."""
    try:
        StackSettings.model_validate({"name": name})
    except ValueError:
        raise SpecError(
            f"{name!r} cannot be the name of a stack", hint="use lower-case letters, digits and -"
        ) from None
    url = url_of(session.stack.state.url, session.file, name)
    state = open_state(url, name, create=False)
    try:
        taken = name == session.stack.name or state.recorded() or state.materials()
    finally:
        state.close()
    if taken:
        raise SpecError(f"there is a stack called {name} already", hint="choose another name")


def _plans(session: Session, wanted: Wanted) -> Iterator[Restoring]:
    if wanted.point is not None:
        only_target(session, wanted.target)
    for target in targets(session, wanted.target):
        planned = make_plan(session, replace(wanted, target=target.name, overwrite=True))
        origin = (str(session.file.absolute()), target.name)
        yield replace(planned, system=system_of(session, target), origin=origin)


# -- everything, after a total loss ----------------------------------------------------------


def bring_back(
    file: Path,
    place: str,
    wanted: Wanted,
    accept: Callable[[Mapping[str, Any]], bool],
    talk: Talk,
    *,
    given: bool,
    passphrase_file: Path | None = None,
) -> tuple[Restored, ...]:
    """Make a lost stack again from its file and the repository of its backups.

    `accept` gets the state as it was stored. Where the machines are there already, only their data
    is brought: up to what is `wanted` if that was `given`, else as before. Raises `StateError` if
    there is no stored state or one is here, and `Refused` if machines of the stack are still there.
    """
    if is_filling(file):
        if given:
            with open_session(file, command=RESTORE) as session:
                moment, point = wanted.moment, wanted.point
                _write(session, [replace(p, moment=moment, point=point) for p in _read(session)])
        return finish(file, talk)
    stack = spec.load(file)
    _check_lost(stack, file)
    with tempfile.TemporaryDirectory() as folder:
        export = Path(folder) / "state"
        found = fetch(stack, place, export)
        try:
            content = read_export(export, stack.name, passphrase=read_passphrase(passphrase_file))
        except StateError as error:
            message = error.message.replace(str(export), f"the state in {place}")
            raise StateError(message, hint=error.hint) from None
    _check_gone(stack, file, content["stack_id"])
    if not accept(content):
        return ()
    with open_session(file, command="state import") as session:
        put_content(session.state, {**content, "resources": []})
    with open_session(file) as session:
        _write(session, tuple(_lost(session, wanted, found)))
    return finish(file, talk)


def _check_lost(stack: spec.Stack, file: Path) -> None:
    state = open_state(url_of(stack.state.url, file, stack.name), stack.name, create=False)
    try:
        check_empty(state)
    except StateError as error:
        hint = "to go back in time, leave out --from"
        raise StateError(f"{error.message}, so it is not lost", hint=hint) from None
    finally:
        state.close()


def _check_gone(stack: spec.Stack, file: Path, stack_id: str) -> None:
    state = draft(stack.name, stack_id)
    try:
        platform = Session(file, stack, state, keys=passing_key(stack_id)).platform
        there = sorted({one.machine for one in platform.found() if one.stack_id in ("", stack_id)})
    finally:
        state.close()
    if there:
        raise Refused(
            f"machines of {stack.name} are still there: {', '.join(there)}",
            hint="`pgstead adopt` takes them over, with their data",
        )


def _lost(session: Session, wanted: Wanted, found: Path | None) -> Iterator[Restoring]:
    """What each server lost. Which backup has it is asked once there are machines to ask."""
    keep = stamp()
    for target in targets(session, wanted.target):
        system = session.materials.recall(f"system/{target.name}")
        if system is None:
            raise Refused(f"{target.name} had no data yet when the state was stored")
        yield Restoring(
            target=target.name,
            machine="",
            backup="",
            backup_end=0.0,
            size=0,
            timeline="",
            moment=wanted.moment,
            point=wanted.point,
            keep=keep,
            system=system,
            folder=str(found) if found else None,
        )


# -- both ------------------------------------------------------------------------------------


def is_filling(file: Path) -> bool:
    """Whether data still has to come into the stack's new machines."""
    if not file.exists():
        return False
    with open_session(file) as session:
        return session.filling.exists()


def _read(session: Session) -> tuple[Restoring, ...]:
    with suppress(TypeError):
        return tuple(Restoring(**one) for one in session.filling.read())
    return ()


def _write(session: Session, plans: Sequence[Restoring]) -> None:
    session.filling.write([asdict(one) for one in plans])


def finish(file: Path, talk: Talk) -> tuple[Restored, ...]:
    """Make the machines, and restore what is still noted."""
    began = time.monotonic()
    done: list[Restored] = []
    with open_session(file) as session:
        needs_machines = _read(session) and not session.restoring.exists()
    if needs_machines:
        up(file, talk.asking)
    while True:
        with open_session(file, command=RESTORE) as session:
            planned, plans = unfinished(session), _read(session)
            if planned is None and not plans:
                break
            if planned is None:
                planned, plans = _planned(session, plans[0]), plans[1:]
                note(session, planned)  # from here on, an ordinary restore finishes it
                _write(session, plans)
            try:
                done.append(carry_out(session, planned, say=talk.say, tell=talk.tell, began=began))
            except NotReady:
                if not session.restoring.exists():  # the new machines are as empty as before
                    _write(session, (planned, *plans))
                raise
    with open_session(file, command=RESTORE) as session:
        session.filling.clear()
        talk.asking.warn(store(session))
        # A copy beside the original has a repository of its own, and nothing in it.
        for etcd in (one for one in clusters(session) if look(session, one).taken):
            words = f"`pgstead etcd restore {file} --server {etcd.name} --latest` brings its keys"
            talk.asking.warn((f"etcd cluster {etcd.name} is new and empty: {words}",))
    return tuple(done)


def _planned(session: Session, lost: Restoring) -> Restoring:
    """The plan as it is for the new machines."""
    if lost.origin is not None:  # targets are called as their stack is
        with open_session(Path(lost.origin[0])) as origin:
            names = [one.name for one in targets(origin)]
        target = targets(session)[names.index(lost.origin[1])]
        return replace(lost, target=target.name, machine=source(target), keep="")
    target = only_target(session, lost.target)
    found = replace(lost, machine=source(target))
    if lost.folder is not None and session.stack.backup and not session.stack.backup.repository:
        _bring_backups(session, Path(lost.folder))
    come_from(session, found)
    return make_plan(session, Wanted(lost.moment, lost.point, target.name), found)


def _bring_backups(session: Session, folder: Path) -> None:
    """Copy backups to where this machine keeps them: read as we are, written as the servers' user.

    What is there already stays.
    """
    place, acting = session.local_platform.backups, session.local_platform.account.acting
    with explained(folder):
        for source in sorted(folder.rglob("*")) if folder != place else ():
            target = place / source.relative_to(folder)
            if source.is_symlink():
                link = source.readlink()
                with acting(), suppress(FileExistsError):
                    target.symlink_to(link)
            elif source.is_dir():
                with acting():
                    target.mkdir(mode=0o750, exist_ok=True)
            else:
                with (
                    source.open("rb") as old,
                    acting(),
                    suppress(FileExistsError),
                    target.open("xb") as new,
                ):
                    copyfileobj(old, new, 1 << 20)
                    # By the times of its files an archive tells when each timeline began.
                    new.flush()
                    at = os.fstat(old.fileno()).st_mtime_ns
                    os.utime(target, ns=(at, at))
