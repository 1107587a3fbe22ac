"""The output of `backups --all` and `backups --from`."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

from pgstead.cli.terminal import Format, out, print_json, telling, warn
from pgstead.operations.backups import inventory

STATES = {"in use": " (in use)", "placeholder": " (empty, made by a restore)"}


def list_clusters(
    file: Path, place: str | None, passphrase_file: Path | None, form: Format
) -> None:
    """Print the clusters of each folder, and how to restore one."""
    with telling():
        found = inventory.clusters(file, place, passphrase_file)
    warn(found.unread)
    if form is Format.JSON:
        print_json([asdict(one) for one in found.clusters])
        return
    lines = []
    for folder in dict.fromkeys(one.place for one in found.clusters):
        lines.append(f"{folder}:")
        lines += (
            f"  {one.id}  {one.target}{STATES.get(one.state, '')}: {one.in_words}"
            for one in found.clusters
            if one.place == folder
        )
    if not lines:
        lines.append("There are no backups under this stack's name.")
    if any(one.backups and one.state == "former" for one in found.clusters):
        source = f" --from {place}" if place else ""
        lines.append(f"`pgstead restore {file}{source} --cluster ID --latest` restores one.")
    if any(one.locked and one.backups for one in found.clusters):
        lines.append(f"For one with another passphrase, {inventory.ITS_PASSPHRASE}.")
    for line in lines:
        out().print(line, soft_wrap=True)
