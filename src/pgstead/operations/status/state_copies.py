"""Whether each machine that keeps the state has its newest version. It only reads."""

from __future__ import annotations

from pgstead.agent.health.finding import WARNING, Finding
from pgstead.engine.state import keepers
from pgstead.engine.state.sharing import Sharing


def lagging_copies(sharing: Sharing | None, file: object) -> tuple[Finding, ...]:
    """A warning for each. Machines that do not answer are reported elsewhere.

    There is none while a command holds the lock, since its writes reach one machine after another.
    """
    if sharing is None or not sharing.is_stored:
        return ()
    answers = keepers.ask_all(
        sharing.keepers.of(sharing.state),
        ("read",),
        enough=keepers.covers_latest_write,
        seconds=keepers.LOOK_SECONDS,
    )
    newest = keepers.newest_copy(answers)
    if newest is None or keepers.active_lock(answers):
        return ()
    copies = {name: answer.copy for name, answer in keepers.answered(answers).items()}
    return tuple(
        Finding(
            f"{name} has {'an outdated' if copy else 'no intact'} copy of the state",
            "state",
            f"`pgstead up {file}` stores it there",
            key=f"state copy on {name}",
            severity=WARNING,
        )
        for name, copy in copies.items()
        if copy is None or copy.version != newest.version
    )
