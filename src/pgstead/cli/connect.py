"""Commands for clients: dsn, env, psql, access."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, split_file
from pgstead.cli.terminal import Format, err, out, print_json, telling, warn
from pgstead.connection import Target
from pgstead.drivers import Driver, target_for

ROLE = Annotated[
    str,
    typer.Option(
        "--role",
        metavar="ROLE",
        help="Connect as that role; `replica` leads to a standby, `primary` to the primary.",
    ),
]


DATABASE = Annotated[
    str | None, typer.Option("--database", help="Connect to that database.", show_default=False)
]


REPLICA = Annotated[bool, typer.Option("--read-only", help="Connect to a standby.")]


REPORTS = Annotated[bool, typer.Option("--reports", help="Connect to a standby that never leads.")]


POOLED = Annotated[bool, typer.Option("--pooled", help="Connect through the connection pooler.")]


DIRECT = Annotated[
    bool, typer.Option("--direct", help="Connect to the members themselves, with no load balancer.")
]


CLIENT = Annotated[
    str | None,
    typer.Option(
        "--from",
        metavar="ADDRESS",
        help="With --direct: check that the members admit this address, not this computer's.",
        show_default=False,
    ),
]


ADMIN = Annotated[bool, typer.Option("--admin", help="Connect as the superuser.")]


BOTH = Annotated[
    bool, typer.Option("--both-sites", help="Connect to whichever of two sites takes writes.")
]


FOR = "The driver that reads the string; `dump` is for pg_dump, pg_restore and bulk loads."


def _chosen(
    role: str, *, read_only: bool, pooled: bool, reports: bool, driver: Driver | None = None
) -> tuple[Target, str | None]:
    """The endpoint, and the role if one is named."""
    is_endpoint = role in (Target.PRIMARY, Target.REPLICA)
    target = target_for(driver, read_only=read_only, pooled=pooled, reports=reports)
    if is_endpoint and target is Target.PRIMARY:
        target = Target(role)
    return target, None if is_endpoint else role


def _check_client(address: str | None, *, direct: bool = True) -> None:
    if address is None:
        return
    from ipaddress import ip_address  # noqa: PLC0415 - start-up time

    if not direct:
        words = "is only for --direct: otherwise PostgreSQL sees the load balancer's address"
        raise typer.BadParameter(words, param_hint="--from")
    try:
        ip_address(address)
    except ValueError:
        words = f"must be an IP address, given {address!r}"
        raise typer.BadParameter(words, param_hint="--from") from None


def dsn(
    file: StackFile = DEFAULT_FILE,
    *,
    role: ROLE = Target.PRIMARY.value,
    database: DATABASE = None,
    read_only: REPLICA = False,
    reports: REPORTS = False,
    pooled: POOLED = False,
    admin: ADMIN = False,
    with_password: Annotated[
        bool,
        typer.Option(
            "--with-password", help="Include the password, for drivers that do not read a passfile."
        ),
    ] = False,
    driver: Annotated[
        Driver | None, typer.Option("--for", help=FOR, case_sensitive=False, show_default=False)
    ] = None,
    both_sites: BOTH = False,
    direct: DIRECT = False,
    client: CLIENT = None,
) -> None:
    """Print a connection string that is ready to use."""
    from pgstead.operations.connect.strings import dsn_with_advice  # noqa: PLC0415 - start-up time

    target, name = _chosen(role, read_only=read_only, pooled=pooled, reports=reports, driver=driver)
    _check_client(client, direct=direct)
    with telling():
        found = dsn_with_advice(
            file,
            target,
            admin=admin,
            with_password=with_password,
            role=name,
            database=database,
            driver=driver,
            both_sites=both_sites,
            direct=direct,
            client=client,
        )
    typer.echo(found.text)
    warn(found.warnings)
    _advise(found.advice)


def _advise(sentences: tuple[str, ...]) -> None:
    for sentence in sentences:
        err().print(Text(f"note: {sentence}", style="dim"))


def env(
    file: StackFile = DEFAULT_FILE,
    *,
    folder: Annotated[
        str, typer.Option("--to", metavar="FOLDER", help="The folder to write the files to.")
    ],
    at: Annotated[
        Path | None,
        typer.Option(
            "--at", metavar="PATH", help="Where the application finds that folder, if elsewhere."
        ),
    ] = None,
    driver: Annotated[Driver, typer.Option("--for", help=FOR, case_sensitive=False)] = Driver.LIBPQ,
    role: ROLE = Target.PRIMARY.value,
    database: DATABASE = None,
    read_only: REPLICA = False,
    reports: REPORTS = False,
    pooled: POOLED = False,
    admin: ADMIN = False,
    form: Output = Format.TEXT,
    both_sites: BOTH = False,
    direct: DIRECT = False,
    client: CLIENT = None,
) -> None:
    """Write what an application elsewhere needs: the CA and its environment."""
    from pgstead.operations.connect.client_files import write_client_files  # noqa: PLC0415 - start-up time

    if not folder:  # as from a variable that is not set
        raise typer.BadParameter("is empty; name a folder", param_hint="--to")
    if at is not None and not at.is_absolute():
        raise typer.BadParameter(f"must begin with /, given {at}", param_hint="--at")
    target, name = _chosen(role, read_only=read_only, pooled=pooled, reports=reports, driver=driver)
    _check_client(client, direct=direct)
    with telling():
        done = write_client_files(
            file,
            Path(folder),
            at=at,
            target=target,
            driver=driver,
            admin=admin,
            role=name,
            database=database,
            both_sites=both_sites,
            direct=direct,
            client=client,
        )
    warn(done.warnings)
    if form is Format.JSON:
        files = [str(one) for one in done.files]
        sentences = {"advice": list(done.advice), "warnings": list(done.warnings)}
        print_json({"files": files, "at": str(done.at), **sentences})
        return
    uses = (
        "the CA's certificate",
        "for shells and systemd; holds the password",
        "for `docker run --env-file`; holds the password",
    )
    for one, use in zip(done.files, uses, strict=True):
        out().print(Text.assemble(f"{one}  ", (use, "dim")))
    out().print(Text(f"The application must find this folder at {done.at}."))
    _advise(done.advice)


def psql(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [-- ARGS]", hidden=True)
    ] = None,
    *,
    role: ROLE = Target.PRIMARY.value,
    database: DATABASE = None,
    read_only: REPLICA = False,
    reports: REPORTS = False,
    pooled: POOLED = False,
    admin: ADMIN = False,
    direct: DIRECT = False,
) -> None:
    """Open psql, connected to the stack.

    Arguments after `--` go to psql: pgstead psql stack.yaml -- -c 'SELECT 1'
    """
    from pgstead.operations.connect.psql_client import psql as run  # noqa: PLC0415 - start-up time

    file, arguments = split_file(words)
    target, name = _chosen(role, read_only=read_only, pooled=pooled, reports=reports)
    run(
        file,
        target,
        arguments,
        admin=admin,
        role=name,
        database=database,
        watching=telling,
        direct=direct,
    )


def access(
    file: StackFile = DEFAULT_FILE,
    *,
    role: Annotated[str, typer.Option("--as", metavar="ROLE", help="The role that logs in.")],
    address: Annotated[
        str, typer.Option("--from", metavar="ADDRESS", help="The client's address.")
    ],
    database: DATABASE = None,
    form: Output = Format.TEXT,
) -> None:
    """Show whether a role may log in, and which rule decides."""
    from pgstead.operations.connect.access import decide  # noqa: PLC0415 - start-up time

    _check_client(address)
    found = decide(file, role, address, database)
    if form is Format.JSON:
        print_json(asdict(found))
    else:
        out().print(str(found))
