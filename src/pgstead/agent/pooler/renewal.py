"""renewal VERB RUN FILE...: sees to it that the running PgBouncer was started with those files.

`before` comes before they change, and `after` once it was reloaded. With `always` a new process is
due anyway. The last two print JSON: an `error`, or whether the service needs a `restart`. It does
if there is no supervisor: an earlier release has started it, or it cannot be lent a socket.
"""

from __future__ import annotations

import json
import re
import socket
import sys
from pathlib import Path

from pgstead.agent.pooler.supervisor import ALWAYS, CONTROL

_START_VALUES = re.compile(r"^(?:listen_\w+ = |mode=|ulimit |export HOME=).*$", re.MULTILINE)


def renewal(verb: str, run: Path, *files: Path) -> dict[str, object]:
    if (run / CONTROL).exists():
        return {} if verb == "before" else _ask_supervisor(run, ALWAYS * (verb == ALWAYS))
    now = "\n".join(_START_VALUES.findall("".join(f.read_text() for f in files if f.exists())))
    started = run / "started"  # the start script removes it
    if verb == "before" and not started.exists():
        started.write_text(now)
    return {"restart": verb == ALWAYS or (started.exists() and started.read_text() != now)}


def _ask_supervisor(run: Path, question: str) -> dict[str, object]:
    try:
        with socket.socket(socket.AF_UNIX) as supervisor:
            supervisor.connect(str(run / CONTROL))
            supervisor.sendall(f"{question}\n".encode())
            return dict(json.load(supervisor.makefile()))
    except (OSError, ValueError):
        return {"error": "its supervisor does not answer"}


if __name__ == "__main__":
    print(json.dumps(renewal(sys.argv[1], *map(Path, sys.argv[2:]))))
