"""What the kernel does for the programs of a recovery: where they may write, and when they end."""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence

_PR_SET_PDEATHSIG, _PR_SET_NO_NEW_PRIVS = 1, 38

# From linux/landlock.h. The system calls have the same numbers on all architectures.
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_WRITE_FILE, _MAKE_LINK, _REFER, _TRUNCATE = 1 << 1, 1 << 12, 1 << 13, 1 << 14
_REMOVE_AND_MAKE = 0x1FF0


def confine(dies_by: int, folders: Sequence[str] = ()) -> None:
    """For a new process: get that signal once the parent has ended, and write only in `folders`.

    The second needs Landlock (Linux 5.13), and is left out without it. It also forbids new links.
    """
    import ctypes  # noqa: PLC0415 - only recoveries need it

    libc = ctypes.CDLL(None, use_errno=True)

    def call(function: str, *words: int | bytes | None) -> int:
        given = (ctypes.c_long(one) if isinstance(one, int) else one for one in words)
        return int(getattr(libc, function)(*given))

    call("prctl", _PR_SET_PDEATHSIG, dies_by, 0, 0, 0)
    version = call("syscall", _CREATE_RULESET, None, 0, 1) if folders else 0
    if version < 1:
        return
    handled = _WRITE_FILE | _REMOVE_AND_MAKE | sum((_REFER, _TRUNCATE)[: version - 1])
    rules = call("syscall", _CREATE_RULESET, struct.pack("=Q", handled), 8, 0)
    allowed = {**dict.fromkeys(folders, handled & ~_MAKE_LINK), os.devnull: _WRITE_FILE}
    for place, rights in allowed.items():
        rule = struct.pack("=Qi", rights, os.open(place, os.O_PATH))
        call("syscall", _ADD_RULE, rules, 1, rule, 0)
    call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    if call("syscall", _RESTRICT_SELF, rules, 0) != 0:
        raise OSError(ctypes.get_errno(), "Landlock refuses to confine the copy")
