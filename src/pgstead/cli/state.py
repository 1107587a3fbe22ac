"""The commands under `state`: export, import, passphrase, rekey, unlock, discard, moved, new."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from pgstead.cli.arguments import DEFAULT_FILE, PassphraseFile, StackFile, Yes
from pgstead.cli.terminal import confirm, out, warn

commands = typer.Typer(help="Export, import, re-encrypt or unlock a stack's state.")


@commands.command()
def export(
    file: StackFile = DEFAULT_FILE,
    *,
    target: Annotated[Path, typer.Option("--output", "-o", help="The file to write.")],
    passphrase_file: PassphraseFile = None,
) -> None:
    """Export the state, with keys and passwords, to an encrypted file."""
    from pgstead.operations.state.transfer import export as run  # noqa: PLC0415 - start-up time

    warn(warnings := run(file, target, passphrase_file))
    secret = "a copy of the key" if warnings else "the passphrase"
    out().print(f"Exported to {target}. Store {secret} somewhere else.")


@commands.command("import")
def restore(
    file: StackFile = DEFAULT_FILE,
    *,
    source: Annotated[Path, typer.Option("--input", "-i", help="A file made by `state export`.")],
    passphrase_file: PassphraseFile = None,
    force: Annotated[bool, typer.Option("--force", help="Replace an existing state.")] = False,
) -> None:
    """Import the state from a file made by `state export`."""
    from pgstead.operations.state.transfer import restore as run  # noqa: PLC0415 - start-up time

    run(file, source, passphrase_file, force=force)
    out().print(f"Imported from {source}.")


@commands.command()
def passphrase(file: StackFile = DEFAULT_FILE) -> None:
    """Print the passphrase of the state that is stored on the machines and beside the backups.

    A colleague and `pgstead restore --from` need it. Keep it where it survives the loss of this
    computer and of all machines.
    """
    from pgstead.operations.state.stored_state import passphrase as run  # noqa: PLC0415 - start-up time

    typer.echo(run(file))


@commands.command()
def rekey(file: StackFile = DEFAULT_FILE) -> None:
    """Encrypt the stack's keys and passwords with a new key."""
    from pgstead.operations.state.transfer import rekey as run  # noqa: PLC0415 - start-up time

    out().print(f"The new encryption key is in {run(file)}")


@commands.command()
def unlock(file: StackFile = DEFAULT_FILE, *, yes: Yes = False) -> None:
    """Remove the lock of a command that hangs.

    The lock of a command that ended or was killed is removed automatically, on the machines
    within a minute.
    """
    from pgstead.operations.state.transfer import unlock as run  # noqa: PLC0415 - start-up time

    def accept(holder: str) -> bool:
        return confirm(f"Remove the lock held by {holder}?", yes=yes)

    out().print("Unlocked." if run(file, accept=accept) else "Nothing was unlocked.")


@commands.command()
def discard(file: StackFile = DEFAULT_FILE, *, yes: Yes = False) -> None:
    """Show and remove records of unfinished work that this pgstead cannot read.

    The work is neither finished nor undone. Try the release that wrote the record first.
    """
    from pgstead.operations.state.transfer import discard as run  # noqa: PLC0415 - start-up time

    def accept(problem: str, content: str) -> bool:
        typer.echo(f"{problem}\n{content}")
        return confirm("Remove this record, and leave its work as it is now?", yes=yes)

    removed = run(file, accept=accept)
    typer.echo(f"Discarded: {', '.join(removed)}." if removed else "Nothing was discarded.")


@commands.command()
def moved(file: StackFile = DEFAULT_FILE) -> None:
    """Confirm that a stack's folder was moved here, to manage the stack from here."""
    from pgstead.operations.state.transfer import moved as run  # noqa: PLC0415 - start-up time

    run(file)
    out().print("The stack is now managed from here. Delete the state in its old place.")


@commands.command("new")
def begin_anew(file: StackFile = DEFAULT_FILE) -> None:
    """Start a new stack in a copied folder; the original stack is not touched."""
    from pgstead.operations.state.transfer import begin_anew as run  # noqa: PLC0415 - start-up time

    kept = run(file)
    out().print("The next `pgstead up` creates a new stack here.")
    out().print(f"The copied state is kept in {kept}; delete it when you no longer need it.")
