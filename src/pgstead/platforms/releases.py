"""The releases of Debian and Ubuntu that pgstead was run on, and those that cannot work."""

from __future__ import annotations

TESTED = ("debian 12", "debian 13")

OLDEST = {"debian": 12, "ubuntu": 24}
"""The first number of the oldest release that can work.

Debian 11 and Ubuntu 22.04 have etcd 3.3, without learners and without the API that Patroni uses,
and a pgBackRest, curl and pip that lack options which pgstead needs.
"""

ADVICE = "use Debian 12 or newer, or Ubuntu 24.04 or newer"


def is_too_old(release: str) -> bool:
    """Whether a release, such as `ubuntu 22.04`, cannot work. Debian's testing has no number."""
    system, _, version = release.lower().partition(" ")
    number = version.partition(".")[0]
    return number.isdigit() and int(number) < OLDEST.get(system, 0)


def too_old(who: str, name: str) -> str:
    """The refusal for a host or a machine that has the release of that name."""
    return f"{who} has {name}, whose packages are too old for pgstead: {ADVICE}"
