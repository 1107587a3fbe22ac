"""What sudo logs, and says when it refuses: the classic one, and sudo-rs of newer Ubuntus.

sudo-rs's words are in its `src/common/error.rs` and `src/pam/error.rs`. They begin with `sudo-rs:`
in 0.2.8, and with `sudo:` in 0.2.13.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from enum import Enum

from pgstead.reach.base import named, split_variables

LOGGED = 500
"""The most characters of a command that go into sudo's log."""


def shortened(argv: Sequence[str], stdin: str) -> tuple[Sequence[str], str]:
    """A command and its input that do the same, with a short line in sudo's log.

    Probes bring their whole program, for which sudo would write dozens of entries to the journal.
    It goes through standard input instead, unless the command has input of its own.
    """
    has_input = stdin or split_variables(argv)[0]  # on hosts, variables take that way too
    if has_input or len(command := shlex.join(argv)) <= LOGGED:
        return argv, stdin
    title = " ".join(named(argv))[:LOGGED]
    # Without the closing brace, a text that has arrived only in part runs nothing.
    return ["sh", "-c", 'eval "$(cat)"; exit 126', "sh", title], f"{{ exec {command}; }}"


class Refusal(Enum):
    """Why sudo runs nothing, with a pattern of its words."""

    WRONG_PASSWORD = (
        r"incorrect password|no password was provided|incorrect authentication attempt"  # noqa: S105
        r"|authentication failed|authentication required but not attempted"
    )
    NEEDS_PASSWORD = r"(password|authentication|interaction) is required"  # noqa: S105
    NOT_ALLOWED = r"not allowed|sudoers|afraid I can't do that|may not run|command not found"


_OWN_LINE = re.compile(
    r"^(?:sudo(?:-rs)?: .*|Sorry, user .* (?:is not allowed to execute|may not run) .*"
    r"|.* is not in the sudoers file.*)",
    re.MULTILINE,
)


def refusal(stderr: str) -> tuple[Refusal, str] | None:
    """Why sudo refused, and its line that says so; None if it did not."""
    lines = _OWN_LINE.findall(stderr)
    for kind in Refusal:
        for line in lines:
            if re.search(kind.value, line, re.IGNORECASE):
                return kind, line
    return None
