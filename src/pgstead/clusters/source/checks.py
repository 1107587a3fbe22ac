"""What keeps a new cluster from following a source, and what differs there. All of it is pure."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from pgstead.agent.common.units import some
from pgstead.agent.health.checks import harmless, shown_name
from pgstead.clients.postgres import AccessLine
from pgstead.clusters.patroni.settings import PRIMARY_FIRST
from pgstead.clusters.source.server import REWIND, Source
from pgstead.membership import Role
from pgstead.modules.parts.extensions import KNOWN
from pgstead.spec.parameters.known import fixed
from pgstead.spec.parameters.values import integer, same

_LOGINS = ("postgres", "replicator")
"""Patroni needs these from its first start, and a standby cannot create them."""

_PRELOAD = "shared_preload_libraries"
_OF_THE_MACHINE = ("archive_", "stats_temp_directory", "unix_socket_", "krb_", "syslog_")
_EVERYWHERE = ("c", "posix", "c.utf8")
_FAMILIES = {"x86_64": "x86", "amd64": "x86", "aarch64": "ARM", "arm64": "ARM"}
_NEW_ORDER = (2, 28)
"""This version of glibc changed the order of nearly all languages."""


class Obstacle(str):
    """A finding with which the cluster cannot follow; other findings are plain texts."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Follower:
    """The new cluster. `libc` and `processor` are None if its machines cannot be asked yet.

    It `rewinds` if the source has several servers: their failover may lose what it has already.
    """

    major: int | None
    parameters: Mapping[str, str]
    roles: Sequence[Role]
    slot: str
    addresses: Sequence[str] = ()
    locales: Collection[str] = ()
    extensions: Collection[str] = ()
    libc: str | None = None
    rewinds: bool = False
    processor: str | None = None

    @property
    def logins(self) -> list[Role]:
        """The roles that the source should have."""
        names = (*_LOGINS, REWIND) if self.rewinds else _LOGINS
        return [one for one in self.roles if one.name in names]


def findings(source: Source, follower: Follower) -> list[str]:
    """Each is a sentence with the next step."""
    if follower.major not in (None, source.major):
        return [
            Obstacle(
                f"the source runs PostgreSQL {source.major}, and the cluster would run"
                f" {follower.major}; set `version: {source.major}`, or use `pgstead import`"
            )
        ]
    checks = (
        _limits,
        _settings,
        _libraries,
        _logins,
        _rewind,
        _access,
        _slot,
        _standbys,
        _locales,
        _processor,
        _clients,
        _contents,
    )
    return [one for check in checks for one in check(source, follower)]


def _listed(names: Iterable[str], most: int = 10) -> str:
    return some(map(harmless, names), most)


def _as_yaml(values: Mapping[str, str]) -> str:
    pairs = (f"{name}: {one if one.isalnum() else json.dumps(one)}" for name, one in values.items())
    return "{" + ", ".join(pairs) + "}"


def _limits(source: Source, follower: Follower) -> Iterator[str]:
    higher = {
        name: source.settings[name].value
        for name, usual in PRIMARY_FIRST.items()
        if int(source.settings[name].value) > (integer(follower.parameters.get(name, usual)) or 0)
    }
    if higher:
        yield Obstacle(
            f"a standby needs the source's higher limits; add {_as_yaml(higher)} to `parameters`"
        )


def is_of_the_machine(name: str) -> bool:
    """Whether a setting stays with its server. So do commands, which may hold passwords."""
    is_command = name.endswith(("command", "conninfo"))
    return bool(fixed(name)) or name.startswith(_OF_THE_MACHINE) or is_command


def _settings(source: Source, follower: Follower) -> Iterator[str]:
    own = follower.parameters
    others = {
        name: one.value
        for name, one in sorted(source.settings.items())
        if one.chosen and not is_of_the_machine(name) and name not in (*PRIMARY_FIRST, _PRELOAD)
        if name not in own or not same(one.kind, one.unit, one.value, own[name])
    }
    if others:
        yield (
            "the source's settings are not copied, and these differ; add those that you need to"
            f" `parameters`: {_as_yaml(others)}"
        )
    if source.settings["archive_mode"].value != "off":
        yield "the source's WAL archiving is not copied; `backup` gives the cluster its own"


def _libraries(source: Source, follower: Follower) -> Iterator[str]:
    def names(value: str) -> set[str]:
        return {one.strip(' "').removeprefix("$libdir/") for one in value.split(",")} - {""}

    lacking = names(source.settings[_PRELOAD].value) - names(follower.parameters.get(_PRELOAD, ""))
    needed = (lacking & source.extensions) - {"pg_stat_statements"}
    if lacking:
        yield (Obstacle if needed else str)(
            f"the source preloads {_listed(sorted(lacking))}, and the cluster does not; add"
            f" {_listed(sorted(needed)) or 'what you need'} to {_PRELOAD} in `parameters`"
        )
    packaged = {one for one in source.extensions if one in KNOWN and KNOWN[one].package}
    coming = {KNOWN[one].package for one in follower.extensions if one in KNOWN}
    if missing := sorted(one for one in packaged if KNOWN[one].package not in coming):
        yield Obstacle(
            f"the source uses extensions that the members would lack; add {_listed(missing)} to"
            " `extensions`"
        )
    if others := sorted(source.extensions - packaged - {"plpgsql", *follower.extensions}):
        yield (
            f"the source uses the extensions {_listed(others, 50)}; install on each member those"
            " that do not come with PostgreSQL"
        )


def _logins(source: Source, follower: Follower) -> Iterator[str]:
    for role in (one for one in follower.logins if one.name in _LOGINS):
        seen, name = source.roles.get(role.name), role.name
        right = "superuser" if role.superuser else "replication"  # also its key in `passwords`
        if seen is None:
            yield f"`up` creates the role {name} on the source, with the right {right.upper()}"
        elif seen.expired or not (seen.login and (seen.superuser or getattr(seen, right))):
            yield Obstacle(
                f"the members log in as {name}; on the source, run ALTER ROLE {name} LOGIN"
                f" {right.upper()} VALID UNTIL 'infinity'"
            )
        elif seen.md5:
            yield Obstacle(
                f"{name} has an md5 password, which the members refuse; on the source, set it again"
                " after SET password_encryption = 'scram-sha-256'"
            )
        elif seen.verifier is None:
            yield f"`up` gives {name} a password on the source, where it has none"
        elif not seen.verifier.matches(role.password):
            yield Obstacle(
                f"{name} has another password on the source, and a standby cannot change it; add"
                f' passwords: {{{right}: {{value: "${{env:NAME}}"}}}} with that one,'
                f" or, if nothing uses it, run ALTER ROLE {name} PASSWORD NULL there"
            )
    changing = [
        shown_name(role.name)
        for role in follower.roles
        if role.name not in (*_LOGINS, REWIND) and role.password
        if (seen := source.roles.get(role.name))
        if seen.md5 or (seen.verifier and not seen.verifier.matches(role.password))
    ]
    if changing:
        yield (
            f"the first `up` after the promotion changes the password of {_listed(changing)}; to"
            " keep one, give it in the stack file"
        )


def _rewind(source: Source, follower: Follower) -> Iterator[str]:
    else_copy = "or a failover there that loses writes makes a new copy necessary"
    for role in (one for one in follower.logins if one.name == REWIND):
        seen, settings = source.roles.get(REWIND), source.settings
        if seen is None or not (seen.verifier or seen.md5):
            yield f"`up` sets up the login {REWIND} on the source, with the rights for pg_rewind"
        elif not (seen.verifier and seen.verifier.matches(role.password)):
            yield (
                f"{REWIND} has another password on the source; give that as `passwords.rewind`,"
                f" {else_copy}"
            )
        if settings["data_checksums"].value == settings["wal_log_hints"].value == "off":
            yield f"turn on wal_log_hints on the source, {else_copy}"
        if lacking := _not_admitted(source, follower, REWIND, ("all", "postgres")):
            yield (
                f"let {REWIND} into the database postgres from {_listed(lacking)} in the source's"
                f" pg_hba.conf, {else_copy}"
            )


def _not_admitted(
    source: Source, follower: Follower, role: str, databases: Collection[str]
) -> list[str]:
    lines = _lines(source, role, databases)
    return [at for at in follower.addresses if not any(_covers(one, at) for one in lines)]


def _lines(source: Source, role: str, databases: Collection[str]) -> list[AccessLine]:
    return [
        one
        for one in source.access
        if one.kind != "local" and set(databases) & set(one.databases) and one.method != "reject"
        if any(name in ("all", role) or name.startswith("+") for name in one.roles)
    ]


def _access(source: Source, follower: Follower) -> Iterator[str]:
    """An address may be translated on its way, so only the lack of any line is certain."""
    if lacking := _not_admitted(source, follower, "replicator", ("replication",)):
        yield (str if _lines(source, "replicator", ("replication",)) else Obstacle)(
            f"the source's pg_hba.conf does not let {_listed(lacking)} replicate; add a line"
            " `host replication replicator ADDRESS/32 scram-sha-256` for each there, and reload"
        )


def _covers(line: AccessLine, address: str) -> bool:
    """A line with a name, or a word such as `samenet`, may."""
    if line.address is None or line.netmask is None:
        return True
    net, mask, one = map(ip_address, (line.address, line.netmask, address))
    return one.version == net.version and int(one) & int(mask) == int(net) & int(mask)


def _slot(source: Source, follower: Follower) -> Iterator[str]:
    """The first copy takes two senders: one for the files, and one for the WAL."""
    slot, patroni = follower.slot, source.patroni
    if source.senders + 2 > int(source.settings["max_wal_senders"].value):
        yield Obstacle("the copy needs two free WAL senders; raise max_wal_senders on the source")
    used = len(source.slots) + len(source.logical_slots)
    if slot not in source.slots and used >= int(source.settings["max_replication_slots"].value):
        yield Obstacle("the source has no free slot; raise max_replication_slots there")
    if source.slots.get(slot):
        yield Obstacle(
            f"another server uses the source's slot {slot}; give this stack another name"
        )
    elif (
        patroni is not None
        and patroni.get("postgresql", {}).get("use_slots", True)
        and slot not in (patroni.get("slots") or {})
    ):
        yield Obstacle(
            "the source's Patroni drops slots that it does not know; there, run"
            f" `patronictl edit-config --force --set slots.{slot}.type=physical`"
        )
    else:
        yield (
            f"`up` {'uses' if slot in source.slots else 'creates'} the slot {slot} on the source,"
            " which keeps WAL while the cluster is down; max_slot_wal_keep_size there limits that"
        )


def _standbys(source: Source, _: Follower) -> Iterator[str]:
    if source.unlisted:
        yield (
            "the source has standbys that the URL does not list; list all that may take its place,"
            " or the cluster does not follow a failover there"
        )
    if "*" in source.settings["synchronous_standby_names"].value:
        yield (
            "with * in the source's synchronous_standby_names, its commits may wait for this"
            " cluster instead of its own standbys; name those there"
        )


def _locales(source: Source, follower: Follower) -> Iterator[str]:
    def plain(locale: str) -> str:
        return locale.lower().replace("-", "")

    there = {*_EVERYWHERE, *map(plain, follower.locales)}
    for locale, database in source.locales.items():
        if plain(locale) not in there:
            step = "list the database in `databases`, with that `locale`"
            if "utf8" not in plain(locale):
                step = "pgstead installs only locales in UTF-8, so use `pgstead import`"
            yield Obstacle(
                f"database {shown_name(database)} needs the locale {harmless(locale)}; {step}"
            )
    rebuild = "indexes on text may miss rows until you rebuild them (REINDEX) after the promotion"
    if source.uses_icu:
        yield f"the source sorts by ICU; if the members have another version of it, {rebuild}"
    if all(plain(one) in _EVERYWHERE for one in source.locales):
        return
    theirs, ours = source.libc, follower.libc
    if theirs is None or ours is None:
        version = f" {harmless(theirs)}" if theirs else ""
        yield f"the source sorts by its C library{version}; if the members have another, {rebuild}"
    elif _has_new_order(theirs) != _has_new_order(ours):
        yield Obstacle(
            f"the source's glibc {theirs} sorts differently from the members' {ours}, so indexes"
            " would miss rows; use `pgstead import`"
        )
    elif theirs != ours:
        yield f"the source has glibc {theirs}, and the members have {ours}; {rebuild}"


def other_processor(theirs: str | None, ours: str | None) -> str:
    """Why data files should not be copied; empty unless one is x86 and the other is ARM."""
    if {_FAMILIES.get(one or "") for one in (theirs, ours)} != {"x86", "ARM"}:
        return ""
    return (
        f"runs on {theirs}, and the members would run on {ours}, where indexes such as those of"
        " pg_trgm miss rows; use the same architecture, or `pgstead import`"
    )


def _processor(source: Source, follower: Follower) -> Iterator[str]:
    if words := other_processor(source.processor, follower.processor):
        yield Obstacle(f"the source {words}")


def _has_new_order(version: str) -> bool:
    return tuple(int(one) for one in version.split(".")[:2] if one.isdecimal()) >= _NEW_ORDER


def _clients(source: Source, _: Follower) -> Iterator[str]:
    md5 = (name for name, one in source.roles.items() if one.md5 and one.login)
    if names := [shown_name(one) for one in md5 if one not in _LOGINS]:
        yield (
            f"the cluster refuses the md5 password of {_listed(names)}; on the source, set it again"
            " after SET password_encryption = 'scram-sha-256'"
        )
    if source.without_tls:
        yield (
            f"the cluster refuses clients without TLS, and {_listed(source.without_tls)} connects"
            " to the source without; give those clients sslmode=require"
        )


def _contents(source: Source, _: Follower) -> Iterator[str]:
    if source.tablespaces:
        yield Obstacle(
            f"the source has tablespaces ({_listed(source.tablespaces)}), and a member keeps all"
            " data in one folder; move their contents to pg_default and drop them"
        )
    if source.unlogged:
        yield (
            f"unlogged tables arrive empty: {_listed(source.unlogged)}; ALTER TABLE ... SET LOGGED"
            " on the source brings their rows along"
        )
    if source.logical_slots:
        yield (
            f"logical slots are not copied: {_listed(source.logical_slots)}; their subscribers must"
            " start again after the promotion"
        )
    if source.settings["data_checksums"].value == "off":
        yield "the source has no data checksums, so the cluster has none either"
