"""package_folder LINK: install the package in LINK.json, and let LINK point to its folder.

A package travels and is compared as one text, which `pack` makes. Its folder is named by that
text's digest. The folders beside it are removed once no link and no launcher names them.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import marshal
import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress

from pgstead.agent.common.files import read_text, remove_file, sync_folder, write_durably

_VERSION_LENGTH = 12


def pack(files: Mapping[str, str]) -> str:
    """The package with those texts, by their paths within its folder."""
    return json.dumps(files, sort_keys=True)


def version_of(content: str) -> str:
    """The name of a package's folder."""
    return hashlib.sha256(content.encode()).hexdigest()[:_VERSION_LENGTH]


def installed(link: str) -> str:
    """The package that a link points to now. Any other damage shows as a further file."""
    files = {name: read_text(f"{link}/{name}") or "" for name in _named(link, ".py")}
    readable = os.stat(link).st_mode & 0o444
    paths = (os.path.dirname(link), *_paths(link))
    closed = [path for path in paths if readable & ~_mode(path)]
    return pack({**files, **dict.fromkeys((*closed, *_broken_bytecode(link)), "")})


def _paths(folder: str) -> Iterator[str]:
    for place, _, names in os.walk(folder):
        yield from (*(f"{place}/{name}" for name in names), place)


def _named(folder: str, ending: str) -> list[str]:
    return [path[len(folder) + 1 :] for path in _paths(folder) if path.endswith(ending)]


def _mode(path: str) -> int:
    with suppress(FileNotFoundError):  # a draft of bytecode, by a program that starts
        return os.stat(path).st_mode
    return 0o777


def _broken_bytecode(folder: str) -> Iterator[str]:
    """Python checks only the first 16 bytes, and fails at the import if the rest is cut off."""
    for name in _named(folder, f".{sys.implementation.cache_tag}.pyc"):
        try:
            with open(f"{folder}/{name}", "rb") as file:
                marshal.loads(file.read()[16:])  # noqa: S302 - Python does the same with it
        except (OSError, EOFError, ValueError, TypeError):
            yield name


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
        os.chmod(versions, mode)
        if not os.path.islink(link):  # a copy that follows links leaves a folder
            shutil.rmtree(link, ignore_errors=True)
        remove_file(f"{link}.new")
        os.symlink(version, f"{link}.new")
        os.replace(f"{link}.new", link)
        sync_folder(versions)
        _remove_unused(versions)
    finally:
        os.close(lock)


def _write(folder: str, files: Mapping[str, str], mode: int, *, compiled: bool) -> None:
    for name in {*_named(folder, ".py"), *_broken_bytecode(folder)} - set(files):
        remove_file(f"{folder}/{name}")
    changed = [name for name, text in files.items() if read_text(f"{folder}/{name}") != text]
    for name in changed:
        os.makedirs(os.path.dirname(f"{folder}/{name}"), exist_ok=True)
        write_durably(f"{folder}/{name}", files[name], mode & 0o666, only_writer=True, sync=False)
    if compiled:
        import compileall  # noqa: PLC0415 - slow to import

        compileall.compile_dir(folder, quiet=2)
    for path in _paths(folder):  # after the last write, one flush serves most files
        with suppress(FileNotFoundError):
            os.chmod(path, mode if os.path.isdir(path) else mode & 0o666)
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
