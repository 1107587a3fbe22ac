"""Which release of pgBackRest a server needs, and which one a distribution has.

Source: pgBackRest's release notes, and `src/build/postgres/postgres.yaml` at each release's tag.
"""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.modules.parts.software import numbers
from pgstead.spec.backup import Backup

FOR_POSTGRESQL = {"16": "2.46", "17": "2.53.1", "18": "2.55", "19": "2.59"}
"""The first that reads the control file of a major version."""

OF_RELEASE = {
    "debian 12": "2.45",
    "debian 13": "2.55.1",
    "ubuntu 24.04": "2.50",
    "ubuntu 26.04": "2.58",
}
"""For a host that has no lists of packages."""

ADVICE = (
    "`package_source: postgresql` installs pgBackRest from PostgreSQL's apt repository, and"
    " `pgstead upgrade --packages` the newest one that a machine's sources have."
)
ADVICE_HERE = (
    "Install pgbackrest from PostgreSQL's apt repository, or name a newer one in"
    " platform.binaries.pgbackrest."
)


@dataclass(frozen=True, slots=True)
class Need:
    """The oldest release that can be used for a `purpose`, and what to do `instead`."""

    release: str
    purpose: str
    instead: str = ""

    def is_met_by(self, version: str) -> bool:
        return numbers(version) >= numbers(self.release)

    def refusal(self, version: str) -> str:
        instead = f" (or {self.instead})" if self.instead else ""
        return (
            f"pgBackRest {version} is too old for {self.purpose},"
            f" {self.release} or newer is needed{instead}"
        )


SFTP = Need("2.48", "an SFTP repository", "use a folder or S3")
"""SFTP came with 2.46, and the check of a server's keys against a list with 2.48."""

DOTS = Need("2.58", "a bucket with dots in its name", "use a bucket without dots")
ADDRESS = Need(
    "2.53",
    "an S3 server whose certificate has its address as an IP address only",
    "use one of the certificate's DNS names as `endpoint`",
)
BLOCKS = Need("2.51", "block increments", "leave out `block_increments`")
"""They came with 2.46, and each release up to 2.51 corrected how they are restored or verified."""


def blocks_from(settings: Backup, *, is_new: bool) -> int:
    """The first major version of PostgreSQL whose backups have block increments; 0 for none.

    By default, a new stack has them where every pgBackRest that knows its PostgreSQL restores them.
    So no host is too old for these backups: not one that joins later, nor one after a disaster.
    """
    if settings.block_increments is None and is_new:
        return min(int(major) for major, one in FOR_POSTGRESQL.items() if BLOCKS.is_met_by(one))
    return 1 if settings.block_increments else 0


def needs(settings: Backup, major: str | None) -> list[Need]:
    """What these backups need beyond 2.45, the newest first. `ADDRESS` is not among them."""
    repositories = settings.of_each_repository().values()
    found = [Need(FOR_POSTGRESQL[major], f"PostgreSQL {major}")] if major in FOR_POSTGRESQL else []
    if any(each.sftp for each in repositories):
        found.append(SFTP)
    if any(each.s3 and "." in each.s3.bucket for each in repositories):
        found.append(DOTS)
    if settings.block_increments:
        found.append(BLOCKS)
    return sorted(found, key=lambda one: numbers(one.release), reverse=True)
