"""The check of a backup, which the shell script still carries out."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.agent.backups.server import Failure, Server, reason_of, run_program


@dataclass
class CheckResult:
    """What a check found."""

    ok: bool = False
    said: str = ""


def check(server: Server) -> CheckResult:
    """Check the newest backup."""
    done = run_program(["/bin/sh", server.script, "verify"])
    server.forget("verified")
    if not done.stdout.strip():
        raise Failure(reason_of(done))
    return CheckResult(done.returncode == 0, done.stdout.partition("\n")[2].strip())
