"""Sessions with PostgreSQL through libpq, which every machine with a server has."""

from __future__ import annotations

import ctypes
import re
import sys
from functools import cache

from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.postgres.log_settings import UNLOGGED
from pgstead.agent.postgres.pgoptions import UNCONVERTED, pgoptions, pin_newer
from pgstead.agent.postgres.reserve import AS_WAL_SENDER, NO_CONNECTION_LEFT

AGENT_SESSION = "pgstead-agent"

_SYSTEM_LIBPQ = "libpq.so.5"

_QUIET = {**UNLOGGED, "client_min_messages": "error"}
"""Ten queries a second would bury the user's own."""

_CONNECTION_OK, _COMMAND_OK, _TUPLES_OK, _PING_OK, _PING_REJECT = 0, 1, 2, 0, 1
"""From libpq-fe.h."""

SERVERS_WORDS = re.compile("(?:^|failed: )[^a-z ]+: +(.*)")
"""An answer of the server, in any language: it begins with a level such as FATAL."""


class SqlError(OSError):
    """No connection, or a statement failed."""


def _load_libpq() -> ctypes.CDLL:
    """The system's, or else the one that comes with Patroni's driver.

    On the platform `local`, PostgreSQL may be unpacked anywhere, and this is Patroni's Python.
    """
    try:
        return ctypes.CDLL(_SYSTEM_LIBPQ)
    except OSError:
        import glob  # noqa: PLC0415 - every failover waits for the imports
        import site  # noqa: PLC0415

        site.main()  # this Python was started without its packages
        for folder in sys.path:
            for file in glob.glob(f"{glob.escape(folder)}/psycopg*_binary.libs/libpq*"):
                return ctypes.CDLL(file)
        raise


@cache
def libpq_functions() -> ctypes.CDLL:
    found = _load_libpq()
    handle, text, number = ctypes.c_void_p, ctypes.c_char_p, ctypes.c_int
    texts = ctypes.POINTER(text)
    for name, result, *arguments in (
        ("PQconnectdbParams", handle, texts, texts, number),
        ("PQconnectStartParams", handle, texts, texts, number),
        ("PQconnectPoll", number, handle),
        ("PQconnectionUsedPassword", number, handle),
        ("PQsocket", number, handle),
        ("PQpingParams", number, texts, texts, number),
        ("PQstatus", number, handle),
        ("PQserverVersion", number, handle),
        ("PQerrorMessage", text, handle),
        ("PQfinish", None, handle),
        ("PQexec", handle, handle, text),
        ("PQresultStatus", number, handle),
        ("PQntuples", number, handle),
        ("PQnfields", number, handle),
        ("PQfname", text, handle, number),
        ("PQgetvalue", text, handle, number, number),
        ("PQclear", None, handle),
    ):
        function = getattr(found, name)
        function.restype, function.argtypes = result, arguments
    return found


def libpq_arrays(options: dict[str, str]) -> tuple[object, object, int]:
    array = ctypes.c_char_p * (len(options) + 1)
    return array(*map(str.encode, options)), array(*map(str.encode, options.values())), 0


class Session:
    """One with those parameters of libpq. `columns` are the names in the last result.

    It connects when it is first used, and again after an error. A call waits for as long as the
    server's kernel answers, and other threads go on meanwhile. For one thread.
    """

    def __init__(self, **options: str) -> None:
        self._options = options
        self.columns: list[str] = []
        self._handle: int | None = None

    def rows(self, sql: str) -> list[list[str]]:
        """The result as texts; NULL is an empty one. Raises `SqlError`."""
        pq = libpq_functions()
        if self._handle is None:
            self._open()
        result = pq.PQexec(self._handle, sql.encode())
        try:
            if pq.PQresultStatus(result) not in (_COMMAND_OK, _TUPLES_OK):
                raise self._failure()
            columns = range(pq.PQnfields(result))
            self.columns = [pq.PQfname(result, one).decode() for one in columns]
            return [
                [pq.PQgetvalue(result, row, one).decode(errors="replace") for one in columns]
                for row in range(pq.PQntuples(result))
            ]
        finally:
            pq.PQclear(result)

    def close(self) -> None:
        if self._handle is not None:
            libpq_functions().PQfinish(self._handle)
        self._handle = None

    def _open(self) -> None:
        self._connect(self._options)

    def _connect(self, options: dict[str, str]) -> None:
        self._handle = self._log_in(options)
        if libpq_functions().PQstatus(self._handle) != _CONNECTION_OK:
            raise self._failure()

    def _log_in(self, options: dict[str, str]) -> int | None:
        handle: int | None = libpq_functions().PQconnectdbParams(*libpq_arrays(options))
        return handle

    def _failure(self) -> SqlError:
        said = libpq_functions().PQerrorMessage(self._handle).decode(errors="replace")
        self.close()
        return SqlError(" ".join(said.split()))


class SqlSession(Session):
    """The superuser's session with this member's server, or with the one at `address`.

    A `crowded` one is short, and takes a WAL sender's slot if no connection is left. `other` are
    parameters of libpq.
    """

    def __init__(
        self,
        member: LocalMember,
        address: str | None = None,
        *,
        crowded: bool = False,
        **other: str,
    ) -> None:
        self._place = {
            "host": address or member.sockets,
            "port": str(member.port),
            "user": member.superuser,
            "dbname": "postgres",
            "connect_timeout": "2",
            "gssencmode": "disable",
        }
        options = {
            **self._place,
            "password": member.password,
            "application_name": AGENT_SESSION,
            "options": pgoptions(0, client_encoding=UNCONVERTED, **_QUIET),
            "sslmode": "verify-full",
            "sslrootcert": member.tls.ca,
            "tcp_user_timeout": "3000",
            "keepalives_idle": "2",
            "keepalives_interval": "1",
            **other,
        }
        super().__init__(**options)
        self._crowded = crowded

    def ping(self) -> bool | None:
        """Whether the server takes connections; None if it does not answer. No password is sent."""
        said = libpq_functions().PQpingParams(*libpq_arrays({**self._place, "sslmode": "prefer"}))
        return {_PING_OK: True, _PING_REJECT: False}.get(said)

    def _open(self) -> None:
        try:
            self._connect(self._options)
        except SqlError as error:
            if not (self._crowded and NO_CONNECTION_LEFT in str(error)):
                raise
            self._connect({**self._options, **AS_WAL_SENDER})

    def _connect(self, options: dict[str, str]) -> None:
        super()._connect(options)
        takes_sql = options.get("replication") != "true"
        version = libpq_functions().PQserverVersion(self._handle) // 10000
        if takes_sql and (pins := pin_newer(version)):
            self.rows(pins)
