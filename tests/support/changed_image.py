"""Copies of the usual image with some files changed."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

from pgstead.image.disk import layout
from pgstead.image.recipe import USUAL_SIZE
from pgstead.programs import find
from pgstead.run import run

Changes = Mapping[str, str | Callable[[str], str]]
"""By path, a file's text, or a function of the text that it had."""


def changed_image(usual: Path, folder: Path, changes: Changes) -> Path:
    raw, image, given = (folder / name for name in ("changed.raw", "changed.qcow2", "file"))
    convert = ("qemu-img", "convert", "-O")
    run([*convert, "raw", usual, raw], timeout=900)

    def debugfs(request: str) -> str:
        root = f"{raw}?offset={layout(USUAL_SIZE).root.offset}"
        return run([str(find("debugfs")), "-w", "-R", request, root], timeout=300).stdout

    for path, change in changes.items():
        text = change(debugfs(f"cat {path}")) if callable(change) else change
        given.write_text(text)
        given.chmod(0o644)
        if not debugfs(f"stat {Path(path).parent}"):
            debugfs(f"mkdir {Path(path).parent}")
        debugfs(f"rm {path}")
        debugfs(f"write {given} {path}")
        assert debugfs(f"cat {path}") == text  # its exit code is always 0
    run([*convert, "qcow2", raw, image], timeout=900)
    raw.unlink()
    return image
