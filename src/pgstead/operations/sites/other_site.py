"""What a stack's `up` and `destroy` change at its other site.

That site's own plan does the work, with a new description of this one in its state. It is applied
only if that stack has no changes of its own waiting: those are for its own `up`, which also reads
the description.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from pgstead.clusters.groups import patch_config
from pgstead.engine import plan_words
from pgstead.engine.apply import Progress
from pgstead.engine.plan import Action, Change, Impact, Plan
from pgstead.errors import ClientError, Interrupted, PgsteadError, Refused, StateError
from pgstead.membership import SITE_SLOT, OtherSite
from pgstead.modules.sites import LIMIT, PASSWORD, keep_pairing, pairing_of
from pgstead.operations.common.callbacks import Asking
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import Session
from pgstead.operations.sites import discovery
from pgstead.operations.sites.refusals import is_following

KIND = "site"

Apply = Callable[[Session, Plan, Asking], object]
"""Carries out a plan, as `up` does."""


def with_other_site(session: Session, made: Plan) -> Plan:
    """The plan to show: with one more change, if something changes at the other site.

    Raises what keeps a new cluster from being admitted there.
    """
    if session.stack.cluster is None or made.refused or not _has_stack(session):
        return made
    is_open = False
    try:
        with discovery.open_other(session) as other:
            is_open = True
            wanted = _description(session)
            if _knows(other, session, wanted):
                return made
            name, impacts = other.stack.name, tuple[Impact, ...]()
            try:
                there = _planned(other, session, wanted)
                reasons = tuple(_in_words(there))
                impacts = tuple(
                    replace(one, text=f"At {name}: {one.text}") for one in there.impacts
                )
            except Refused:
                if wanted is not None:
                    raise
                reasons = (f"drop the replication slot {SITE_SLOT}; its own `up` does the rest",)
    except PgsteadError as error:
        if _depends_on_it(session):
            raise
        if is_open:  # else `discovery.read_other` has said so
            session.warn(_untold(session, error, parts=_description(session) is None))
        return made
    reasons = (f"at the other site, {discovery.other_file(session)}:", *reasons)
    change = Change(f"{KIND}.{name}", Action.UPDATE, reasons, impacts=impacts)
    return replace(made, changes=(change, *made.changes))


def prepare(session: Session, asking: Asking, apply: Apply) -> None:
    """Do what must come before this site's changes: admit new members, and raise limits."""
    if (wanted := _description(session)) is None:
        return
    if (before := pairing_of(session.materials).published) is not None:
        wanted = _meanwhile(before, wanted)
    session.materials.save()  # the other site must not trust an authority that is not kept
    try:
        _tell(session, wanted, asking, apply)
    except PgsteadError as error:  # else `finish` tries again, and says why
        if isinstance(error, Interrupted) or _depends_on_it(session):
            raise


def finish(session: Session, asking: Asking, apply: Apply, *, is_shown: bool) -> tuple[str, ...]:
    """Give the other site what this one is now, if the plan showed it; gives what is left to do."""
    left: tuple[str, ...] = ()
    if is_shown:
        if (wanted := _description(session)) is not None:
            discovery.publish(session)
        left = _told(session, wanted, asking, apply)
    discovery.publish(session)
    return left


def before_destroying(session: Session) -> tuple[str, ...]:
    """What removing this site means for the other one."""
    with suppress(PgsteadError):  # the machines of a state whose key is lost can be removed, too
        if session.state.materials() and _has_stack(session):
            with discovery.open_other(session) as other:
                name = other.stack.name
                if not _is_ours(other, session):
                    return ()
                if is_following(other):
                    words = f"{name} follows this site, and will stay read-only"
                    return (f"{words}; `pgstead promote {other.file}` lets it lead first",)
                return (f"the other site, {name}, will drop this one's slot and stop trusting it",)
    return ()


def release(session: Session, asking: Asking, apply: Apply) -> tuple[str, ...]:
    """Have the other site forget this one, which is gone; gives what is left to do."""
    try:
        is_paired = bool(session.state.materials()) and _has_stack(session)
    except StateError:  # as above
        return ()
    return _told(session, None, asking, apply) if is_paired else ()


def forget(session: Session) -> None:
    """End the pairing of a site whose data is deleted. Its backups still need the passwords."""
    with suppress(StateError):  # as above
        if session.state.materials() and (pairing := pairing_of(session.materials)).other:
            alone = replace(pairing, other=None, file=None, published=None, is_declared=False)
            keep_pairing(session.materials, alone)
            session.materials.save()


def _has_stack(session: Session) -> bool:
    return pairing_of(session.materials).file is not None


def _depends_on_it(session: Session) -> bool:
    pairing = pairing_of(session.materials)
    return discovery.is_new(session) and pairing.is_declared and pairing.published is None


def _description(session: Session) -> OtherSite | None:
    """What the other site should know of this one; None if the two part."""
    return discovery.describe(session) if pairing_of(session.materials).other else None


def _meanwhile(before: OtherSite, after: OtherSite) -> OtherSite:
    """What holds while a site changes: all members, the higher limits, the former passwords."""
    values = {key: one for key, one in before.values.items() if key.startswith(PASSWORD)}
    for key, one in after.values.items():
        if key.startswith(LIMIT):
            values[key] = max(one, before.values.get(key, one), key=_number)

    def both(old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
        return (*new, *(one for one in old if one not in new))

    hosts, admitted = both(before.hosts, after.hosts), both(before.admitted, after.admitted)
    return replace(after, hosts=hosts, admitted=admitted, values=values)


def _number(limit: str) -> int:
    return int(limit) if limit.isdecimal() else 0


def _is_ours(other: Session, session: Session) -> bool:
    """Whether that stack has this one as its other site."""
    known = pairing_of(other.materials).other
    return known is not None and known.stack_id == session.state.stack_id


def _knows(other: Session, session: Session, wanted: OtherSite | None) -> bool:
    """Whether there is nothing to tell it."""
    theirs, known = pairing_of(other.materials), pairing_of(session.materials).other
    if wanted is None:
        return not _is_ours(other, session)
    if known is None or known.stack_id != other.state.stack_id:
        return True  # another stack has taken its place
    if theirs.other is not None and theirs.other.name != wanted.name:
        raise Refused(f"{other.stack.name} has another site now, {theirs.other.name}")
    file = discovery.way_to(session.file, other.file)
    return (theirs.other, theirs.file, theirs.is_applied) == (wanted, file, True)


def _planned(other: Session, session: Session, wanted: OtherSite | None) -> Plan:
    """The other site's plan once it knows `wanted`. Raises `Refused` if more than that is in it."""
    hint = f"run `pgstead up {other.file}`"
    if pairing_of(other.materials).is_applied:
        own = planning.make(other)  # it may be unable to log in: new passwords come with the data
        if waiting := (*own.pending, *own.refused):
            names = ", ".join(one.address for one in waiting)
            raise Refused(f"{other.stack.name} does not match its own file: {names}", hint=hint)
    _note(other, session, wanted, is_applied=False)
    made = planning.make(other)
    harmless = (Action.NONE, Action.UPDATE, Action.LEAVE)
    if names := ", ".join(one.address for one in made.changes if one.action not in harmless):
        words = f"{other.stack.name} cannot take this site's settings in place: {names}"
        raise Refused(words, hint=f"see `pgstead plan {other.file}`")
    return made


def _note(other: Session, session: Session, wanted: OtherSite | None, *, is_applied: bool) -> None:
    file = discovery.way_to(session.file, other.file) if wanted else None
    noted = replace(pairing_of(other.materials), other=wanted, file=file, is_applied=is_applied)
    keep_pairing(other.materials, noted)
    other.invalidate("machines")


def _in_words(made: Plan) -> Iterator[str]:
    for change in made.pending:
        labels = ", ".join(one.label for one in plan_words.differences(change))
        yield f"{change.address} ({plan_words.effect(change)}): {labels}"
    if not made.pending:
        yield "only its state changes"


def _told(
    session: Session, wanted: OtherSite | None, asking: Asking, apply: Apply
) -> tuple[str, ...]:
    try:
        _tell(session, wanted, asking, apply)
    except Interrupted:
        raise
    except PgsteadError as error:
        return (_untold(session, error, parts=wanted is None),)
    return ()


def _untold(session: Session, error: PgsteadError, *, parts: bool = False) -> str:
    how = " with `follow: false`, so that it keeps no WAL for this site" if parts else ""
    return (
        f"the other site was not brought up to date ({error.message}): if it still runs, run"
        f" `pgstead up {discovery.other_file(session)}`{how}"
    )


def _tell(session: Session, wanted: OtherSite | None, asking: Asking, apply: Apply) -> None:
    with discovery.open_other(session) as other:
        if _knows(other, session, wanted):
            return
    with discovery.open_other(session, "up") as other:
        try:
            made = _planned(other, session, wanted)
        except PgsteadError:
            if wanted is None:
                _drop_slot(other, session)
            raise
        apply(other, made, _labelled(asking, other.stack.name))
        if not made.left_out:
            discovery.publish(other)
            _note_values(session, discovery.describe(other))


def _note_values(session: Session, other: OtherSite) -> None:
    """Record the passwords and limits that the other site has just taken over."""
    pairing = pairing_of(session.materials)
    if pairing.other is not None:
        known = replace(pairing.other, values=other.values)
        keep_pairing(session.materials, replace(pairing, other=known))


def _drop_slot(other: Session, session: Session) -> None:
    """The part of a parting that cannot wait for the other site's own `up`."""
    if scope := discovery.live_scope(other):
        with suppress(ClientError):
            patch_config(scope, {"slots": {SITE_SLOT: None}})
    other.invalidate("materials")  # without what its waiting changes have made
    _note(other, session, None, is_applied=True)
    other.materials.save()


def _labelled(asking: Asking, site: str) -> Asking:
    @contextmanager
    def watching() -> Iterator[Progress]:
        with asking.watching() as shown:
            yield _Labelled(shown, site)

    return replace(asking, watching=watching)


@dataclass(frozen=True)
class _Labelled:
    """Implements `Progress`: machines have the same names at both sites."""

    progress: Progress
    site: str

    def _named(self, change: Change) -> Change:
        return replace(change, address=f"{change.address} at {self.site}")

    def change_started(self, change: Change) -> None:
        self.progress.change_started(self._named(change))

    def step_started(self, change: Change, title: str) -> None:
        self.progress.step_started(self._named(change), title)

    def change_ended(self, change: Change, error: PgsteadError | None) -> None:
        self.progress.change_ended(self._named(change), error)

    def stopping(self) -> None:
        self.progress.stopping()
