"""What cannot be done on a cluster that follows another site, or would break one that follows."""

from __future__ import annotations

from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.patroni.sites import follows
from pgstead.clusters.postgres import site_links
from pgstead.errors import Refused
from pgstead.operations.session import Session


def is_following(session: Session) -> bool:
    """Whether the stack's cluster follows another site now."""
    return any(map(follows, session.live_groups.patroni.values()))


def refuse_following(session: Session, so: str, hint: str = "") -> None:
    """Raise `Refused` if the cluster follows another site; `so` says what that rules out."""
    if is_following(session):
        lead = f"`pgstead promote {session.file}` makes this one lead"
        raise Refused(
            f"{session.stack.name} follows another site, so {so}",
            hint=hint or f"run the command on the site that leads; {lead}",
        )


def refuse_followed(session: Session, change: str, otherwise: str = "") -> None:
    """Raise `Refused` if a site streams from the cluster, and could not follow that `change`.

    One that is gone does not count: it must not hold up a repair.
    """
    groups = session.live_groups
    for scope in (one for one in groups.patroni.values() if one.first.other_site):
        asked = patroni_view.ask(scope)
        links, _ = site_links.look(groups, asked[0] if asked else None, session.file)
        for name in (one.site for one in links if one.streaming and not one.follows):
            again = f"destroy {name} first, and bring it up again afterwards"
            raise Refused(
                f"{name} follows {session.stack.name}, and could not follow {change}",
                hint="; ".join(filter(None, ("nothing was changed", again, otherwise))),
            )
