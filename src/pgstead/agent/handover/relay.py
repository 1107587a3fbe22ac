"""relay.py SOCKET [COMMAND...]: a hook of Patroni whose work a running program does (`hooks.Hook`).

It passes on that program's messages and verdict. If there is none, or that program ends or falls
silent without a verdict, COMMAND runs instead. Clients wait for it, and importing `os` and `socket`
would take longer than all the rest.
"""

import _socket
import posix
import sys

_SILENT_SECONDS = 10.0
_VERDICTS = {b"\1": 0, b"\2": 1}


def _relay(place: str, *command: str) -> int:
    program = _socket.socket(_socket.AF_UNIX)
    program.settimeout(_SILENT_SECONDS)
    try:
        program.connect(place)
        while said := program.recv(4096):
            posix.write(2, said.translate(None, b"\0\1\2"))
            for verdict, code in _VERDICTS.items():
                if verdict in said:
                    return code
    except OSError:
        pass
    if command:
        posix.execv(command[0], command)
    return 0


if __name__ == "__main__":
    sys.exit(_relay(*sys.argv[1:]))
