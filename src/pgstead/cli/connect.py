"""Commands for clients: dsn, psql, access."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, split_file
from pgstead.cli.terminal import Format, out, print_json
from pgstead.connection import Target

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


POOLED = Annotated[bool, typer.Option("--pooled", help="Connect through the connection pooler.")]


ADMIN = Annotated[bool, typer.Option("--admin", help="Connect as the superuser.")]


def _chosen(role: str, *, read_only: bool, pooled: bool) -> tuple[Target, str | None]:
    """The endpoint, and the role if one is named."""
    if read_only and pooled:
        words = "leads to the primary, so that it cannot be --read-only"
        raise typer.BadParameter(words, param_hint="--pooled")
    endpoint = next((one for one in (Target.PRIMARY, Target.REPLICA) if one.value == role), None)
    name = None if endpoint else role
    if pooled:
        return Target.POOLED, name
    return Target.REPLICA if read_only else endpoint or Target.PRIMARY, name


def dsn(
    file: StackFile = DEFAULT_FILE,
    *,
    role: ROLE = Target.PRIMARY.value,
    database: DATABASE = None,
    read_only: REPLICA = False,
    pooled: POOLED = False,
    admin: ADMIN = False,
    with_password: Annotated[
        bool,
        typer.Option(
            "--with-password", help="Include the password, for drivers that do not read a passfile."
        ),
    ] = False,
) -> None:
    """Print a connection URI that is ready to use."""
    from pgstead.operations.connect import dsn as run  # noqa: PLC0415 - start-up time

    target, name = _chosen(role, read_only=read_only, pooled=pooled)
    typer.echo(
        run(file, target, admin=admin, with_password=with_password, role=name, database=database)
    )


def psql(
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[FILE] [-- ARGS]", hidden=True)
    ] = None,
    *,
    role: ROLE = Target.PRIMARY.value,
    database: DATABASE = None,
    read_only: REPLICA = False,
    pooled: POOLED = False,
    admin: ADMIN = False,
) -> None:
    """Open psql, connected to the stack.

    Arguments after `--` go to psql: pgstead psql stack.yaml -- -c 'SELECT 1'
    """
    from pgstead.operations.connect import psql as run  # noqa: PLC0415 - start-up time

    file, arguments = split_file(words)
    target, name = _chosen(role, read_only=read_only, pooled=pooled)
    run(file, target, arguments, admin=admin, role=name, database=database)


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
    from ipaddress import ip_address  # noqa: PLC0415 - start-up time

    from pgstead.operations.access import decide  # noqa: PLC0415

    try:
        ip_address(address)
    except ValueError:
        raise typer.BadParameter("must be an IP address", param_hint="--from") from None
    found = decide(file, role, address, database)
    if form is Format.JSON:
        print_json(asdict(found))
    else:
        out().print(str(found))
