"""A stack's folder in a repository: its stored state, its clusters, and whether it takes writes.

NAME-ID/state                     the stack's state, encrypted
NAME-ID/state-DIGEST              an earlier one, which may hold another key
NAME-ID/CLUSTER/backup/SYSTEM     pgBackRest's stanza for each system identifier
NAME-ID/CLUSTER/archive/SYSTEM
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from typing import Any

from pgstead.agent.backups.repository import check_mounted
from pgstead.agent.backups.server import Failure, Server, checked
from pgstead.agent.backups.storage import Storage, storage_of
from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import run_program

STORED_STATE = "state"


def digest_of_state(text: str) -> str:
    """What tells one stored state from another."""
    return hashlib.sha256(text.encode()).hexdigest()


def keep_state(server: Server, *, replaces: str, spare: bool = False) -> str | None:
    """Store the note `state`, if the stored state is missing or has the digest `replaces`.

    Any other is given back and not replaced. With `spare`, the replaced one stays beside the new.
    """
    text = read_text(server.note(STORED_STATE))
    server.forget(STORED_STATE)
    if text is None:
        raise Failure(f"cannot read {server.note(STORED_STATE)}")
    check_mounted(server)
    storage, path = storage_of(server), f"{server.place}/{STORED_STATE}"
    there = storage.get(path)
    if there is not None:
        former = there.decode(errors="replace")
        if digest_of_state(former) != replaces:
            return former
        if spare:
            storage.put(f"{path}-{replaces[:8]}", there)
    storage.put(path, text.encode())
    return None


def probe_repository(
    server: Server, *, write: str = "", collect: Sequence[str] = (), others: Sequence[str] = ()
) -> list[str]:
    """Read the repository, and `write` a file; or `collect` such files, and give the missing.

    The file must not appear in the `others`, the stack's folders in its other repository.
    """
    check_mounted(server)
    storage, folder = storage_of(server), f"{server.place}/{server.cluster}"
    if not collect:
        storage.names(folder)  # some servers would create a missing bucket at the first write
    if write:
        _check_pgbackrest(server)
        storage.put(f"{folder}/.{write}", write.encode())
    for other in set(others) - {server.place}:
        if os.path.exists(f"{other}/{server.cluster}/.{write}"):
            storage.remove(f"{folder}/.{write}")
            raise Failure(f"it is the same folder as the other repository's, {other}")
    missing = [one for one in collect if storage.get(f"{folder}/.{one}") != one.encode()]
    for one in set(collect) - set(missing):
        storage.remove(f"{folder}/.{one}")
    return missing


def _check_pgbackrest(server: Server) -> None:
    """It checks certificates and host keys in its own way. It may not be installed yet."""
    if server.kind != "folder" and shutil.which(server.pgbackrest):
        words = [server.pgbackrest, f"--config={server.conf}", "--io-timeout=10", "repo-ls"]
        checked(run_program(words, {**os.environ, "LC_ALL": "C"}, 60))


def survey_repository(server: Server, *, top: str, stack: str) -> list[dict[str, Any]]:
    """`survey_folders` in the repository of a server's configuration."""
    return survey_folders(storage_of(server), top, stack)


def survey_folders(storage: Storage, top: str, stack: str) -> list[dict[str, Any]]:
    """The stored states and the clusters of all stacks of that name; nothing is decrypted.

    `top` is the repository, or one stack's folder.
    """
    found = []
    for folder in _stack_folders(storage, top, stack):
        names = storage.names(folder)
        states = [one for one in names if re.fullmatch(rf"{STORED_STATE}([-.]\w+)?", one)]
        texts = ((storage.get(f"{folder}/{one}") or b"").decode(errors="replace") for one in states)
        clusters = [
            _survey_cluster(storage, f"{folder}/{name}", system)
            for name in names
            if name not in states and not name.startswith(".")
            for system in storage.names(f"{folder}/{name}/backup")
            if system.isdigit()
        ]
        found.append({"folder": folder, "states": list(texts), "clusters": clusters})
    return found


def _stack_folders(storage: Storage, top: str, stack: str) -> Iterator[str]:
    """`shop-yesterday` may share a repository with `shop`, whose folders are called shop-ID."""
    names = storage.names(top)
    own = [one for one in names if re.fullmatch(rf"{re.escape(stack)}-[0-9a-f]{{8}}", one)]
    for folder in [f"{top}/{one}" for one in own] or [top]:
        inside = storage.names(folder) if own else names
        # The platform local keeps backups beside the machines.
        if "backups" in inside and "backup" not in storage.names(f"{folder}/backups"):
            yield f"{folder}/backups"
        elif own or STORED_STATE in inside:
            yield folder


def _survey_cluster(storage: Storage, folder: str, system: str) -> dict[str, Any]:
    names = storage.names(f"{folder}/backup/{system}")
    infos = (f"{folder}/backup/{system}/backup.info{end}" for end in ("", ".copy"))
    return {
        "target": os.path.basename(folder),
        "system": system,
        "labels": [one for one in names if re.match(r"\d{8}-\d{6}F", one)],
        "archives": storage.names(f"{folder}/archive/{system}"),
        "infos": [base64.b64encode(storage.get(one) or b"").decode() for one in infos],
    }
