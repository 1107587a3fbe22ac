"""Replaces a certificate authority without breaking connections between machines.

A server that trusts only one authority rejects certificates signed by another. So a new authority
is introduced in three steps, each of them a whole `up`: first all machines trust it next to the old
one, then it signs all certificates, and then the old one is dropped. `next_rotation_step` derives
each step from what is in effect, so that an interrupted run is repeated, and you may change your
mind in between.

An internal authority goes through the same steps: together with its parent, or else all in one
`up`, since no client outside the stack has to learn of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum


@dataclass(frozen=True, slots=True)
class Trust:
    """Certificates of authorities, in PEM.

    Every machine trusts the `trusted` ones. `signers`, which are among them, may have signed
    certificates that are in use.
    """

    trusted: tuple[str, ...]
    signers: tuple[str, ...]

    @classmethod
    def only(cls, authority: str) -> Trust:
        return cls((authority,), (authority,))

    @classmethod
    def parse(cls, row: Mapping[str, Iterable[str]]) -> Trust:
        """The inverse of `row`."""
        return cls(tuple(row["trusted"]), tuple(row["signers"]))

    def row(self) -> dict[str, list[str]]:
        """The form in which it is stored."""
        return {"trusted": list(self.trusted), "signers": list(self.signers)}


class RotationAction(Enum):
    """What a step does: start to trust the new authority, sign with it, or drop the old one."""

    NONE = 0
    TRUST = 1
    SIGN = 2
    DROP = 3


@dataclass(frozen=True, slots=True)
class RotationStep:
    """What the next `up` does to replace an authority.

    Machines get `bundle` to trust, and certificates signed by one of `signers`. `begun` is in
    effect from the first change on, and `done` after the last.
    """

    action: RotationAction
    bundle: tuple[str, ...]
    signers: tuple[str, ...]
    begun: Trust
    done: Trust


def next_rotation_step(now: Trust, wanted: str) -> RotationStep:
    """The next step towards trusting only `wanted`, an authority's certificate."""
    if wanted not in now.trusted:
        bundle = (*now.trusted, wanted)
        return RotationStep(
            RotationAction.TRUST, bundle, now.signers, now, Trust(bundle, now.signers)
        )
    alone = Trust.only(wanted)
    if now.signers != alone.signers:
        signers = tuple(dict.fromkeys((*now.signers, wanted)))
        begun = Trust(now.trusted, signers)
        return RotationStep(
            RotationAction.SIGN,
            now.trusted,
            alone.signers,
            begun,
            Trust(now.trusted, alone.signers),
        )
    action = RotationAction.NONE if now == alone else RotationAction.DROP
    return RotationStep(action, alone.trusted, alone.signers, alone, alone)


_BEFORE = {
    RotationAction.TRUST: "1 of 3, all machines trust the new one next to the old one",
    RotationAction.SIGN: "2 of 3, the new one signs all certificates",
    RotationAction.DROP: "3 of 3, the old one is no longer trusted",
}
_AFTER = {
    RotationAction.TRUST: "give the new ca.crt to other clients, then run `pgstead up` again",
    RotationAction.SIGN: (
        "issue new client certificates, if you use any; then run `pgstead up` again to stop"
        " trusting the old one"
    ),
}


def before(name: str, action: RotationAction) -> str | None:
    """What to tell the user before this step; None if it does nothing."""
    if action not in _BEFORE:
        return None
    return f"certificate authority {name!r} is being replaced: step {_BEFORE[action]}"


def after(name: str, action: RotationAction) -> str | None:
    """What the user has to do after this step; None if it was the last."""
    if action not in _AFTER:
        return None
    return f"certificate authority {name!r} is being replaced: {_AFTER[action]}"


_ROUNDS = {
    RotationAction.TRUST: (
        "after this plan, it reloads the same servers twice more, and restarts etcd's members once"
        " more, one at a time"
    ),
    RotationAction.SIGN: (
        "after this plan, it reloads the same servers once more, and restarts etcd's members, one"
        " at a time"
    ),
    RotationAction.DROP: "this plan is the last step",
}


def internal_before(parent: str, action: RotationAction) -> str | None:
    """What to tell the user before this step of the internal authority of `parent`."""
    if action not in _ROUNDS:
        return None
    return (
        f"`up` gives Patroni, etcd, statistics and metrics an internal certificate authority, so"
        f" that they refuse client certificates of {parent!r}, such as those of roles:"
        f" {_ROUNDS[action]}"
    )


def internal_after(parent: str, action: RotationAction) -> str | None:
    """What the user has to do if `up` ended after this step; None if it was the last."""
    if action not in _AFTER:
        return None
    return (
        f"client certificates of {parent!r}, such as those of roles, may still open Patroni and"
        " etcd: run `pgstead up` again when all machines can be reached"
    )
