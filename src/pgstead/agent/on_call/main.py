"""pgstead-host [--stack NAME] [COMMAND [ARGUMENT...]]: the cluster's state, and its tools."""

from __future__ import annotations

import glob
import os
import shutil
import signal
import sys
from typing import NoReturn

from pgstead.agent.backups.server import Failure
from pgstead.agent.common.process import run_program
from pgstead.agent.common.wait import ask_all
from pgstead.agent.on_call.cards import CARDS, COMMAND, PROGRAM_FILE, Card, load_cards
from pgstead.agent.on_call.history import archives_of, show_history
from pgstead.agent.on_call.status import STATUS_SECONDS, show_status
from pgstead.agent.on_call.tools import TOOLS, become

USAGE = """\
Usage: pgstead-host [--stack NAME] [COMMAND [ARGUMENT...]]

  status                    the cluster's state, and what is wrong; the default
  history [-n NUMBER]       what has happened: commands, new leaders, alerts, backups, reboots
  psql ...                  psql as the superuser, on this host's server
  patronictl ...            e.g. list, history, switchover
  etcdctl ...               e.g. endpoint status -w table
  pgbackrest ...            e.g. info, check
  logs [SERVICE...] ...     the journal, with journalctl's options, e.g. -f or --since -10min

Arguments and exit codes are the tool's own. `status` exits with 1 if it finds a problem.
--stack is needed for the tools if this host has several stacks. The command uses sudo.
"""

CANNOT_RUN = 2


def programs_here(folder: str = CARDS) -> dict[str, str]:
    """For each stack on this host, its newest copy of this program."""
    files = sorted(glob.glob(f"{folder}/*/*/{PROGRAM_FILE}"), key=os.path.getmtime)
    return dict(sorted({file.split("/")[-3]: file for file in files}.items()))


def parse(words: list[str]) -> tuple[str | None, str, list[str]]:
    """The stack, the command, and its arguments."""
    stack = None
    if words and words[0].startswith("--stack="):
        stack, words = words[0].partition("=")[2], words[1:]
    elif words[:1] == ["--stack"]:
        if not words[1:]:
            raise Failure("--stack needs a name")
        stack, words = words[1], words[2:]
    command, *rest = words or ["status"]
    if command in ("help", "-h", "--help"):
        return stack, "help", []
    if command not in ("status", "history", *TOOLS):
        known = ", ".join(("status", "history", *TOOLS))
        raise Failure(f"there is no command {command}", hint=f"there are {known}")
    if command == "status" and rest:
        raise Failure("status takes no arguments", hint="--stack NAME comes before the command")
    return stack, command, rest


def _replace_by(words: list[str], environment: dict[str, str] | None = None) -> NoReturn:
    for one in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and so would the program
        signal.signal(one, signal.SIG_DFL)
    try:
        os.execvpe(words[0], words, {**os.environ, **(environment or {})})  # noqa: S606
    except OSError as error:
        raise Failure(f"cannot start {words[0]}: {error.strerror}") from None


def _through_sudo(words: list[str]) -> NoReturn:
    """The servers' settings hold passwords, so only root and their own users can read them."""
    sudo = shutil.which("sudo")
    if sudo is None:
        raise Failure("this needs root, and there is no sudo", hint="run it as root")
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        done = run_program([sudo, "-n", COMMAND, "help"])
        if done.returncode != 0:
            raise Failure(
                f"this needs root; {done.stderr.strip()}",
                hint="use `ssh -t`, so that sudo can ask for a password, or log in as root",
            ) from None
    _replace_by([sudo, COMMAND, *words])


def _show_all(programs: dict[str, str]) -> int:
    """The status of each stack. They are asked at the same time, so that waits do not add up."""
    commands = [[sys.executable, "-IS", file, "--stack", name] for name, file in programs.items()]
    codes: list[int] = []
    for name, done in zip(programs, ask_all(run_program, commands, STATUS_SECONDS + 1.5)):
        print("\n" * bool(codes), end="")
        if isinstance(done, Exception):
            print(f"Stack {name}: {done}")
            codes.append(1)
        else:
            print(done.stdout, end="", flush=True)
            print(done.stderr, end="", file=sys.stderr, flush=True)
            codes.append(abs(done.returncode))
    return max(codes)


def _history(cards: list[Card], arguments: list[str]) -> int:
    if archives_of(cards):
        return show_history(archives_of(cards), arguments)
    hint = "run it on a host with PostgreSQL, or run `pgstead history`"
    raise Failure("no agent keeps a timeline on this host", hint=hint)


def _carry_out(words: list[str]) -> int:
    stack, command, rest = parse(words)
    if command == "help":
        print(USAGE, end="")
        return 0
    if os.geteuid() != 0:
        _through_sudo(words)
    programs = programs_here()
    names = ", ".join(programs)
    if stack is None and len(programs) > 1:
        if command != "status":
            hint = f"choose one: pgstead-host --stack {next(iter(programs))} {command}"
            raise Failure(f"this host has several stacks: {names}", hint=hint)
        return _show_all(programs)
    stack = next(iter(programs), "") if stack is None else stack
    if stack not in programs:
        raise Failure(f"this host has no stack {stack}", hint=f"it has {names or 'none'}")
    if programs[stack] != __file__:  # it may be of another release
        _replace_by([sys.executable, "-IS", programs[stack], "--stack", stack, command, *rest])
    cards = load_cards(stack)
    if not cards:
        raise Failure(f"the stack {stack} is not complete on this host", hint="run `pgstead up`")
    if command == "status":
        os.chdir("/")
        return show_status(cards)
    if command == "history":
        return _history(cards, rest)
    call = TOOLS[command](cards, rest)
    become(call.user)
    _replace_by(call.words, call.environment)


def main(words: list[str]) -> int:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/local/bin:/usr/sbin"
    try:
        code = _carry_out(words)
        sys.stdout.flush()
    except Failure as error:
        hint = f"\nhint: {error.hint}" if error.hint else ""
        print(f"pgstead-host: {error.message}{hint}", file=sys.stderr, flush=True)
        return CANNOT_RUN
    except BrokenPipeError:
        return CANNOT_RUN
    return code


if __name__ == "__main__":
    os._exit(main(sys.argv[1:]))  # threads may still wait for a server
