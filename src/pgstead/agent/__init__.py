"""All code that runs on the machines, in one folder for each feature.

- `NAME.sh` and `NAME.py` are sent with the command that runs them (`sh -c`, `python3 -c`), and take
  their values as arguments.
- `NAME.sh.j2` are templates, for `render` and `modules.parts.scripts.script`.
- Most templates, the exporter, the updater of Fluent Bit, the backup program, and `major.py` and
  `fallback.py` are installed on the machines. Any change to them, even to a comment, shows in
  users' plans.

Shell scripts are for dash. Python programs use only the standard library of Python 3.9.
"""

from __future__ import annotations

import posixpath
import re
from functools import cache
from importlib import resources

__all__ = ["command", "joined", "source"]

_HEADER = re.compile(r"\A(?:#.*\n)+")
_INCLUDE = re.compile(r"^\. (\.\.?/\S+\.sh)\n", re.MULTILINE)
_IMPORT = re.compile(r"^from pgstead\.agent\.(\w+)\.(\w+) import (?:\([^)]*\)|.*)\n", re.MULTILINE)
_FUTURE = "from __future__ import annotations\n"


def command(name: str, *arguments: str) -> list[str]:
    """The command line that runs a program, such as `disks/grow.sh`, on a machine."""
    stem, suffix = posixpath.splitext(posixpath.basename(name))
    start = {
        ".sh": ["sh", "-c", source(name), stem],
        ".py": ["python3", "-c", source(name)],
        ".pl": ["perl", "-e", source(name)],
    }
    return [*start[suffix], *arguments]


@cache
def source(name: str) -> str:
    """The text of a program, such as `disks/grow.sh`, as a machine gets it.

    A shell script comes without its opening comment, which would fill sudo's log and error
    messages. A line `. ./other.sh` is replaced by that script, since the machine does not have it.
    So is a Python program's first `from pgstead.agent.FOLDER.FILE import NAMES`.
    """
    if not name.endswith(".sh"):
        return _joined(name, set())
    text = _text(name)
    folder = posixpath.dirname(name)
    return _INCLUDE.sub(
        lambda found: source(posixpath.normpath(f"{folder}/{found[1]}")), _HEADER.sub("", text)
    )


@cache
def joined(*names: str) -> str:
    """Several Python programs as one, in that order; what they share is there once."""
    seen: set[str] = set()
    return _FUTURE + "".join(_joined(one, seen).replace(_FUTURE, "") for one in names)


def _text(name: str) -> str:
    return resources.files(__name__).joinpath(name).read_text(encoding="utf-8")


def _joined(name: str, seen: set[str]) -> str:
    if name in seen:
        return ""
    seen.add(name)
    return _IMPORT.sub(
        lambda found: _joined(f"{found[1]}/{found[2]}.py", seen).replace(_FUTURE, ""), _text(name)
    )
