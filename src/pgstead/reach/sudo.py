"""What sudo says when it refuses: the classic one, and sudo-rs, which newer Ubuntus have.

sudo-rs's words are in its `src/common/error.rs` and `src/pam/error.rs`. They begin with `sudo-rs:`
in 0.2.8, and with `sudo:` in 0.2.13.
"""

from __future__ import annotations

import re
from enum import Enum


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
