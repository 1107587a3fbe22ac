"""Commands that connect: dsn, psql, switchover."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Output, StackFile, Yes, split_file
from pgstead.cli.terminal import Format, confirm, err, out, print_json, stopping
from pgstead.connection import Target


def add(app: typer.Typer) -> None:
    """Add these commands."""
    app.command()(dsn)
    app.command(context_settings={"ignore_unknown_options": True})(psql)
    app.command()(access)
    app.command()(switchover)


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
    """Tell whether PostgreSQL lets somebody in, and which rule decides."""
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


def switchover(
    file: StackFile = DEFAULT_FILE,
    *,
    to: Annotated[
        str | None, typer.Option("--to", metavar="MEMBER", help="The new leader.")
    ] = None,
    yes: Yes = False,
    form: Output = Format.TEXT,
) -> None:
    """Make a standby the new leader.

    No data is lost. Writes stop for about 2 s; with --to it is about 2 s more, since the other
    standbys then wait before they follow the new leader.
    """
    from pgstead.cli.progress import telling  # noqa: PLC0415 - start-up time
    from pgstead.operations.switchover import switchover as run  # noqa: PLC0415

    def accept(leader: str, candidates: str) -> bool:
        return confirm(f"Switch from {leader} to {candidates}?", yes=yes)

    with telling():
        done = run(file, to, accept=accept, tell=stopping)
    if done is None:
        err().print("Nothing was changed.")
    elif form is Format.JSON:
        print_json({"from": done.before, "to": done.after, "seconds": round(done.seconds, 2)})
    else:
        out().print(
            f"{done.after} is the new leader, after {done.seconds:.1f} s (before: {done.before})"
        )
