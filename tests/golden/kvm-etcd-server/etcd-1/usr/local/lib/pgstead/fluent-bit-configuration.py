"""Keeps fluent-bit's configuration current from an etcd prefix or a git repository.

    fluent-bit-configuration.py SETTINGS [--defaults | --once]

Each version is a folder of its own; `current` is a link to the newest one, changed at once
or not at all. `--defaults` makes a first version that refers to the machine's own files,
unless there is one; `--once` looks once instead of again and again.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any

"""Reads and writes files. A reader sees the old content or the new one, never a part."""


import errno
import os
from contextlib import suppress

_PRIVATE = 0o600


def read_text(path: str | os.PathLike[str]) -> str | None:
    """The text of a file; None if it cannot be read."""
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
    return None


def write_durably(
    path: str | os.PathLike[str],
    content: str | bytes,
    mode: int = _PRIVATE,
    *,
    owner: tuple[int, int] | None = None,
    overwrite: bool = True,
    only_writer: bool = False,
    sync: bool = True,
) -> None:
    """Write a file whole or not at all, so that it survives a loss of power. Raises `OSError`.

    No link is followed, so root may write in a folder of another user. A file's `only_writer` uses
    one name for its draft, so that kills leave no more than one. Without `sync`, the call does not
    wait for the disk: that is for progress and caches, which a loss of power may empty.
    """
    folder, name = os.path.split(path)
    draft = os.path.join(folder, f".{name}.new" if only_writer else f".new-{os.urandom(8).hex()}")
    data = content.encode(errors="surrogateescape") if isinstance(content, str) else content
    remove_file(draft)
    try:
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _PRIVATE), "wb") as file:
            file.write(data)
            file.flush()
            if owner:
                os.fchown(file.fileno(), *owner)
            if mode != _PRIVATE:  # a network share with backups may refuse any chmod
                os.fchmod(file.fileno(), mode)
            if sync:
                os.fsync(file.fileno())
        (os.replace if overwrite else os.link)(draft, path)
    finally:
        with suppress(OSError):
            os.unlink(draft)
    if sync:
        sync_folder(folder or ".")


def sync_folder(folder: str | os.PathLike[str]) -> None:
    """Write the names in a folder to disk, where that is possible (as PostgreSQL's fsync_fname)."""
    try:
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EBADF, errno.EINVAL):
            raise


def remove_file(path: str | os.PathLike[str]) -> None:
    """Remove a file or a link, if it is there."""
    with suppress(FileNotFoundError):
        os.unlink(path)
"""Starts programs, and ends them."""


import os
import pwd
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

Child = subprocess.Popen[bytes]
Completed = subprocess.CompletedProcess[str]

TIMED_OUT = 124
"""The exit code of a program that was ended because its time was over, as with timeout(1)."""


def start_program(
    argv: Sequence[object], environment: Mapping[str, str] | None = None, **options: Any
) -> Child:
    """Start a program without input, with pipes for its output. `options` are those of `Popen`."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(list(map(str, argv)), env=environment, **{**streams, **options})


def run_program(
    argv: Sequence[object],
    environment: Mapping[str, str] | None = None,
    seconds: float | None = None,
    stdin: str = "",
    *,
    errors: str = "replace",
    **options: Any,
) -> Completed:
    """Run a program to its end. Raises `OSError` if it cannot be started.

    With `seconds`, it leads a session, so that its children end with it when the time is over.
    Without them it stays in this process group. `errors` is for output that is not UTF-8.
    """
    options = {"stdin": subprocess.PIPE, "start_new_session": seconds is not None, **options}
    process = start_program(argv, environment, **options)
    try:
        output = process.communicate(stdin.encode(errors=errors), seconds)
    except subprocess.TimeoutExpired:
        late = f"{os.path.basename(str(argv[0]))} did not end within {seconds:g} s"
        return Completed(process.args, TIMED_OUT, "", late)
    finally:
        end_process(process)
    texts = ((stream or b"").decode(errors=errors) for stream in output)
    return Completed(process.args, process.returncode, *texts)


def run_attached(argv: Sequence[str]) -> int:
    """Run a program with the input and output of this one, and give its exit code."""
    return subprocess.call(argv)


def output_or_exit(*argv: str) -> str:
    """What a program prints. If it fails, this one ends with the reason."""
    done = run_program(argv)
    if done.returncode != 0:
        sys.exit(f"{argv[0]} failed: {reason_of(done)}")
    return done.stdout


def time_limited(argv: Sequence[str], seconds: int, grace: int = 5) -> list[str]:
    """A command line whose time limit holds even if the caller is killed."""
    return ["timeout", "-k", str(grace), str(seconds), *argv]


def has_ended(process: Child, seconds: float = 0) -> bool:
    """Whether a child has ended, or does within these seconds."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode is not None


def end_process(process: Child) -> None:
    """End a child unless it has ended, with its process group if it leads one."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        if process.poll() is None:
            with suppress(ProcessLookupError):
                leads = os.getpgid(process.pid) == process.pid
                (os.killpg if leads else os.kill)(process.pid, number)
            has_ended(process, 2)
    for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
        with suppress(OSError):
            pipe.close()


def send_signal(pid: int, number: int) -> None:
    """Send a signal to a process, unless it has ended."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def reason_of(done: Completed) -> str:
    """Why a program failed, in one line of its own words."""
    lines = [line.strip() for line in (done.stderr or done.stdout).splitlines() if line.strip()]
    # pgBackRest's error may be followed by many hints.
    errors = [line for line in lines[:-3] if "ERROR: " in line]
    return "; ".join((*errors[-1:], *lines[-3:])) or f"exit code {done.returncode}"


def become_user(name: str) -> None:
    """Be that user from now on, if this is root. Raises `KeyError` if there is no such user."""
    if os.geteuid() == 0 and (user := pwd.getpwnam(name)).pw_uid != 0:
        os.initgroups(name, user.pw_gid)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
        os.environ.update(HOME=user.pw_dir, USER=name, LOGNAME=name)

INDEX = "index.conf"
SECONDS = 60
"""How long a program that fetches may take."""

Files = dict[str, bytes]
"""The configuration's files: relative path -> content."""


class Refused(Exception):
    """What was fetched cannot be taken; the configuration stays as it is."""


def main(arguments: Sequence[str]) -> int:
    """Run as the command line says; 0 if all went well."""
    settings = json.loads(Path(arguments[0]).read_text(encoding="utf-8"))
    if "--defaults" in arguments[1:]:
        if not (Path(settings["current"]) / INDEX).exists():
            install(settings, defaults(settings))
        return 0
    if "--once" in arguments[1:]:
        return 0 if look(settings) else 1
    never = threading.Event()
    while not never.wait(settings["interval"] if look(settings) else settings["interval"] / 2):
        pass
    return 0


def look(settings: Mapping[str, Any]) -> bool:
    """Fetch the configuration, and bring a newer one into effect; whether that went well."""
    try:
        files = fetch(settings)
        if install(settings, files):
            run(settings["reload"])
            say("took a newer configuration: " + ", ".join(sorted(files)))
    except (Refused, OSError, ValueError) as error:
        say(f"kept the configuration: {error}")
        return False
    return True


def fetch(settings: Mapping[str, Any]) -> Files:
    """The files as they are there now. Raises `Refused` and what programs raise."""
    if settings["source"] == "etcd":
        files = from_etcd(settings["etcd"])
    else:
        files = from_git(settings["git"], Path(settings["state"]))
    if INDEX not in files:
        raise Refused("there is no " + INDEX)
    return files


def defaults(settings: Mapping[str, Any]) -> Files:
    """A version that refers to the machine's own files."""
    parts = ("service", "inputs", "output")
    lines = ["@INCLUDE {}/fluent-bit-{}.conf\n".format(settings["defaults"], p) for p in parts]
    return {INDEX: "".join(lines).encode()}


def install(settings: Mapping[str, Any], files: Files) -> bool:
    """Make those files the current version; False if they are so already."""
    current = Path(settings["current"])
    versions = current.parent / "versions"
    target = versions / digest(files)
    if target.is_dir() and current.is_symlink() and current.resolve() == target.resolve():
        return False
    versions.mkdir(mode=0o700, exist_ok=True)
    if not target.is_dir():
        fresh = Path(tempfile.mkdtemp(prefix=".new-", dir=str(versions)))
        write(fresh, files)
        fresh.rename(target)
    link = versions / ".current"
    remove_file(link)
    link.symlink_to(target)
    link.replace(current)
    for old in versions.iterdir():
        if old != target:
            shutil.rmtree(str(old), ignore_errors=True)
    return True


def write(folder: Path, files: Files) -> None:
    """Write the files below a folder that only root may read."""
    for name, content in files.items():
        place = folder / name
        place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_durably(place, content)


def digest(files: Files) -> str:
    """A name for exactly those files."""
    found = hashlib.sha256()
    for name in sorted(files):
        for part in (name.encode(), files[name]):
            found.update(str(len(part)).encode() + b":" + part)
    return found.hexdigest()[:24]


def inside(name: str) -> str:
    """A relative path below a folder, and not above it. Raises `Refused` for another one."""
    place = PurePosixPath(name.lstrip("/"))
    if not place.parts or ".." in place.parts:
        raise Refused("not a path of a file: " + repr(name))
    return str(place)


# -- etcd


def from_etcd(etcd: Mapping[str, Any]) -> Files:
    """The values below a prefix; the rest of each key is a file's path."""
    words = [etcd.get("etcdctl", "/usr/bin/etcdctl")]
    words += ["--endpoints=" + ",".join(etcd["endpoints"]), "--cacert=" + etcd["ca"]]
    if "certificate" in etcd:
        words += ["--cert=" + etcd["certificate"], "--key=" + etcd["key"]]
    words += ["--write-out=json", "get", "--prefix", "--", etcd["prefix"]]
    secret = {"ETCDCTL_USER": etcd["user"]} if "user" in etcd else {}
    found = json.loads(run(words, ETCDCTL_API="3", **secret))
    files = {}
    for pair in found.get("kvs", ()):
        name = base64.b64decode(pair["key"]).decode()[len(etcd["prefix"]) :]
        files[inside(name)] = base64.b64decode(pair.get("value", ""))
    return files


# -- git


def from_git(git: Mapping[str, Any], state: Path) -> Files:
    """The files of a folder at a branch's or tag's newest commit, its signature checked."""
    repository = str(state / "repository")
    run(["git", "init", "--quiet", "--bare", repository])
    with tempfile.TemporaryDirectory(dir=str(state)) as folder:
        ssh = {"GIT_SSH_COMMAND": ssh_command(git, Path(folder))} if "ssh_key" in git else {}
        words = ["fetch", "--quiet", "--no-tags", "--depth=1", git["repo"], git["ref"]]
        run(["git", "--git-dir", repository, *words], GIT_TERMINAL_PROMPT="0", **ssh)
        verify(git["trusted_keys"], repository, Path(folder))
    return read_commit(repository, git["path"].strip("/"))


def read_commit(repository: str, below: str) -> Files:
    """The files of a folder as the fetched commit has them; links are left out."""
    tree = "FETCH_HEAD^{commit}:" + below if below else "FETCH_HEAD^{commit}"
    git = ["git", "--git-dir", repository]
    files = {}
    for line in run([*git, "ls-tree", "-r", "-z", tree]).split(b"\0"):
        kind, _, name = line.decode().partition("\t")
        if kind.startswith("100"):
            files[inside(name)] = run([*git, "cat-file", "blob", kind.split()[2]])
    return files


def verify(keys: Sequence[str], repository: str, folder: Path) -> None:
    """Raise `Refused` if keys are given, and none of them signed the fetched commit."""
    if not keys:
        return
    home = folder / "gnupg"
    home.mkdir(mode=0o700)
    gpg = {"GNUPGHOME": str(home)}
    try:
        for key in keys:
            run(["gpg", "--batch", "--quiet", "--no-autostart", "--import", key], **gpg)
        run(["git", "--git-dir", repository, "verify-commit", "FETCH_HEAD^{commit}"], **gpg)
    except Refused as error:
        raise Refused(f"no trusted key signed the commit: {error}") from None


def ssh_command(git: Mapping[str, Any], folder: Path) -> str:
    """The SSH client, with the key given, that talks to the known server alone."""
    known = folder / "known_hosts"
    known.write_text(known_hosts(git["repo"], git["host_key"]), encoding="utf-8")
    options = {
        "IdentitiesOnly": "yes",
        "BatchMode": "yes",
        "StrictHostKeyChecking": "yes",
        "UserKnownHostsFile": str(known),
        "GlobalKnownHostsFile": "/dev/null",
    }
    words = ["ssh", "-i", git["ssh_key"]]
    words += [word for name, value in options.items() for word in ("-o", name + "=" + value)]
    words += ["-l", git["ssh_user"]] if git["ssh_user"] else []
    return " ".join(words)


def known_hosts(repo: str, host_key: str) -> str:
    """Lines for ssh's file of known hosts: the key itself, or those of that fingerprint."""
    host, port = server(repo)
    name = host if port == "22" else f"[{host}]:{port}"
    if not host_key.startswith("SHA256:"):
        return f"{name} {host_key}\n"
    lines = run(["ssh-keyscan", "-p", port, "--", host]).decode().splitlines()
    keys = [line.split()[1:3] for line in lines if line and not line.startswith("#")]
    matching = ["{} {} {}\n".format(name, *key) for key in keys if fingerprint(key[1]) == host_key]
    if not matching:
        raise Refused(f"no host key of {host} has the fingerprint {host_key}")
    return "".join(matching)


def fingerprint(key: str) -> str:
    """The fingerprint of a public key in base64, as OpenSSH writes it."""
    value = hashlib.sha256(base64.b64decode(key)).digest()
    return "SHA256:" + base64.b64encode(value).decode().rstrip("=")


def server(repo: str) -> list[str]:
    """Host and port of `ssh://user@host:port/path` or `user@host:path`."""
    if "://" not in repo:
        return [repo.partition(":")[0].rpartition("@")[2], "22"]
    place = repo.partition("://")[2].partition("/")[0].rpartition("@")[2]
    host, _, port = place.partition(":")
    return [host, port or "22"]


# -- running


def run(words: Sequence[str], **environment: str) -> bytes:
    """A program's output. Raises `Refused` if it fails; secrets go by the environment only."""
    done = run_program(words, {**os.environ, **environment}, SECONDS, errors="surrogateescape")
    if done.returncode != 0:
        said = done.stderr.encode(errors="replace").decode().split()
        raise Refused(f"{words[0]} ended with {done.returncode}: {' '.join(said)}")
    return done.stdout.encode(errors="surrogateescape")


def say(text: str) -> None:
    """A line for the journal."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
