"""The command `init`."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, as_called
from pgstead.cli.terminal import out
from pgstead.computer import is_linux


class Kind(StrEnum):
    """Where the machines are."""

    LOCAL = "local"
    HOSTS = "hosts"
    LIBVIRT = "libvirt"
    OPENSTACK = "openstack"


_USUAL = Kind.LOCAL if is_linux() else Kind.HOSTS


def init(
    file: Annotated[
        Path, typer.Argument(metavar="[FILE]", help="The file to write.", show_default=True)
    ] = DEFAULT_FILE,
    *,
    platform: Annotated[
        Kind,
        typer.Option(help="Where the servers will run; libvirt and openstack are experimental."),
    ] = _USUAL,
    force: Annotated[bool, typer.Option("--force", help="Overwrite the file.")] = False,
) -> None:
    """Write a first stack file, with comments.

    For this computer it is ready for `pgstead up`; for the other platforms, check the names in it.
    """
    from pgstead.operations.lifecycle.init import init as run  # noqa: PLC0415 - start-up time

    run(file, platform.value, overwrite=force)
    named = () if file == DEFAULT_FILE else (file,)
    out().print(f"Wrote {file}. Next:")
    if platform is Kind.LIBVIRT:
        out().print(f"  {as_called('image', 'build')}")
    out().print(f"  {as_called('doctor', *named)}")
    out().print(f"  {as_called('up', *named)}")
