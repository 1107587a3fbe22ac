"""Which versions of etcd may run on a cluster's data, and what certain releases are known for.

Only the data's own minor version and the next one may run: an older program does not open the data,
and members two versions apart do not talk to each other (etcd's manual, "Upgrading etcd clusters
and applications"). The data's version is kept with the materials; if another one is wanted, a
running member is asked. The next minor version may also require that a certain release ran before.
Numbers of releases are from etcd's changelogs.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from pgstead.membership import EtcdMember
from pgstead.modules.base import Context
from pgstead.modules.parts.software import numbers, version_text

_VERSION = re.compile(r"(?<![\d.])v?(\d+)\.(\d+)(?:\.\d+)?")

_RELEASE = re.compile(r"(?<![\d.])v?(\d+\.\d+\.\d+)")


@dataclass(frozen=True, slots=True, order=True)
class Minor:
    """A minor version, e.g. 3.4."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}"

    def takes(self, data: Minor) -> bool:
        """Whether this program may run on data of that version."""
        return self.major == data.major and 0 <= self.minor - data.minor <= 1


def minor_of(text: str | None) -> Minor | None:
    """The first version in a text, e.g. a URL; None where there is none."""
    found = _VERSION.search(text or "")
    return None if found is None else Minor(int(found[1]), int(found[2]))


def release_of(text: str | None) -> str | None:
    """The first whole version in a text; None where there is none."""
    found = _RELEASE.search(text or "")
    return None if found is None else found[1]


def refused_minor(context: Context, program: str | None, member: EtcdMember) -> tuple[str, ...]:
    """Why a program of that version must not run on a member's data; empty if it may.

    `program` is a text with a version, or None if it is not known: then nothing is refused.
    """
    key, wanted = f"etcd/{member.cluster}", minor_of(program)
    known = _kept(context.materials.recall(key))
    data = _data(context, member, known, wanted)
    refused = [one for one in data if wanted is not None and not wanted.takes(one)]
    early = () if refused else _too_early(context, member, wanted, known)
    _keep(context, key, program if not (refused or early) else None, data)
    return _words(wanted, refused[0], sure=len(data) == 1) if refused and wanted else early


def _keep(context: Context, key: str, program: str | None, data: tuple[Minor, ...]) -> None:
    """Remember what the data may be of, and which release is to run on it from now on."""
    wanted = minor_of(program)
    kept = data if wanted is None else tuple(sorted({*data, wanted}))
    if kept:
        context.materials.remember(key, " ".join(map(str, kept)))
    last = release_of(program) or context.materials.recall(_release(key))
    if last:
        context.materials.remember(_release(key), last)


def _release(key: str) -> str:
    return f"{key}/release"


def _too_early(
    context: Context, member: EtcdMember, wanted: Minor | None, known: tuple[Minor, ...]
) -> tuple[str, ...]:
    """Why the release that runs, or ran last, is too old for the next minor version."""
    before = _before(wanted, known)
    if before is None:
        return ()
    runs = _runs(context, member)
    if numbers(runs or "") >= before.required or (runs is None and wanted in known):
        return ()  # an upgrade that was allowed may be under way
    former = version_text(before.advised[:2])
    last = runs or f"an unknown release of {former}"
    return (
        f"etcd {wanted} cannot follow {last}: {before.otherwise}",
        f"run etcd {version_text(before.advised)} or a newer {former} first, with one `up`",
    )


def next_minor_cautions(
    context: Context, program: str | None, member: EtcdMember
) -> tuple[str, ...]:
    """A warning if etcd's manual recommends a newer release before the next minor version."""
    wanted = minor_of(program)
    before = _before(wanted, _kept(context.materials.recall(f"etcd/{member.cluster}")))
    runs = None if before is None else _runs(context, member)
    if before is None or runs is None or not before.required <= numbers(runs) < before.advised:
        return ()
    advised = version_text(before.advised)
    return (f"etcd's manual asks for {advised} or newer before {wanted}, and {runs} runs.",)


def _before(wanted: Minor | None, known: tuple[Minor, ...]) -> Before | None:
    """What an upgrade to that version asks for; None where there is none to do."""
    upgraded = wanted is not None and known not in ((), (wanted,))
    return BEFORE_MINOR.get((wanted.major, wanted.minor)) if wanted and upgraded else None


def _runs(context: Context, member: EtcdMember) -> str | None:
    """The release that a member runs, or where it is silent, that it was to run."""
    kept = context.materials.recall(_release(f"etcd/{member.cluster}"))
    return context.etcd_release(member) or kept


def _data(
    context: Context, member: EtcdMember, known: tuple[Minor, ...], wanted: Minor | None
) -> tuple[Minor, ...]:
    """The versions that the data may have; a member is asked where anything depends on it."""
    if wanted is None or known == (wanted,):
        return known
    said = minor_of(context.etcd_version(member))
    return known if said is None else (said,)


def _kept(text: str | None) -> tuple[Minor, ...]:
    """The versions that the data may have: two, as long as an upgrade may be under way."""
    return tuple(one for one in map(minor_of, (text or "").split()) if one is not None)


def _words(wanted: Minor, data: Minor, *, sure: bool) -> tuple[str, str]:
    step = Minor(data.major, data.minor + 1)
    known = f"is etcd {data}'s" if sure else f"may still be etcd {data}'s, since no member answers"
    reason = f"etcd {wanted} cannot run on its data, which {known}"
    if wanted < data:
        return f"{reason}: etcd does not go back", f"use etcd {data} or {step}"
    return (
        f"{reason}: etcd is upgraded one minor version at a time",
        f"go to etcd {step} first, with an `up` of its own",
    )


Version = tuple[int, ...]

_LOSE_PROMOTIONS = ((3, 5, 1), (3, 5, 19))
"""First and last release whose promoted learners are learners again in etcd 3.6 (issue 19557)."""

_GUARDED: dict[Version, int] = {(3, 4): 42, (3, 5): 28, (3, 6): 9}
"""By minor version, the first release that lists members only after a login, if there are users."""


@dataclass(frozen=True, slots=True)
class Before:
    """Which release must run, and which should, before the next minor version."""

    required: Version
    advised: Version
    otherwise: str


BEFORE_MINOR: dict[Version, Before] = {
    (3, 6): Before(
        required=(3, 5, 26),
        advised=(3, 5, 32),
        otherwise="removed members could come back, and promoted ones be learners again",
    ),
    (3, 7): Before(
        required=(3, 6, 11),
        advised=(3, 6, 11),
        otherwise="members may not understand each other until all are upgraded",
    ),
}
"""By the version to go to. From etcd's pages "Upgrade etcd from v3.5 to v3.6" and "from v3.6 to
v3.7", and from "Avoiding Zombie Cluster Members When Upgrading to etcd v3.6"."""


def loses_promotions(version: Version) -> bool:
    """Whether a promoted learner would be a learner again once its cluster goes to etcd 3.6."""
    first, last = _LOSE_PROMOTIONS
    return first <= version <= last


def asks_for_login(version: Version) -> bool:
    """Whether it lists its members only after a login, if there are users."""
    minor = version[:2]
    since = _GUARDED.get(minor)
    return minor > max(_GUARDED) if since is None else version >= (*minor, since)


def tells_root_alone(version: Version) -> bool:
    """Whether it lists them only to root, as the first releases do that require a login."""
    return version[:2] in _GUARDED and version[2:] == (_GUARDED[version[:2]],)
