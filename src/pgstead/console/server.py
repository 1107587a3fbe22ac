"""Answers browsers: who may ask, which page is where, and events as long as somebody listens.

Whoever has the token may look; what changes a stack also needs a header that only the console's
own script can send. Foreign hosts and origins are refused, so no other page can use a browser that
is logged in.
"""

from __future__ import annotations

import errno
import hmac
import json
import secrets
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import resources
from ipaddress import ip_address
from pathlib import Path
from socketserver import TCPServer
from typing import ClassVar
from urllib.parse import parse_qs, quote, unquote, urlsplit

from pgstead import debug_files
from pgstead.certificates import read
from pgstead.clients.http import keeping_connections
from pgstead.connection import host_port
from pgstead.console import view
from pgstead.console.board import Board
from pgstead.console.facts import Facts
from pgstead.console.inside import ChosenRange
from pgstead.errors import PgsteadError, Refused, SpecError, as_pgstead_error
from pgstead.redaction import redact

LOOPBACK = "127.0.0.1"
PORT = 8765

BEAT = 2.0
"""Seconds after which a browser hears something, even if nothing has changed."""

TICK = 0.25
"""Seconds to wait for a look; the log of a job may have more by then."""

FIRST = 1.5
"""Seconds that a page waits for the first look, rather than to show nothing."""

IDLE = 30.0
"""Seconds for a browser to send its request."""

LONGEST = 4096
"""Bytes of a request's body."""

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
REPORT_POLICY = "default-src 'none'; style-src 'unsafe-inline'; sandbox; frame-ancestors 'none'"
"""A drill's report is one file with its own style, and no script."""

STATIC = {
    "page.js": "text/javascript; charset=utf-8",
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
}
HTML = "text/html; charset=utf-8"
TEXT = "text/plain; charset=utf-8"

HOW = "Open the address that `pgstead console` has printed: it holds the token for this console."


@dataclass(frozen=True, slots=True)
class Listen:
    """Where to listen; `certificate` and `key` are files in PEM, which other addresses need."""

    address: str = LOOPBACK
    port: int = PORT
    certificate: Path | None = None
    key: Path | None = None

    def check(self) -> None:
        """Raises `SpecError` for an address that others can reach without a certificate."""
        try:
            here = ip_address(self.address).is_loopback
        except ValueError:
            raise SpecError(
                f"{self.address!r} is not an IP address",
                hint="give --listen an address of this machine",
            ) from None
        if (self.certificate is None) != (self.key is None):
            raise SpecError("--certificate and --key must be given together")
        if not here and self.certificate is None:
            raise SpecError(
                f"others can reach {self.address}, so the console needs a certificate there",
                hint="add --certificate FILE --key FILE, or leave out --listen and use"
                f" `ssh -L {self.port}:{LOOPBACK}:{self.port} HOST`",
            )


@dataclass
class Console:
    """The stacks that are shown, and the token that opens them."""

    boards: Mapping[str, Board]
    token: str = field(default_factory=lambda: secrets.token_urlsafe(24), repr=False)
    names: frozenset[str] = frozenset()
    """Under which names browsers may ask for it, besides this machine's own."""
    ended: threading.Event = field(default_factory=threading.Event)

    @property
    def addresses(self) -> tuple[tuple[str, str], ...]:
        """The name and address of each stack's page."""
        return tuple((board.name, f"/stack/{quote(key)}/") for key, board in self.boards.items())


def boards(files: Sequence[Path], *, may_change: bool, measures: bool) -> dict[str, Board]:
    """A board for each file, by a name of its own."""
    found: dict[str, Board] = {}
    for file in files:
        board = Board(file, may_change=may_change, measures=measures)
        key, number = board.name, 1
        while key in found:
            number += 1
            key = f"{board.name}-{number}"
        found[key] = board
    return found


@contextmanager
def serving(console: Console, listen: Listen) -> Iterator[str]:
    """Serve while the context lasts; gives the address to open. Raises `PgsteadError`."""
    listen.check()
    names = {"localhost", LOOPBACK, "::1", listen.address}
    context = None
    if listen.certificate and listen.key:
        context, certified = _certified(listen.certificate, listen.key)
        names |= certified
    console.names = console.names | names
    server = _bind(console, listen, context)
    thread = threading.Thread(target=server.serve_forever, name="console", daemon=True)
    with keeping_connections():
        for board in console.boards.values():
            board.start()
        thread.start()
        try:
            scheme = "https" if context else "http"
            place = host_port(listen.address, server.server_port)
            yield f"{scheme}://{place}/?token={console.token}"
        finally:
            console.ended.set()
            server.shutdown()
            server.server_close()
            for board in console.boards.values():
                board.close()


def _certified(certificate: Path, key: Path) -> tuple[ssl.SSLContext, frozenset[str]]:
    """A server's context, and the names in its certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(certificate, key)
        found = read(certificate.read_text(encoding="utf-8"))
    except OSError as error:  # also ssl's own
        raise SpecError(
            f"the certificate {certificate} with the key {key} cannot be used:"
            f" {error.strerror or error}"
        ) from None
    return context, frozenset((*found.names, *map(str, found.addresses)))


def _bind(console: Console, listen: Listen, context: ssl.SSLContext | None) -> Server:
    family = socket.AF_INET6 if ":" in listen.address else socket.AF_INET
    try:
        return Server((listen.address, listen.port), family, console, context)
    except OverflowError:
        raise SpecError(f"there is no port {listen.port}") from None
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise PgsteadError(
                f"port {listen.port} of {listen.address} is in use, maybe by another console",
                hint="choose another one with --port; 0 takes any that is free",
            ) from None
        raise PgsteadError(
            f"cannot listen on {listen.address}:{listen.port}: {error.strerror or error}",
            hint="--listen takes an address of this machine",
        ) from None


class Server(ThreadingHTTPServer):
    """A thread for each browser, which is fine for a team."""

    daemon_threads = True
    request_queue_size = socket.SOMAXCONN
    block_on_close = False

    def __init__(
        self,
        place: tuple[str, int],
        family: socket.AddressFamily,
        console: Console,
        context: ssl.SSLContext | None,
    ) -> None:
        self.address_family = family
        self.console, self.context = console, context
        super().__init__(place, Handler)

    def server_bind(self) -> None:
        """Leave out HTTPServer's look-up of its own name, which can take many seconds on macOS."""
        TCPServer.server_bind(self)
        self.server_port = self.server_address[1]

    def get_request(self) -> tuple[socket.socket, object]:
        """A connection; its thread does the handshake, so that a slow one delays nobody."""
        connection, peer = super().get_request()
        connection.settimeout(IDLE)
        if self.context:
            connection = self.context.wrap_socket(
                connection, server_side=True, do_handshake_on_connect=False
            )
        return connection, peer

    def handle_error(self, request: object, client_address: object) -> None:
        """A browser that has gone away is no error; anything else is shown to its user."""


class Handler(BaseHTTPRequestHandler):
    """One browser's connection."""

    protocol_version = "HTTP/1.1"
    server_version, sys_version = "pgstead", ""
    server: Server
    secure: ClassVar[dict[str, str]] = {
        "Cache-Control": "no-store",
        "Content-Security-Policy": POLICY,
        "Cross-Origin-Opener-Policy": "same-origin",
        "Cross-Origin-Resource-Policy": "same-origin",
        "Referrer-Policy": "no-referrer",
        "X-Content-Type-Options": "nosniff",
    }

    @property
    def console(self) -> Console:
        return self.server.console

    def do_GET(self) -> None:
        """Give a page, a file or events."""
        url = urlsplit(self.path)
        given = parse_qs(url.query).get("token", [""])[0]
        if not self._from_here():
            self._refuse("This console does not answer to that name.")
        elif given and hmac.compare_digest(given.encode(), self.console.token.encode()):
            self._let_in()
        elif (name := url.path.removeprefix("/static/")) in STATIC:  # these hold no secret
            text = resources.files(__package__).joinpath("static", name).read_text("utf-8")
            self._answer(HTTPStatus.OK, text, STATIC[name])
        elif not self._known():
            self._refuse(HOW)
        else:
            self._guarded(lambda: self._get(unquote(url.path), url.query))

    def do_POST(self) -> None:
        """Start a job."""
        length = self.headers.get("Content-Length", "")
        body = self.rfile.read(int(length)) if length.isdigit() and int(length) <= LONGEST else None
        # No form of another site can send this header.
        if not self._from_here() or not self._known() or self.headers.get("X-Pgstead") != "1":
            self.close_connection = True
            self._json(HTTPStatus.FORBIDDEN, {"error": "Not allowed."})
        elif body is None:
            self.close_connection = True
            self._json(HTTPStatus.BAD_REQUEST, {"error": "This request is too long."})
        else:
            self._guarded(lambda: self._start(unquote(urlsplit(self.path).path), body))

    # -- who may ask

    def _from_here(self) -> bool:
        """Whether the browser asks for this console, for a page of this console."""
        host = self.headers.get("Host", "")
        origin = self.headers.get("Origin")
        scheme = "https" if self.server.context else "http"
        own = urlsplit(f"//{host}").hostname in self.console.names
        return own and origin in (None, f"{scheme}://{host}")

    @property
    def _cookie(self) -> str:
        """Its name: browsers do not tell ports apart."""
        return f"pgstead-{self.server.server_port}"

    def _known(self) -> bool:
        cookies = (one.strip().partition("=") for one in self.headers.get("Cookie", "").split(";"))
        given = next((value for name, _, value in cookies if name == self._cookie), "")
        return hmac.compare_digest(given.encode(), self.console.token.encode())

    def _let_in(self) -> None:
        """Exchange the token for a cookie, and take it out of the address.

        By a page, not by a redirect: where a link elsewhere led here, browsers send a strict cookie
        only with the next request that this page makes itself.
        """
        secure = "; Secure" if self.server.context else ""
        cookie = f"{self._cookie}={self.console.token}; HttpOnly; SameSite=Strict; Path=/{secure}"
        page = view.message("pgstead", "Opening the console.", "/")
        self._answer(HTTPStatus.OK, page, HTML, {"Set-Cookie": cookie})

    def _refuse(self, words: str) -> None:
        self._answer(HTTPStatus.FORBIDDEN, view.message("No access", words), HTML)

    # -- pages

    def _get(self, path: str, query: str) -> None:
        words = path.strip("/").split("/")
        match words:
            case [""]:
                self._front()
            case ["events"]:
                self._stream(self._overview, once=query == "once")
            case ["stack", name, *rest] if name in self.console.boards:
                self._stack(self.console.boards[name], rest, query)
            case _:
                self._missing()

    def _missing(self) -> None:
        page = view.message("Not found", "There is no such page.")
        self._answer(HTTPStatus.NOT_FOUND, page, HTML)

    def _front(self) -> None:
        if len(self.console.boards) == 1:
            where = {"Location": self.console.addresses[0][1]}
            self._answer(HTTPStatus.SEE_OTHER, "", TEXT, where)
        else:
            self._answer(HTTPStatus.OK, view.front(self._stacks(FIRST)), HTML)

    def _stacks(self, patience: float) -> list[tuple[str, Facts]]:
        end = time.monotonic() + patience
        return [
            (address, board.facts(0, max(0.0, end - time.monotonic())))
            for (_, address), board in zip(
                self.console.addresses, self.console.boards.values(), strict=True
            )
        ]

    def _overview(self, number: int) -> tuple[int, dict[str, str]]:
        self.console.ended.wait(TICK)
        return number + 1, {"overview": view.overview(self._stacks(0.0))}

    def _stack(self, board: Board, rest: list[str], query: str) -> None:
        match rest:
            case [] | ["database" | "load"] if not (path := urlsplit(self.path).path).endswith("/"):
                self._answer(HTTPStatus.SEE_OTHER, "", TEXT, {"Location": f"{path}/"})
            case []:
                page = view.page(board.facts(0, FIRST), self.console.addresses)
                self._answer(HTTPStatus.OK, page, HTML)
            case ["database"]:
                facts, inside = board.facts(0, FIRST), board.inspector.latest()
                page = view.database_page(facts, inside, self.console.addresses)
                self._answer(HTTPStatus.OK, page, HTML)
            case ["database", "events"]:
                self._stream(partial(_parts, board, database=True), once=query == "once")
            case ["load"] | ["load", "events"]:
                self._load(board, query, streams=bool(rest[1:]))
            case ["events"]:
                self._stream(partial(_parts, board), once=query == "once")
            case ["drills", name] if report := board.report(name):
                policy = {"Content-Security-Policy": REPORT_POLICY}
                self._answer(HTTPStatus.OK, redact(report), HTML, policy)
            case _:
                self._missing()

    def _load(self, board: Board, query: str, *, streams: bool) -> None:
        try:
            chosen = ChosenRange.from_query(query)
        except SpecError as error:
            page = view.message("No such range", f"This is not valid: {error.message}.")
            return self._answer(HTTPStatus.BAD_REQUEST, page, HTML)
        if streams:
            return self._stream(partial(_load_parts, board, chosen), once=query == "once")
        past = board.inspector.past(chosen)
        page = view.load_page(board.facts(0, 0.0), chosen, past, self.console.addresses)
        return self._answer(HTTPStatus.OK, page, HTML)

    def _stream(
        self, ask: Callable[[int], tuple[int, dict[str, str]]], *, once: bool = False
    ) -> None:
        """Send the parts of a page that have changed, until the browser goes away."""
        if once:  # a browser asks whether it may still listen
            return self._answer(HTTPStatus.NO_CONTENT, "", TEXT)
        self.close_connection = True
        self._head(HTTPStatus.OK, "text/event-stream", {"Connection": "close"})
        sent: dict[str, str] = {}
        number, last = 0, 0.0
        while not self.console.ended.is_set():
            number, parts = ask(number)
            changed = {name: html for name, html in parts.items() if sent.get(name) != html}
            if changed:
                self.wfile.write(f"data: {json.dumps(changed)}\n\n".encode())
            elif time.monotonic() - last > BEAT:
                self.wfile.write(b"event: beat\ndata:\n\n")
            else:
                continue
            sent, last = parts, time.monotonic()
        return None

    def _start(self, path: str, body: bytes) -> None:
        """Start what a browser has confirmed."""
        match path.strip("/").split("/"):
            case ["stack", name, "do", ("up" | "switchover" | "backup") as kind] if (
                board := self.console.boards.get(name)
            ):
                try:
                    said = json.loads(body or b"{}")
                    seen = str(said["seen"])
                except ValueError, KeyError, TypeError:
                    return self._json(
                        HTTPStatus.BAD_REQUEST, {"error": "This request is not valid."}
                    )
                board.change(kind, seen)
                return self._json(HTTPStatus.ACCEPTED, {"job": _parts(board, 0)[1]["job"]})
            case _:
                return self._json(HTTPStatus.NOT_FOUND, {"error": "There is no such action."})

    # -- answers

    def _guarded(self, work: Callable[[], None]) -> None:
        """Turn errors into answers; a browser that has gone away gets none."""
        try:
            work()
        except PgsteadError as error:
            code = HTTPStatus.FORBIDDEN if isinstance(error, Refused) else HTTPStatus.CONFLICT
            hint = f" ({error.hint})" if error.hint else ""
            log = debug_files.record_failure(error, error.message)
            self._json(code, {"error": redact(f"{error.message}{hint}"), "log": log})
        except OSError:
            self.close_connection = True
        except Exception as error:  # noqa: BLE001 - no traceback ever reaches a user
            self.close_connection = True
            words = redact(as_pgstead_error(error).message)
            log = debug_files.record_failure(error, words)
            self._json(HTTPStatus.INTERNAL_SERVER_ERROR, {"error": words, "log": log})

    def _json(self, code: HTTPStatus, document: object) -> None:
        self._answer(code, json.dumps(document), "application/json")

    def _answer(
        self, code: HTTPStatus, text: str, kind: str, headers: Mapping[str, str] | None = None
    ) -> None:
        data = text.encode()
        with suppress(OSError):
            length = {} if code is HTTPStatus.NO_CONTENT else {"Content-Length": str(len(data))}
            self._head(code, kind, {**length, **(headers or {})})
            self.wfile.write(data)

    def _head(self, code: HTTPStatus, kind: str, headers: Mapping[str, str]) -> None:
        self.send_response(code)
        for name, value in {**self.secure, "Content-Type": kind, **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - http.server's form
        """Log nothing: addresses may hold the token."""


def _parts(board: Board, number: int, *, database: bool = False) -> tuple[int, dict[str, str]]:
    facts = board.facts(number, TICK)
    parts = view.database_parts(facts, board.inspector.latest()) if database else view.parts(facts)
    return (facts.look.number if facts.look else number), parts


def _load_parts(board: Board, chosen: ChosenRange, number: int) -> tuple[int, dict[str, str]]:
    facts = board.facts(number, TICK)
    parts = view.load_parts(facts, chosen, board.inspector.past(chosen))
    return (facts.look.number if facts.look else number), parts
