"""Backups: where they go, how often they are taken, how long they are kept."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from math import ceil
from typing import Annotated, Any, Literal
from urllib.parse import SplitResult

from pydantic import (
    AfterValidator,
    Field,
    SecretStr,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
    model_validator,
)

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.agent.common.urls import parse_url
from pgstead.spec import models, scalars
from pgstead.spec.models import Duration, Host, Line, Location, Model, Port, Problems, Secret, Text
from pgstead.spec.time_zones import TimeZone
from pgstead.timings import table

MINUTE, DAY = 60, 24 * 3600
SSH_PORT = 22
NIGHT = "02:00"


def seconds(duration: str) -> int:
    """A span of time in whole seconds."""
    return int(table.seconds(duration))


def _minutes(value: str) -> str:
    if seconds(value) < MINUTE:
        raise ValueError("must be a minute or more")
    return value


def _days(value: str) -> str:
    if seconds(value) < DAY:
        raise ValueError("must be a day or more, e.g. 14d")
    return value


Pause = Annotated[Duration, AfterValidator(_minutes)]


def _pause_or_never(value: Any, check: ValidatorFunctionWrapHandler) -> Any:
    try:
        return check(scalars.resolve(value) if isinstance(value, str) else value)
    except ValidationError:
        raise ValueError("must be a time span of a minute or more, e.g. 1d, or false") from None


PauseOrNever = Annotated[Pause | Literal[False], WrapValidator(_pause_or_never)]


def _time_or_any(value: Any, check: ValidatorFunctionWrapHandler) -> Any:
    if isinstance(value, str) and re.fullmatch(r"([01]?[0-9]|2[0-3]):[0-5][0-9]", value):
        return check(value)
    if (scalars.resolve(value) if isinstance(value, str) else value) is False:
        return False
    # A program that writes YAML 1.1 reads 14:30 as a number to the base of 60.
    raise ValueError('must be a time of day from "00:00" to "23:59", or false')


TimeOrAny = Annotated[Line | Literal[False], WrapValidator(_time_or_any)]


def _server(endpoint: str) -> SplitResult:
    url = parse_url(endpoint if "://" in endpoint else f"https://{endpoint.removeprefix('//')}")
    return SplitResult(url.scheme, url.server, url.path, url.query, "")


def _with_tls(endpoint: str) -> str:
    server = _server(endpoint)
    if server.scheme != "https" or not server.hostname or "@" in server.path:
        raise ValueError("must be the address of a server with TLS, e.g. https://s3.example.org")
    return endpoint


_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_OLD_BUCKET = re.compile(r"[A-Za-z0-9._-]{3,255}")
"""Amazon's first buckets, and those of some other servers, have such names. No host has."""


def _bucket(value: str) -> str:
    if "/" in value:
        raise ValueError("must be the bucket's name alone; `prefix` is for a path in it")
    if not _OLD_BUCKET.fullmatch(value):
        raise ValueError("must have 3 to 63 lower-case letters, digits, dots and hyphens")
    return value


class S3(Model):
    """A bucket of S3, or of anything that speaks its language."""

    bucket: Annotated[Line, AfterValidator(_bucket)] = Field(
        description="The bucket; it must exist."
    )
    endpoint: Annotated[Line, AfterValidator(_with_tls)] = Field(
        description="The server, e.g. https://s3.example.org, with a port where it has its own."
    )
    region: Line = Field("us-east-1", description="The region; many other servers take any.")
    key: Secret | None = Field(
        None,
        description="The access key, best as ${env:NAME} or ${file:PATH}; required without "
        "instance_role.",
    )
    secret: Secret | None = Field(
        None, description="Its secret, best as ${env:NAME} or ${file:PATH}."
    )
    prefix: Annotated[Line, Field(pattern=r"^/")] = Field(
        "/pgstead", description="The path in the bucket below which each stack has its own."
    )
    path_style: bool = Field(
        True,
        description=(
            "Whether URLs have the bucket in their path (path style) instead of their host name."
        ),
    )
    ca_certificate: Text | None = Field(
        None,
        description="Certificate of the authority that the server's is checked against, in PEM.",
    )
    token: Secret | None = Field(
        None, description="The session token of a temporary key. Backups stop when it expires."
    )
    instance_role: bool = Field(
        False,
        description="Whether hosts on Amazon EC2 log in with their instance's role instead of a "
        "key.",
    )

    @model_validator(mode="after")
    def _can_log_in(self) -> S3:
        given = {"key": self.key, "secret": self.secret, "token": self.token}
        if self.instance_role:
            words = "must be left out with instance_role"
            wrong = [name for name, one in given.items() if one is not None]
        else:
            words = "is required, unless instance_role is true"
            wrong = [name for name in ("key", "secret") if given[name] is None]
        if wrong:
            raise Problems([((name,), words) for name in wrong])
        return self

    @model_validator(mode="after")
    def _is_a_host(self) -> S3:
        if not self.path_style and not _BUCKET.fullmatch(self.bucket):
            words = "must have 3 to 63 lower-case letters, digits, dots and hyphens"
            raise Problems([(("bucket",), f"{words}, to be part of a host's name")])
        if not self.path_style and self.is_at_an_address:
            raise Problems([(("path_style",), "must be true: the endpoint is an IP address")])
        return self

    @property
    def server(self) -> SplitResult:
        """The parts of the server's address."""
        return _server(self.endpoint)

    @property
    def is_at_an_address(self) -> bool:
        """Whether `endpoint` has an IP address instead of a name."""
        return models.is_address(self.server.hostname or "")


_HOST_KEY = re.compile(
    r"^[ \t]*(?:[^#@\s]\S* +)?((?:ssh|ecdsa)-\S+ AAAA[A-Za-z0-9+/]+=*)(?!\S)", re.MULTILINE
)
"""In a `.pub` file, or after a host's name as in `known_hosts`."""

_PLAIN_OPENSSH = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU"
"""How a key of OpenSSH's begins whose cipher is `none` (PROTOCOL.key)."""


def _host_keys(text: str) -> str:
    if not _HOST_KEY.search(text):
        raise ValueError("must be the server's public keys, as `ssh-keyscan HOST` prints them")
    return text


def _private_key(key: SecretStr) -> SecretStr:
    text = key.get_secret_value()
    if "PRIVATE KEY-----" not in text:
        raise ValueError("must be the private key itself, e.g. ${file:backup-key}")
    if "ENCRYPTED" in text or ("BEGIN OPENSSH" in text and _PLAIN_OPENSSH not in text):
        raise ValueError("must have no passphrase: the servers log in by themselves")
    return key


def _remote_folder(value: str) -> str:
    if not re.fullmatch(r"(/(?!\.\.?(/|$))[\w.@+-]+)+/?|/", value):
        raise ValueError("must be an absolute path of letters, digits and ._@+-, e.g. /srv/backups")
    return value


class Sftp(Model):
    """A folder on an SFTP server."""

    host: Host = Field(description="The server's name or address.")
    port: Port = Field(SSH_PORT, description="Its port.")
    user: Annotated[Line, Field(pattern=r"^\w[\w.@-]*$")] = Field(description="Who logs in.")
    private_key: Annotated[Secret, AfterValidator(_private_key)] = Field(
        description="The user's key, without a passphrase; best as ${file:PATH}."
    )
    host_keys: Annotated[Text, AfterValidator(_host_keys)] = Field(
        description="All public keys of the server, as `ssh-keyscan HOST` prints them. A server "
        "with another key is refused."
    )
    path: Annotated[Line, AfterValidator(_remote_folder)] = Field(
        description="The folder on the server below which each stack has its own."
    )

    @property
    def known(self) -> list[str]:
        """The server's keys, each as its type and its content."""
        return sorted(set(_HOST_KEY.findall(self.host_keys)))


class Repository(Model):
    """Where backups and archived WAL are kept: a folder, a bucket, or an SFTP server."""

    folder: Location | None = Field(
        None,
        description="A folder that every PostgreSQL server sees under this path, such as an NFS "
        "mount, and that the user postgres may write to.",
    )
    s3: S3 | None = Field(None, description="An S3 or S3-compatible bucket.")
    sftp: Sftp | None = Field(
        None, description="A folder on an SFTP server; needs pgBackRest 2.48 or newer."
    )

    @model_validator(mode="after")
    def _one(self) -> Repository:
        if sum(one is not None for one in (self.folder, self.s3, self.sftp)) != 1:
            raise Problems([((), "must have one of folder, s3 and sftp")])
        return self

    @property
    def path(self) -> str:
        """The path in the repository below which each stack has its own."""
        if self.sftp:
            return self.sftp.path.rstrip("/")
        return self.s3.prefix.rstrip("/") if self.s3 else str(self.folder)

    @property
    def identity(self) -> tuple[object, ...]:
        """What tells it from another repository, whoever logs in."""
        if self.s3:
            return (self.s3.server.hostname, self.s3.server.port or 443, self.s3.bucket, self.path)
        if self.sftp:
            return (self.sftp.host, self.sftp.port, self.path)
        return (os.path.normpath(self.path),)


Keep = Annotated[Duration, AfterValidator(_days)]


class SecondRepository(Model):
    """A second repository, which gets all WAL and has backups of its own."""

    repository: Repository = Field(description="Where it is; best far from the first one.")
    keep: Keep | None = Field(None, description="As `backup.keep`, which is the default.")
    full: Pause | None = Field(None, description="As `backup.full`, which is the default.")
    incremental: Pause | None = Field(
        None, description="As `backup.incremental`, which is the default."
    )
    verify: PauseOrNever | None = Field(
        None, description="As `backup.verify`, which is the default."
    )
    at: TimeOrAny | None = Field(None, description="As `backup.at`, which is the default.")


class Backup(Model):
    """Backups of every PostgreSQL server of the stack, and of all that happens in between."""

    repository: Repository | None = Field(
        None,
        description="Where backups are kept. On the local platform by default a folder of this "
        "machine; elsewhere it must be named.",
    )
    keep: Keep = Field("14d", description="How far back any moment can be restored.")
    full: Pause = Field("7d", description="How often a full backup is taken.")
    incremental: Pause = Field("1d", description="How often an incremental backup is taken.")
    verify: PauseOrNever = Field(
        "7d",
        description="How often the newest backup is restored beside a member's data and checked; "
        "false for never.",
    )
    queue: Annotated[int, Field(ge=64, le=1 << 20)] = Field(
        1 << 20,
        description=(
            "MiB of WAL that may wait on each server while the repository is unavailable; never"
            " more than the disk has free. Beyond that, WAL is dropped so that the disk does not"
            " fill. This leaves a gap in the WAL archive, and a full backup follows."
        ),
    )
    processes: Annotated[int, Field(ge=1, le=64)] | None = Field(
        None,
        description="How many processes take a backup, archive a backlog of WAL, or restore. By"
        " default it follows the machine's cores.",
    )
    second: SecondRepository | None = Field(
        None, description="A second repository. Either one alone restores everything."
    )
    at: TimeOrAny | None = Field(
        None,
        description="The time of day at which backups begin, followed by the restore test; false"
        f" for any time. New stacks have {NIGHT} by default.",
    )
    time_zone: TimeZone | None = Field(
        None, description="The time zone of `at`, e.g. Europe/Berlin. By default the machine's."
    )
    block_increments: bool | None = Field(
        None,
        description="Whether incremental backups store only the changed parts of files. Needs"
        " pgBackRest 2.51 or newer, also to restore. New stacks have them by default from"
        " PostgreSQL 17 on.",
    )

    def time_of_day(self, *, is_new: bool) -> int | None:
        """`at` in seconds after midnight. By default only a new stack or a `time_zone` has one."""
        at = NIGHT if self.at is None and (is_new or self.time_zone) else self.at
        if not at:
            return None
        hours, minutes = map(int, at.split(":"))
        return (hours * 60 + minutes) * MINUTE

    def of_each_repository(self) -> dict[str, Backup]:
        """The settings that hold for each repository, by its name: `first`, and maybe `second`."""
        if self.second is None:
            return {FIRST: self}
        given = {name: value for name, value in self.second if value is not None}
        first = self.model_copy(update={"second": None})
        return {FIRST: first, SECOND: first.model_copy(update=given)}

    @property
    def days(self) -> int:
        """`keep` in whole days, as pgBackRest takes it."""
        return ceil(seconds(self.keep) / DAY)

    @property
    def s3(self) -> S3 | None:
        """The repository, if it is a bucket."""
        return self.repository.s3 if self.repository else None

    @property
    def sftp(self) -> Sftp | None:
        """The repository, if it is on an SFTP server."""
        return self.repository.sftp if self.repository else None

    def cautions(self) -> Iterator[tuple[tuple[str, ...], str]]:
        """What is allowed and may be a mistake, each with its key."""
        for name, settings in self.of_each_repository().items():
            if (s3 := settings.s3) and s3.server.path.strip("/"):
                words = f"its path {s3.server.path} is ignored; use `bucket` and `prefix`"
                yield (*_KEYS_OF[name], "repository", "s3", "endpoint"), words

    @model_validator(mode="after")
    def _covers(self) -> Backup:
        for name, settings in self.of_each_repository().items():
            if seconds(settings.full) > seconds(settings.keep):
                words = f"must not be longer than keep, which is {settings.keep}"
                if name == SECOND and self.second and self.second.full is None:
                    words = f"must not be shorter than full, which is {settings.full}"
                    raise Problems([((SECOND, "keep"), words)])
                raise Problems([((*_KEYS_OF[name], "full"), words)])
        return self

    @model_validator(mode="after")
    def _has_two_places(self) -> Backup:
        first, second = self.repository, self.second.repository if self.second else None
        if first and second and first.identity == second.identity:
            raise Problems([((SECOND, "repository"), "must be another place than the first one")])
        return self


_KEYS_OF = {FIRST: (), SECOND: (SECOND,)}


def repository_key(name: str) -> str:
    """The key of the stack file that names the `first` or the `second` repository."""
    return ".".join(("backup", *_KEYS_OF[name], "repository"))


def backup_limits(settings: Backup) -> dict[str, Any]:
    """What `agent.health.backups` needs to tell whether backups are late, in seconds and MiB."""
    return {
        "every": min(seconds(settings.incremental), seconds(settings.full)),
        "verify": seconds(settings.verify) if settings.verify else 0,
        "queue": settings.queue,
        "small_queue": settings.queue < Backup().queue,
    }


def limits_by_repository(backup: Backup | None) -> dict[str, dict[str, Any]]:
    """The `backup_limits` of each repository of a stack."""
    repositories = backup.of_each_repository() if backup else {}
    return {name: backup_limits(settings) for name, settings in repositories.items()}
