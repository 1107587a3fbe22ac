"""supervisor RUN SETTINGS SCRIPT FILE...: runs PgBouncer, and replaces it without an error.

It owns the listening sockets and lends each PgBouncer its own. If SCRIPT, a FILE or what SETTINGS
has for the start has changed, SIGHUP starts a new process, which then gets all new connections. A
former one goes on until its last client has left. It is not told to shut down, since it would then
take no cancel request and could not be resumed.

The port leads to the newest process only. So its PAUSE and RESUME are passed on to the former ones,
and its console shows a report of them (`console.py`).

SIGUSR1 only reloads them all. SIGUSR2 tells that the primary was lost, and reloads those that have
no connection to a server (see `pgbouncer-logins.sh.j2`).
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import fcntl
import json
import os
import re
import shutil
import signal
import socket
import struct
import sys
import time
from collections.abc import Collection, Coroutine, Iterator
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Any

from pgstead.agent.pooler.console import REPORT, Former, count_pools, is_logging_in

CONTROL = "supervisor"
"""The socket below RUN. It reads a line, `ALWAYS` or empty, and answers when all is renewed."""

ALWAYS = "always"
LOGIN_SECONDS = 60
"""How long clients wait for a leader. After that, new transactions fail until there is one."""

_ANSWER_SECONDS = 30.0
_AT_START = re.compile(r"^(listen_addr|listen_port|pkt_buf) = (.*)$", re.MULTILINE)
_CONSOLE = ".s.PGSQL.1"
_PEER_IDS = range(1, 16384)
_SO_ATTACH_REUSEPORT_CBPF, _BPF_RETURN = 51, 6
_FIRST_SOCKET = 3
"""The descriptor at which a program finds what it is lent (sd_listen_fds(3))."""

Address = tuple[socket.AddressFamily, str, int]


class Listeners:
    """The sockets of one address. None is closed before all are, since that would renumber them."""

    def __init__(self, address: Address, *, port_is_ours: bool) -> None:
        self.address = address
        self.sockets = [self._listening(shared=port_is_ours)]
        self.chosen = self.sockets[0]

    def spare(self, taken: Collection[socket.socket]) -> socket.socket:
        """One that is not `taken`."""
        if all(one in taken for one in self.sockets):
            self._steer()
            self.sockets.append(self._listening(shared=True))
        return next(one for one in self.sockets if one not in taken)

    def choose(self, chosen: socket.socket) -> None:
        """Send new connections there. Those that wait at another socket stay where they are."""
        if chosen is not self.chosen:
            self.chosen = chosen
            self._steer()

    def close(self) -> None:
        for one in self.sockets:
            one.close()

    def _steer(self) -> None:
        """Attach a program that only returns the socket's number (socket(7))."""
        code = struct.pack("HBBI", _BPF_RETURN, 0, 0, self.sockets.index(self.chosen))
        place = ctypes.create_string_buffer(code)
        program = struct.pack("HP", 1, ctypes.addressof(place))
        self.chosen.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, program)

    def _listening(self, *, shared: bool) -> socket.socket:
        """Unless it is `shared`, binding fails if another program of this user has the port."""
        family, host, port = self.address
        made = socket.socket(family)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, shared)
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        made.bind((host, port))
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        made.listen(socket.SOMAXCONN)
        return made


class Process:
    """One PgBouncer. Its `folder` is named by its `peer_id`, which its cancel keys contain."""

    def __init__(self, script: Path, folder: Path, sockets: dict[Address, socket.socket]) -> None:
        self.folder, self.sockets = folder, sockets
        self.keeps_sessions = self.was_unused = False
        self.pausing: asyncio.Task[None] | None = None
        self.reloading = asyncio.Lock()
        self.events, telling = os.pipe()
        with socket.socket(socket.AF_UNIX) as console:
            console.bind(str(folder / _CONSOLE))
            console.listen()
            lent = (console, *sockets.values())
            free = _FIRST_SOCKET + len(lent)
            copies = [fcntl.fcntl(one, fcntl.F_DUPFD_CLOEXEC, free) for one in lent]
        places = [(telling, 1), *((one, at) for at, one in enumerate(copies, _FIRST_SOCKET))]
        try:
            self.pid = os.posix_spawnp(
                "setpriv",
                ["setpriv", "--pdeathsig", "KILL", "/bin/sh", str(script), str(folder)],
                {**os.environ, "LISTEN_FDS": str(len(lent))},
                file_actions=[(os.POSIX_SPAWN_DUP2, *place) for place in places],
                setsigdef=[signal.SIGPIPE],
            )
        finally:
            for one, _ in places:
                os.close(one)

    def send(self, number: int) -> None:
        if self.pid:
            os.kill(self.pid, number)

    def end(self) -> None:
        """Clear up after it."""
        self.send(signal.SIGKILL)
        os.waitpid(self.pid, 0)
        self.pid = 0
        shutil.rmtree(self.folder, ignore_errors=True)

    async def ask(self, command: str, seconds: float = _ANSWER_SECONDS) -> list[dict[str, str]]:
        """The rows of a command to its console; none if that fails."""
        with suppress(OSError, EOFError, asyncio.TimeoutError):
            return await asyncio.wait_for(_ask(self.folder / _CONSOLE, command), seconds)
        return []

    async def reload(self, *, unless_served: bool) -> None:
        """Have it read its files again, between two logins to the server."""
        deadline = time.monotonic() + (0 if self.keeps_sessions else LOGIN_SECONDS)
        async with self.reloading:
            while time.monotonic() < deadline:
                pools = await self.ask("SHOW POOLS")
                if unless_served and count_pools(pools)[1]:
                    return
                if not is_logging_in(pools):
                    break
                await asyncio.sleep(0.02)
            await self.ask("RELOAD")

    async def is_unused(self) -> bool:
        """Whether it had no client but us twice in a row: one may still have been connecting."""
        lists = {row["list"]: row["items"] for row in await self.ask("SHOW LISTS")}
        before, self.was_unused = self.was_unused, lists.get("used_clients") == "1"
        return before and self.was_unused


async def _ask(console: Path, command: str) -> list[dict[str, str]]:
    """PgBouncer lets its own system user in without a password. An error gives no rows."""
    reader, writer = await asyncio.open_unix_connection(str(console))
    login = struct.pack(">I", 3 << 16) + b"user\0pgbouncer\0database\0pgbouncer\0\0"
    names: list[str] = []
    rows = []
    try:
        for start, body in ((b"", login), (b"Q", command.encode() + b"\0")):
            writer.write(start + struct.pack(">I", len(body) + 4) + body)
            kind = b""
            while kind != b"Z":
                kind, size = struct.unpack(">cI", await reader.readexactly(5))
                data = (await reader.readexactly(size - 4))[2:]
                if kind == b"T":
                    names = [one.decode() for one in re.findall(rb"(?s)([^\0]+)\0.{18}", data)]
                elif kind == b"D":
                    rows.append(dict(zip(names, _values(data))))
    finally:
        writer.close()
    return rows


def _values(data: bytes) -> Iterator[str]:
    while data:
        end = 4 + max(struct.unpack_from(">i", data)[0], 0)
        yield data[4:end].decode(errors="replace")
        data = data[end:]


class Supervisor:
    """`processes` are those that have come up, the newest last."""

    def __init__(self, run: Path, settings: Path, *scripts: Path) -> None:
        self.run, self.settings, self.scripts = run, settings, scripts
        self.processes: list[Process] = []
        self.listeners: dict[Address, Listeners] = {}
        self.started_with: object = None
        self.peer_ids = cycle(_PEER_IDS)
        self.tasks: set[asyncio.Task[Any]] = set()
        self.renewing, self.reporting = asyncio.Lock(), asyncio.Lock()
        self.reloading: asyncio.Task[None] | None = None
        self.ended = asyncio.Event()
        self.stopping = False

    async def serve(self) -> int:
        """Return when no process is left."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, self._hang_up)
        loop.add_signal_handler(signal.SIGUSR1, lambda: self._begin(self._reload()))
        loop.add_signal_handler(signal.SIGUSR2, lambda: self._begin(self._reload(lost=True)))
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop, number)
        for stale in self.run.glob("[0-9]*"):
            shutil.rmtree(stale, ignore_errors=True)
        await asyncio.start_unix_server(self._answer, str(self.run / CONTROL))
        await self._renew()
        while self.processes:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.ended.wait(), 1.0)
            self.ended.clear()
            await self._tend()
        return 0 if self.stopping else 1

    def _begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        always = (await reader.readline()).strip() == ALWAYS.encode()
        error = await self._renew(always=always)
        if self.reloading:
            await self.reloading
        writer.write(json.dumps({"error": error}).encode())
        writer.close()

    def _hang_up(self) -> None:
        async def renew_and_reload() -> None:
            await self._renew()
            await self._reload()

        self.reloading = self._begin(renew_and_reload())

    async def _reload(self, *, lost: bool = False) -> None:
        await asyncio.gather(*(one.reload(unless_served=lost) for one in self.processes))
        await self._report()

    async def _renew(self, *, always: bool = False) -> str:
        """Start a new process if one is due. Gives the reason if that fails; the old one stays."""
        async with self.renewing:
            try:
                values = dict(_AT_START.findall(self.settings.read_text()))
                wanted = (values, [one.read_bytes() for one in self.scripts])
                if (always or wanted != self.started_with) and not self.stopping:
                    await self._start(values["listen_addr"], int(values["listen_port"]))
                    self.started_with = wanted
            except (OSError, KeyError, ValueError) as error:
                print(f"FATAL cannot start a new PgBouncer: {error}", file=sys.stderr)
                return str(error)
            finally:
                self._direct()
        await self._report()
        return ""

    async def _start(self, host: str, port: int) -> None:
        folder = next(one for one in (self.run / str(n) for n in self.peer_ids) if not one.exists())
        sockets = dict(self._spare_sockets(host, port))
        folder.mkdir(mode=0o700)
        peers = [f"{one.folder.name} = host={one.folder} port=1\n" for one in self.processes]
        (folder / "peers.ini").write_text(f"peer_id = {folder.name}\n[peers]\n{''.join(peers)}")
        process = Process(self.scripts[0], folder, sockets)
        self._begin(self._follow(process))
        settings = await process.ask("SHOW CONFIG")
        if self.stopping or not settings or not process.pid:
            process.send(signal.SIGKILL)
            raise OSError("it did not come up")
        process.keeps_sessions = {r["key"]: r["value"] for r in settings}["pool_mode"] == "session"
        self.processes.append(process)
        os.replace(folder / "release", self.run / "release")

    def _spare_sockets(self, host: str, port: int) -> Iterator[tuple[Address, socket.socket]]:
        """Also for former addresses with that port: the kernel prefers a single address to all."""
        ours = [address for address in self.listeners if address[2] == port]
        wanted = socket.getaddrinfo(
            None if host == "*" else host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        taken = [one for process in self.processes for one in process.sockets.values()]
        addresses = [(family, str(place[0]), port) for family, _, _, _, place in wanted]
        for address in dict.fromkeys((*addresses, *ours)):
            try:
                if address not in self.listeners:
                    self.listeners[address] = Listeners(address, port_is_ours=bool(ours))
                yield address, self.listeners[address].spare(taken)
            except OSError as error:
                if address[1] != "::" or error.errno == errno.EADDRINUSE:  # IPv6 may be off
                    raise OSError(f"cannot listen on {host}:{port}: {error.strerror}") from None

    def _direct(self) -> None:
        """Give each address to the newest process that has it, and close the others."""
        chosen = {address: one for each in self.processes for address, one in each.sockets.items()}
        for address in list(self.listeners):
            if address in chosen and not self.stopping:
                self.listeners[address].choose(chosen[address])
            else:
                self.listeners.pop(address).close()

    async def _follow(self, process: Process) -> None:
        """Act on what its script says of it, until it has ended."""
        events = asyncio.StreamReader()
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(events), os.fdopen(process.events, "rb")
        )
        while (event := (await events.readline()).strip()) not in (b"", b"down"):
            if [process] == self.processes[-1:]:
                await self._pass_on(event)
        pipe.close()
        process.end()
        if [process] == self.processes[-1:]:
            self.started_with = None
        if process in self.processes:
            self.processes.remove(process)
        self.ended.set()
        await self._report(last=True)

    async def _pass_on(self, event: bytes) -> None:
        former = self.processes[:-1]
        if event == b"pause":
            for one in former:
                # A repeated PAUSE is answered at once, and only prolongs the pause.
                pausing = self._begin(self._pause(one))
                one.pausing = one.pausing or pausing
        elif event == b"resume":
            for one in former:
                if one.pausing:
                    one.pausing.cancel()
                one.pausing = None
            self._begin(self._report())
            await asyncio.gather(*(one.ask("RESUME") for one in former))
        elif event == b"reconnect":
            await asyncio.gather(*(one.ask("RECONNECT") for one in former))
        elif event == b"shutdown":
            self._stop(signal.SIGTERM, former)

    async def _pause(self, process: Process) -> None:
        await process.ask("PAUSE", 3600.0)
        self._begin(self._report())

    async def _tend(self) -> None:
        if self.stopping:
            return
        if self.processes and self.started_with is None and await self._renew():
            self._stop(signal.SIGINT)  # the port would lead nowhere
        for one in self.processes[:-1]:
            if await one.is_unused():
                one.send(signal.SIGKILL)
        async with self.renewing:
            self._direct()
        await self._report()

    async def _report(self, *, last: bool = False) -> None:
        """Write into the newest process what the others have. A reload erases it."""
        async with self.reporting:
            former, newest = self.processes[:-1], self.processes[-1:]
            if not newest or not (former or last):
                return
            pools = [pool for one in former for pool in await one.ask("SHOW POOLS", 3.0)]
            waited = [one.pausing for one in former if not one.keeps_sessions]
            paused = all(pausing and pausing.done() for pausing in waited)
            report = Former(*count_pools(pools), running=not paused)
            await newest[0].ask(f"SET {REPORT} = '{json.dumps(report)}'")

    def _stop(self, number: int, processes: list[Process] | None = None) -> None:
        self.stopping = True
        self._direct()
        for one in self.processes if processes is None else processes:
            one.send(number)


async def _main(paths: list[str]) -> int:
    return await Supervisor(*map(Path, paths)).serve()


if __name__ == "__main__":
    sys.exit(asyncio.run(_main(sys.argv[1:])))
