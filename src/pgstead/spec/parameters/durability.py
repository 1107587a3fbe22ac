"""The settings of PostgreSQL with which an acknowledged commit can be lost."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pgstead.spec.parameters import values
from pgstead.spec.parameters.known import kinds_of


class _Risk(NamedTuple):
    name: str
    value: str | None
    """None stands for any value."""
    consequence: str
    only_synchronous: bool = False


_RISKS = (
    _Risk("fsync", "off", "a crash of the machine can destroy its data"),
    _Risk(
        "full_page_writes",
        "off",
        "a crash of the machine can leave torn pages, and pg_rewind refuses to run",
    ),
    _Risk("data_sync_retry", "on", "after a disk error, written data can be lost without an error"),
    _Risk("ignore_checksum_failure", "on", "damaged pages are used, and the damage can spread"),
    _Risk("ignore_invalid_pages", "on", "recovery skips the changes of pages that are missing"),
    _Risk("zero_damaged_pages", "on", "all rows of a damaged page are deleted when it is read"),
    _Risk("synchronous_commit", "off", "a commit waits for no disk, so a crash can lose it"),
    _Risk(
        "synchronous_commit",
        "local",
        "a commit does not wait for a standby, so a failover can lose it",
        only_synchronous=True,
    ),
    _Risk(
        "synchronous_commit",
        "remote_write",
        "a commit does not wait for a standby's disk, so it may be lost if that standby loses power"
        " and the leader fails",
        only_synchronous=True,
    ),
    _Risk(
        "synchronized_standby_slots",
        None,
        "a subscriber waits only for the slots that it names, and may skip rows in a failover",
        only_synchronous=True,
    ),
)


def durability_warnings(parameters: Mapping[str, object], *, synchronous: bool) -> Iterator[str]:
    """The names are in lower case. `synchronous` is whether commits should wait for a standby."""
    for risk in _RISKS:
        if risk.name in parameters and (synchronous or not risk.only_synchronous):
            given = values.text(parameters[risk.name])
            (kind,) = kinds_of(risk.name)
            if risk.value is None or values.same(kind, None, given, risk.value):
                yield f"{risk.name} is {risk.value or 'set'}: {risk.consequence}."
