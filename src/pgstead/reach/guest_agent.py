"""Into a guest by the QEMU guest agent: it needs the hypervisor, but no network.

The agent takes one JSON command and gives one JSON answer
(https://www.qemu.org/docs/master/interop/qemu-ga-ref.html).
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from pgstead import agent, debug_log
from pgstead.errors import NotReady, PlatformError
from pgstead.reach.base import Finished, logged
from pgstead.reach.guest import (
    SAY_LATE,
    GuestReach,
    Text,
    bounded,
    check_written,
    described,
    from_file,
    is_late,
    late,
    script,
)
from pgstead.run import outcome
from pgstead.waiting import wait, waiting_for_command

Call = Callable[[str], str]
"""Sends one command as JSON text, gives the answer's. Raises `PlatformError`."""

CHUNK = 256 * 1024
"""Bytes of a file per command: well below the limits of the agent and of libvirt."""

ANSWER_SECONDS = 30
"""For the agent to answer at all."""

WRITE_SECONDS = 60.0
POLL = (0.02, 0.5)
"""First and longest pause, in seconds, between two looks at whether a command has ended."""

_NEW_PART = "mktemp -p /run 2>/dev/null || mktemp"
"""The agent follows links, so it writes only where nobody else can replace the file."""


@dataclass(frozen=True)
class AgentTransport:
    """Implements `reach.guest.Transport`; the agent itself is root."""

    machine: str
    call: Call

    def execute(self, argv: Sequence[str], *, timeout: float) -> Finished:
        """Run a command; see `reach.guest.Transport.execute`."""
        # By a shell: for it, a missing program is an exit code and not an error of the agent.
        path, *words = script(f'"$@"; {SAY_LATE}; exit $code', *bounded(argv, timeout))
        with debug_log.call(f"guest agent {logged(self.machine, argv)}") as call:
            started = self._ask("guest-exec", {"path": path, "arg": words, "capture-output": True})
            done = self._ended(_number(started, "pid"), argv, timeout)
            call.outcome = outcome(done.code, done.stderr)
        if is_late(done.code, done.stderr):
            raise late(self.machine, argv, timeout)
        return done

    def write_all(self, files: Sequence[Text]) -> None:
        """Write many files. The agent has no standard input to offer, so they come in a file."""
        what = described(files)
        part = self._settled(what, script(_NEW_PART)).stdout.strip()
        try:
            with debug_log.call(f"guest agent on {self.machine}: send {what}"):
                self._fill(part, json.dumps(list(files)).encode())
            self._settled(what, from_file(part, agent.command("files/write_all.py")))
        except BaseException:
            with suppress(PlatformError):  # the first error is the one to report
                self.execute(["rm", "-f", "--", part], timeout=WRITE_SECONDS)
            raise

    def close(self) -> None:
        """Nothing is kept open."""

    def _settled(self, path: str, argv: Sequence[str]) -> Finished:
        return check_written(self.machine, path, self.execute(argv, timeout=WRITE_SECONDS))

    def _fill(self, path: str, data: bytes) -> None:
        handle = self._ask("guest-file-open", {"path": path, "mode": "w"})
        try:
            for start in range(0, len(data), CHUNK):
                self._write_chunk(handle, data[start : start + CHUNK])
            self._ask("guest-file-flush", {"handle": handle})
        finally:
            self._ask("guest-file-close", {"handle": handle})

    def _write_chunk(self, handle: object, chunk: bytes) -> None:
        while chunk:
            words = {"handle": handle, "buf-b64": base64.b64encode(chunk).decode()}
            count = _number(self._ask("guest-file-write", words), "count")
            if count <= 0:
                raise self._odd("it wrote nothing")
            chunk = chunk[count:]

    def _ended(self, pid: int, argv: Sequence[str], timeout: float) -> Finished:
        ended = partial(self._finished, pid)
        deadline = timeout + ANSWER_SECONDS
        try:
            with waiting_for_command(self.machine, deadline):
                return wait(ended, deadline=deadline, what="the command", interval=POLL)
        except NotReady as error:
            raise late(self.machine, argv, timeout) from error

    def _finished(self, pid: int) -> Finished | None:
        """How a command ended; None while it runs."""
        status = self._ask("guest-exec-status", {"pid": pid})
        if not isinstance(status, dict) or "exited" not in status:
            raise self._odd(f"{status!r} is no status")
        if not status["exited"]:
            return None
        if status.get("out-truncated") or status.get("err-truncated"):
            raise self._odd("a command wrote more than the agent keeps")
        code = status.get("exitcode", -int(status.get("signal", 1)))
        return Finished(int(code), _text(status.get("out-data")), _text(status.get("err-data")))

    def _ask(self, command: str, arguments: Mapping[str, object]) -> Any:
        match _parsed(self.call(json.dumps({"execute": command, "arguments": arguments}))):
            case {"return": result}:
                return result
            case {"error": {"desc": description}}:
                raise self._odd(str(description))
            case answer:
                raise self._odd(f"{answer!r} is no answer")

    def _odd(self, why: str) -> PlatformError:
        return PlatformError(
            f"the guest agent of machine {self.machine} failed: {why}",
            hint="look at `journalctl -u qemu-guest-agent` on the machine",
        )


def agent_reach(machine: str, call: Call, text: Callable[[str], str] = str) -> GuestReach:
    """Into the guest by its agent; `text` replaces tokens."""
    return GuestReach(AgentTransport(machine, call), text)


def libvirt_call(domain: Any, machine: str) -> Call:
    """Commands to the agent of a libvirt domain (`libvirt.virDomain`).

    The call raises `PlatformError` if the agent does not answer in time, or answers with an error.
    """
    import libvirt  # noqa: PLC0415 - needed only where there is libvirt
    import libvirt_qemu  # noqa: PLC0415

    def call(command: str) -> str:
        try:
            return str(libvirt_qemu.qemuAgentCommand(domain, command, ANSWER_SECONDS, 0))
        except libvirt.libvirtError as error:
            raise _refused(machine, str(error.get_error_message())) from error

    return call


_ABSENT = ("not connected", "not responding", "not configured", "not running", "timeout")


def _refused(machine: str, said: str) -> PlatformError:
    if any(word in said for word in _ABSENT):
        return PlatformError(
            f"machine {machine} cannot be reached by its guest agent: {said}",
            hint="the machine has to run, with qemu-guest-agent installed and started in it",
        )
    return PlatformError(f"the guest agent of machine {machine} failed: {said}")


def _text(data: str | None) -> str:
    return base64.b64decode(data or "").decode(errors="replace")


def _parsed(answer: str) -> dict[str, Any] | None:
    try:
        parsed = json.loads(answer)
    except ValueError:
        return None
    return parsed if isinstance(parsed, dict) else None


def _number(answer: Any, key: str) -> int:
    if not isinstance(answer, dict) or not isinstance(answer.get(key), int):
        raise PlatformError(f"the guest agent answered {answer!r}, which has no {key}")
    return int(answer[key])
