"""All code that runs on the machines, in one folder for each feature.

- The Python files are a package that is installed on the machines (`_package`). Any change to one,
  even to a comment, shows in users' plans.
- `command` sends `NAME.sh` or `NAME.py` with the command that runs it (`sh -c`, `python3 -c`), for
  machines that may not have the package. They take their values as arguments.
- `NAME.sh.j2` are templates, for `render` and `modules.parts.scripts.script`.

Shell scripts are for dash. Python programs use only the standard library of Python 3.9. The files
of this folder itself stay on the operator's computer.
"""

from __future__ import annotations

import posixpath
import re
from functools import cache

from pgstead.agent._joining import joined
from pgstead.agent._package import PACKAGES, launcher, package, text_of, with_imports

__all__ = [
    "PACKAGES",
    "command",
    "joined",
    "launcher",
    "name_of",
    "package",
    "source",
    "text_of",
    "with_imports",
]

_HEADER = re.compile(r"\A(?:#.*\n)+")
_INCLUDE = re.compile(r"^\. (\.\.?/\S+\.sh)\n", re.MULTILINE)

_sent: dict[str, str] = {}
"""The names of the programs that `command` has given, by their texts."""


def command(name: str, *arguments: str) -> list[str]:
    """The command line that runs a program, such as `disks/grow.sh`, on a machine."""
    stem, suffix = posixpath.splitext(posixpath.basename(name))
    text = joined(name, keeps_lines=True) if suffix == ".py" else source(name)
    _sent[text] = name
    start = {
        ".sh": ["sh", "-c", text, stem],
        ".py": ["python3", "-c", text],
        ".pl": ["perl", "-e", text],
    }
    return [*start[suffix], *arguments]


def name_of(word: str) -> str:
    """The program's name for a word of a `command` that is its text; any other word as it is."""
    return _sent.get(word, word)


@cache
def source(name: str) -> str:
    """The text of a program, such as `disks/grow.sh`, that needs no other file on the machine.

    A shell script comes without its opening comment, which would fill sudo's log and error
    messages. A line `. ./other.sh` is replaced by that script.
    """
    if name.endswith(".py"):
        return joined(name)
    if not name.endswith(".sh"):
        return text_of(name)
    folder = posixpath.dirname(name)
    return _INCLUDE.sub(
        lambda found: source(posixpath.normpath(f"{folder}/{found[1]}")),
        _HEADER.sub("", text_of(name)),
    )
