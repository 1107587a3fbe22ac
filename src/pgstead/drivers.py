"""A connection in the spelling of each driver, with the timeouts that its string can carry."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from enum import StrEnum
from urllib.parse import quote, urlencode

from pgstead.connection import Connection, Target, host_port
from pgstead.errors import SpecError


class Driver(StrEnum):
    """Who reads a connection string. `dump` is libpq for dumps, loads and psql."""

    LIBPQ = "libpq"
    JDBC = "jdbc"
    NODE = "node"
    ASYNCPG = "asyncpg"
    SQLALCHEMY = "sqlalchemy"
    DJANGO = "django"
    DUMP = "dump"


TIMEOUTS = {
    "connect_timeout": "2",
    "tcp_user_timeout": "1000",
    "keepalives_idle": "1",
    "keepalives_interval": "1",
    "keepalives_count": "2",
}
"""With these, libpq gives up a dead host within 3 s, whether it sends, waits or connects."""

_PATIENT = {
    "connect_timeout": "2",
    "keepalives_idle": "5",
    "keepalives_interval": "1",
    "keepalives_count": "3",
}
"""Without `tcp_user_timeout`, which also fires if a living server does not read."""

_POOLED_LOGIN_SECONDS = "120"
"""A login waits while its pooler is paused, and with one address there is no other to try. JDBC's
timeouts end before the login."""

_SERVER_TYPES = {"primary": "primary", "prefer-standby": "preferSecondary"}
"""JDBC's `targetServerType` for libpq's `target_session_attrs`."""

_MANUAL = "docs/connecting.md"


def target_for(driver: Driver | None, *, read_only: bool, pooled: bool, reports: bool) -> Target:
    """The endpoint that these options ask for. Raises `SpecError` if they do not go together."""
    if pooled and driver is Driver.DUMP:
        raise SpecError(
            "--pooled is not for dumps: a restore's settings would reach the pooler's other clients"
        )
    if pooled and (read_only or reports):
        other = "--reports" if reports else "--read-only"
        raise SpecError(f"--pooled leads to the primary, so it cannot be {other}")
    if pooled or reports:
        return Target.POOLED if pooled else Target.REPORTS
    return Target.REPLICA if read_only else Target.PRIMARY


def connection_string(connection: Connection, driver: Driver, *, with_password: bool) -> str:
    """What that driver takes as it is. The stack file's client timings replace the defaults."""
    connection = _for(connection, driver)
    if driver is Driver.JDBC:
        return _jdbc(connection, with_password=with_password)
    query = connection.parameters(with_password=with_password)
    hosts = [host_port(host, port) for host, port in connection.endpoint.hosts]
    scheme, place, database = "postgresql", ",".join(hosts), quote(connection.database, safe="")
    repeated: list[tuple[str, str]] = []
    if driver is Driver.NODE:
        query = {key: query[key] for key in ("sslmode", "sslrootcert")}
        database = quote(connection.database, safe=";/:@&=+$,")  # its decodeURI leaves these
    elif driver is Driver.SQLALCHEMY:
        scheme = "postgresql+psycopg"
        if len(hosts) > 1:
            place, repeated = "", [("host", one) for one in hosts]
        if len(hosts) > 1 and any("[" in one for one in hosts):  # there, it splits at any colon
            names = ",".join(host for host, _ in connection.endpoint.hosts)
            ports = ",".join(str(port) for _, port in connection.endpoint.hosts)
            repeated = [("host", names), ("port", ports)]
        if database != connection.database:  # SQLAlchemy 2.0 does not decode the path
            database, query = "", {"dbname": connection.database, **query}
    elif driver is Driver.DJANGO:
        # dj-database-url decodes the host, and Django hands a list of them on to libpq.
        names, ports = _lists(connection)
        place = quote(names, safe="")  # the colons of IPv6 too
        if "," in ports:
            query = {"port": ports, **query}
        else:
            place = f"{place}:{ports}"
    user = connection.user(with_password=with_password)
    return f"{scheme}://{user}@{place}/{database}?{_query([*repeated, *query.items()])}"


def _for(connection: Connection, driver: Driver) -> Connection:
    """The connection with the hosts and the options that the driver takes."""
    endpoint = connection.endpoint
    options = dict(_PATIENT if driver is Driver.DUMP else TIMEOUTS)
    if endpoint.pooled and len(endpoint.hosts) == 1 and driver is not Driver.JDBC:
        options["connect_timeout"] = _POOLED_LOGIN_SECONDS
    options |= endpoint.options
    if driver is Driver.DUMP:
        options.pop("tcp_user_timeout", None)
    elif driver is Driver.ASYNCPG:
        options = {}  # it sends what it does not know to the server, which refuses the client
    elif driver is Driver.NODE:
        endpoint = replace(endpoint, hosts=endpoint.hosts[:1])
    return replace(connection, endpoint=replace(endpoint, options=tuple(options.items())))


def _jdbc(connection: Connection, *, with_password: bool) -> str:
    endpoint = connection.endpoint
    seconds = dict(endpoint.options)["connect_timeout"]
    query = {
        "user": connection.role,
        **({"password": connection.password} if with_password else {}),
        "sslmode": "verify-full",
        "sslrootcert": str(connection.ca),
        **({"targetServerType": _SERVER_TYPES[endpoint.session]} if endpoint.session else {}),
        "connectTimeout": seconds,
        "sslResponseTimeout": f"{seconds}000",
        "tcpKeepAlive": "true",
    }
    hosts = ",".join(host_port(host, port) for host, port in endpoint.hosts)
    database = quote(connection.database, safe="")
    return f"jdbc:postgresql://{hosts}/{database}?{_query(list(query.items()))}"


def _query(pairs: list[tuple[str, str]]) -> str:
    return urlencode(pairs, safe="/:", quote_via=quote)


def _lists(connection: Connection) -> tuple[str, str]:
    """The hosts and the ports as libpq's lists; a port that all hosts share stands once."""
    hosts = connection.endpoint.hosts
    ports = [str(port) for _, port in hosts]
    return ",".join(host for host, _ in hosts), ",".join(
        ports if len(set(ports)) > 1 else ports[:1]
    )


def variables(connection: Connection, driver: Driver) -> Mapping[str, str]:
    """An application's environment: `DATABASE_URL` and libpq's variables, with the password."""
    url = connection_string(connection, driver, with_password=True)
    taken = _for(connection, Driver.NODE if driver is Driver.NODE else Driver.LIBPQ)
    (hosts, ports), session = _lists(taken), taken.endpoint.session
    return {
        "DATABASE_URL": url,
        "PGHOST": hosts,
        "PGPORT": ports,
        "PGDATABASE": taken.database,
        "PGUSER": taken.role,
        "PGPASSWORD": taken.password,
        "PGSSLMODE": "verify-full",
        "PGSSLROOTCERT": str(taken.ca),
        "PGCONNECT_TIMEOUT": dict(taken.endpoint.options)["connect_timeout"],
        **({"PGTARGETSESSIONATTRS": session} if session else {}),
    }


def advice(connection: Connection, driver: Driver, *, with_password: bool) -> Iterator[str]:
    """What the driver needs that its string cannot carry, in whole sentences."""
    hosts = connection.endpoint.hosts
    if driver in (Driver.JDBC, Driver.NODE) and not with_password:
        yield (
            "This driver takes no passfile from the string: add --with-password, or set"
            f" PGPASSFILE={connection.passfile} for the application."
        )
    if driver is Driver.ASYNCPG and not with_password and ":" in connection.password:
        yield "asyncpg cannot read a password with a colon from a passfile: add --with-password."
    if driver is Driver.NODE:
        if len(hosts) > 1:
            what = "is down or has another role" if connection.endpoint.session else "is down"
            yield (
                f"node's pg takes one host, so it hangs or fails while {hosts[0][0]} {what}. Set"
                " `cluster.load_balancer.virtual_ip`, with at least two load balancers; the string"
                " then names that address."
            )
        yield (
            "node's pg takes no timeouts from the string: give its pool `connectionTimeoutMillis:"
            f" 2000, keepAlive: true, keepAliveInitialDelayMillis: 1000` ({_MANUAL})."
        )
    elif driver is Driver.ASYNCPG:
        yield (
            "asyncpg takes no timeouts from the string, and waits minutes for a dead host: connect"
            f" with the function in {_MANUAL}, which sets them."
        )
    elif driver is Driver.JDBC:
        yield (
            "JDBC gives up an open connection to a dead host only after twice its `socketTimeout`,"
            " which also ends any statement that takes longer. Append `&socketTimeout=3`, or as"
            f" many seconds as your longest statement needs ({_MANUAL})."
        )
