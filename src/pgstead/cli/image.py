"""The command `image build`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer

from pgstead.agent.common.units import format_size
from pgstead.cli.terminal import err, out

DEFAULT_IMAGE = Path("pgstead.qcow2")

commands = typer.Typer(help="Build machine images.", no_args_is_help=True)


@commands.command()
def build(
    *,
    target: Annotated[
        Path, typer.Option("--output", "-o", metavar="FILE", help="The image to write (qcow2).")
    ] = DEFAULT_IMAGE,
    lock: Annotated[
        Path | None,
        typer.Option(
            "--lock", metavar="FILE", help="Use the package versions of this list (NAME.packages)."
        ),
    ] = None,
    size: Annotated[
        int | None, typer.Option("--size", metavar="GIB", help="Disk size; it can grow later.")
    ] = None,
    include: Annotated[
        list[str] | None,
        typer.Option(metavar="PACKAGE", help="Add a Debian package; can be repeated."),
    ] = None,
    containers: Annotated[
        bool, typer.Option("--containers/--no-containers", help="Whether to install Podman.")
    ] = True,
    rootfs: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Also write the root file system, as a tar archive."),
    ] = None,
) -> None:
    """Build a bootable machine image with all software installed.

    Packages come from the apt sources of this computer.
    """
    from pgstead.operations.lifecycle.image import build_image  # noqa: PLC0415 - start-up time

    console, began = err(), time.monotonic()

    def say(step: str) -> None:
        console.print(f"{time.monotonic() - began:5.0f} s  {step}")

    built = build_image(
        target,
        say=say,
        lock=lock,
        size=size,
        containers=containers,
        more=tuple(include or ()),
        rootfs=rootfs,
    )
    size_text = format_size(built.image.stat().st_size)
    out().print(
        f"{built.image}: {size_text}, {len(built.contents.packages)} packages, listed in"
        f" {built.packages}"
    )
