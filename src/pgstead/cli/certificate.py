"""The command `certificate`."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, Cluster, Output, StackFile
from pgstead.cli.terminal import Format, print_json, telling, warn


def certificate(
    file: StackFile = DEFAULT_FILE,
    *,
    role: Annotated[
        str | None,
        typer.Option("--role", metavar="ROLE", help="The role that logs in to PostgreSQL with it."),
    ] = None,
    operator: Annotated[
        bool,
        typer.Option(
            "--operator",
            help="For Patroni's API, etcd and the statistics instead. It controls the cluster.",
        ),
    ] = False,
    cluster: Cluster = None,
    folder: Annotated[
        Path, typer.Option("--output", "-o", metavar="FOLDER", help="Where to write the files.")
    ] = Path(),
    days: Annotated[
        int, typer.Option("--days", min=1, max=36500, help="How long it is valid.")
    ] = 365,
    database: Annotated[
        str | None, typer.Option("--database", help="The database in the printed URI.")
    ] = None,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Replace files that exist.")
    ] = False,
    form: Output = Format.TEXT,
) -> None:
    """Issue a client certificate with which a role logs in.

    Writes its key, the certificate and the CA's certificate, and prints how to connect.
    """
    from pgstead.operations.connect.certificate import for_operator, for_role  # noqa: PLC0415 - start-up

    if operator == (role is not None):
        raise typer.BadParameter("give either --role ROLE or --operator")
    if cluster is not None and not operator:
        raise typer.BadParameter("--cluster is only for --operator")
    with telling():
        if role is None:
            made = for_operator(file, folder, days=days, overwrite=overwrite, cluster=cluster)
        else:
            made = for_role(file, role, folder, days=days, database=database, overwrite=overwrite)
    warn(made.warnings)
    files = {"key": str(made.key), "certificate": str(made.certificate), "ca": str(made.ca)}
    if form is Format.JSON:
        uris = {"uri": made.uri, "uri_with_timeouts": made.uri_with_timeouts}
        print_json({"role": role, **files, "expires": made.expires.isoformat(), **uris})
        return
    curl = ("curl", "--cacert", files["ca"], "--cert", files["certificate"], "--key", files["key"])
    typer.echo(f"Certificate of {role or 'an operator'}, valid until {made.expires:%F %R} UTC:")
    for what, place in files.items():
        typer.echo(f"  {what:<13}{place}")
    client = curl if operator else ("psql",)
    typer.echo(f"Connect with:\n  {shlex.join((*client, made.uri_with_timeouts))}")
