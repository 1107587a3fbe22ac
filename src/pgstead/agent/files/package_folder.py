"""package_folder LINK: install the package in LINK.json, and let LINK point to its folder.

A package travels and is compared as one text, which `pack` makes. Its folder is named by that
text's digest. The folders beside it are removed once no link and no launcher names them.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import re
import shutil
import sys
from collections.abc import Mapping
from contextlib import suppress

from pgstead.agent.common.files import read_text, remove_file, sync_folder, write_durably

_VERSION_LENGTH = 12


def pack(files: Mapping[str, str]) -> str:
    """The package with those texts, by their paths within its folder."""
    return json.dumps(files, sort_keys=True)


def version_of(content: str) -> str:
    """The name of a package's folder."""
    return hashlib.sha256(content.encode()).hexdigest()[:_VERSION_LENGTH]


def installed(folder: str) -> str:
    """The package that is in a folder now."""
    return pack({name: read_text(f"{folder}/{name}") or "" for name in _python_files(folder)})


def _python_files(folder: str) -> list[str]:
    paths = (f"{place}/{name}" for place, _, names in os.walk(folder) for name in names)
    return [path[len(folder) + 1 :] for path in paths if path.endswith(".py")]


def install(link: str, content: str, mode: int, *, compiled: bool = False) -> None:
    """Install a package, or repair it. Raises `OSError`.

    `mode` is that of its folders. It is `compiled` for users who cannot store bytecode there.
    """
    versions = os.path.dirname(link)
    lock = os.open(versions, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        version = version_of(content)
        _write(f"{versions}/{version}", json.loads(content), mode, compiled=compiled)
        remove_file(f"{link}.new")
        os.symlink(version, f"{link}.new")
        os.replace(f"{link}.new", link)
        sync_folder(versions)
        _remove_unused(versions)
    finally:
        os.close(lock)


def _write(folder: str, files: Mapping[str, str], mode: int, *, compiled: bool) -> None:
    for name in set(_python_files(folder)) - set(files):
        remove_file(f"{folder}/{name}")
    changed = [name for name, text in files.items() if read_text(f"{folder}/{name}") != text]
    for name in changed:
        os.makedirs(os.path.dirname(f"{folder}/{name}"), exist_ok=True)
        write_durably(f"{folder}/{name}", files[name], mode & 0o666, only_writer=True, sync=False)
    if compiled:
        import compileall  # noqa: PLC0415 - slow to import

        compileall.compile_dir(folder, quiet=2)
    for place, _, names in os.walk(folder):  # after the last write, one flush serves most files
        os.chmod(place, mode)
        for path in (*(f"{place}/{name}" for name in names), place):
            with suppress(FileNotFoundError):  # a draft of bytecode, by a program that starts
                sync_folder(path)


def _remove_unused(versions: str) -> None:
    paths = [f"{versions}/{name}" for name in os.listdir(versions)]
    named = [os.readlink(path) for path in paths if os.path.islink(path)]
    above = os.path.dirname(versions)
    launchers = (name for name in os.listdir(above) if name.endswith(".py"))
    named += [read_text(f"{above}/{name}") or "" for name in launchers]
    for name in os.listdir(versions):
        is_version = re.fullmatch(f"[0-9a-f]{{{_VERSION_LENGTH}}}", name)
        if is_version and not any(name in text for text in named):
            shutil.rmtree(f"{versions}/{name}", ignore_errors=True)


def main(link: str) -> None:
    os.umask(0o022)
    content = read_text(f"{link}.json")
    if content is not None:  # otherwise a run at the same time has installed it
        install(link, content, 0o755, compiled=True)
        remove_file(f"{link}.json")


if __name__ == "__main__":
    try:
        main(sys.argv[1])
    except OSError as error:
        sys.exit(f"{error.filename or sys.argv[1]}: {error.strerror}")
