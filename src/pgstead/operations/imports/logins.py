"""The source's roles in the stack: copy them, and know that they keep their logins and rights."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from pydantic import TypeAdapter

from pgstead.agent.common.units import some
from pgstead.clusters.imports import roles
from pgstead.clusters.imports.rights import Comparison, Effect
from pgstead.clusters.imports.roles import Role, Roles
from pgstead.clusters.imports.sides import Database
from pgstead.engine.secrets.materials import IMPORT_ROLES
from pgstead.errors import ClientError, Refused
from pgstead.membership import GRANT_GROUPS
from pgstead.operations.imports import clients
from pgstead.operations.imports.clients import Admission, Fault
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record

_TRACES = TypeAdapter(dict[str, roles.Trace])

_MOST = 20
"""How many roles or objects a sentence names."""

_ON_THE_MACHINE = {"pg_read_server_files", "pg_write_server_files", "pg_execute_server_program"}

_FIRST_WITH_NARROW_CREATEROLE = 16


@dataclass(frozen=True, slots=True)
class Findings:
    """The `roles` that an import would create, what is in its way, and what else to know."""

    roles: list[str]
    problems: list[str]
    notes: list[str]


def new_roles(ends: Ends, server: Database) -> list[Role]:
    """The source's roles that the target lacks."""
    return _new(roles.read(server), roles.read(ends.here))


def _new(there: Roles, here: Roles) -> list[Role]:
    return [one for name, one in there.items() if name not in here and not name.startswith("pg_")]


def _target(ends: Ends, record: Record | None) -> roles.Target:
    traces = _TRACES.validate_json(ends.session.materials.recall(IMPORT_ROLES) or "{}")
    made = set(record.roles if record else ())
    return roles.Target(roles.read(ends.here), ends.servers.access, made, traces)


def check(ends: Ends, server: Database, databases: Sequence[Moving]) -> Findings:
    """What would become of the roles. Changes nothing."""
    if (record := Record.read(ends.session)) is None:
        ends.session.materials.forget(IMPORT_ROLES)  # an earlier import's; saved if one begins
    there, target = roles.read(server), _target(ends, record)
    review = _Review(ends, server, target, there, target.like(there))
    review.look(databases)
    notes = [*review.differences(), *review.notes]
    if lacking := _without_password(there, review.here):
        notes.append(
            "these roles get no password, since theirs is missing, md5 or cannot be read; before"
            f" the cut-over, {roles.REMEDY}: {some(lacking, _MOST)}"
        )
    notes += (f"the cut-over would be refused, since {one}" for one in review.lockouts)
    return Findings([one.name for one in _new(there, target.roles)], review.problems, notes)


def copy_roles(ends: Ends, server: Database, record: Record) -> list[str]:
    """Make the target's roles like the source's; returns the settings that the target refuses."""
    there, target = roles.read(server), _target(ends, record)
    record.roles += [one.name for one in _new(there, target.roles) if one.name not in record.roles]
    target = replace(target, made=set(record.roles))
    wanted = target.like(there)
    record.shut_out = _without_password(there, wanted)
    record.write(ends.session)
    materials = ends.session.materials
    materials.remember(IMPORT_ROLES, _TRACES.dump_json(target.traced(wanted)).decode())
    materials.save()
    return roles.change(ends.here, target.roles, wanted)


def _without_password(there: Roles, here: Roles) -> list[str]:
    logins = (name for name, one in there.items() if one.login and name not in roles.OF_PROVIDERS)
    return [name for name in logins if (one := here.get(name)) and one.login and not one.verifier]


def must_admit(ends: Ends, server: Database, record: Record, *, force: bool) -> list[str]:
    """Raise `Refused` if a client would be shut out, or an object change its answers.

    Returns notes, which with `force` also say that.
    """
    there, target = roles.read(server), _target(ends, record)
    review = _Review(ends, server, target, there, target.roles)
    review.look(record.databases)
    reasons = [*review.lockouts, *review.problems]
    if reasons and not force:
        names = some(sorted(review.affected), _MOST)
        raise Refused(
            "\n  ".join((f"these roles would lose their login or rights: {names}", *reasons)),
            hint="the source serves as before. Correct that, end those sessions, or add --force",
        )
    if lacking := record.shut_out:
        reasons.append(f"these roles cannot log in here: {some(lacking)}; {roles.REMEDY}")
    return [*reasons, *review.notes]


def undo_roles(ends: Ends, record: Record) -> list[str]:
    """Undo `copy_roles`, once the copies are dropped; returns notes."""
    target, staying = _target(ends, record), []
    roles.change(ends.here, target.roles, target.undone())
    for name in (one for one in record.roles if target.declared(one) is None):
        try:
            with ends.here.errors():
                roles.client(ends.here).drop_role(name)
        except ClientError:
            if ends.here.connection.closed:
                raise
            staying.append(name)
    words = "these roles stay here, since they have got objects or privileges meanwhile"
    return [f"{words}: {some(staying, _MOST)}"] if staying else []


@dataclass
class _Review:
    """The roles `there`, in the source, beside those `here`.

    `problems` are objects that change their answers, and `lockouts` clients that lose their login
    or their tables. The roles of both are `affected`.
    """

    ends: Ends
    server: Database
    target: roles.Target
    there: Roles
    here: Roles
    problems: list[str] = field(default_factory=list)
    lockouts: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    affected: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.here = {name: Role(name) for name in self.there} | {**self.here}  # not copied yet

    def look(self, databases: Sequence[Moving]) -> None:
        admission = Admission(self.ends, self.server, self.target, self.there, self.here)
        connected = {one.source: self._clients(one) for one in databases}
        everywhere = [client for its in connected.values() for client in its]
        for moving in databases:
            name, its = moving.source, connected[moving.source]
            with self.ends.source.database(name) as database:
                rights = Comparison(database, self.there, self.here)
                faults = list(admission.faults(moving, rights, its, everywhere))
                self.affected.update(role for role, _ in faults)
                self.lockouts += _told(f"{name} is used by roles that", faults)
                self._of_owners(name, rights)
                self._of_logins(name, rights, {one.role for one in its})
                self.notes += (f"{name}: {one}" for one in self._of_database(moving, rights.owner))
                opened = (
                    f"{name}: the source's pg_hba.conf refuses these roles, but no `access` rule"
                )
                self.notes += _listed({opened: admission.newly_admitted(moving)})
        idle = (one for one in self._logins if all(one != each.role for each in everywhere))
        judged = ((one, admission.password(one, databases[0].source)) for one in idle)
        faults = [(one, why) for one, why in judged if why and why != clients.NO_PASSWORD]
        self.notes += _told("these roles, which are not connected now,", faults)
        unknown = {
            "the source cannot confirm the stack file's password of these roles": admission.trusted,
            "the login cannot see whether these roles use TLS, nor their addresses, unless you"
            " GRANT pg_read_all_stats to it": [one.role for one in everywhere if one.tls is None],
        }
        self.notes += _listed(unknown)

    def _clients(self, moving: Moving) -> list[clients.Client]:
        """A managed service's own sessions stay with it; only there are passwords hidden."""
        return [
            one
            for one in clients.connected(self.server, moving.source)
            if (role := self.there.get(one.role))
            and not (role.name in roles.OF_PROVIDERS and role.password == roles.HIDDEN)
        ]

    @property
    def _logins(self) -> list[str]:
        """The roles that can log in on both sides."""
        there = (name for name, role in self.there.items() if not role.is_locked)
        return [name for name in there if self.here[name].login]

    # -- rights

    def _of_owners(self, database: str, rights: Comparison) -> None:
        for effect in rights.of_owners():
            name = effect.role
            start = f"{database}: role {name} {self._change(name)}, so these objects of it"
            ways = (self._remedy(effect), "give them another owner in the source")
            remedy = ", or ".join(filter(None, ways))
            if effect.certain:
                self.affected.add(name)
                self.problems.append(
                    f"{start} would fail or give other answers: {some(effect.certain, _MOST)};"
                    f" {remedy}"
                )
            if possibly := [one for one in effect.possibly if one not in effect.certain]:
                advice = "" if effect.certain else f"; check them, or {remedy}"
                self.notes.append(
                    f"{start} may fail or give other answers: {some(possibly, _MOST)}{advice}"
                )

    def _of_logins(self, database: str, rights: Comparison, connected: set[str]) -> None:
        for name in dict.fromkeys((*sorted(connected), *self._logins)):
            effect = rights.of_login(name)
            if lost := {**effect.certain, **effect.possibly}:
                words = (
                    f"{self._change(name)}, and loses rights on {some(lost, _MOST)};"
                    f" {self._remedy(effect) or 'give it those in the source'}"
                )
                if name in connected:
                    self.affected.add(name)
                    self.lockouts.append(f"{database} is used by role {name}, which {words}")
                else:
                    self.notes.append(f"{database}: role {name} {words}")
            elif name in connected and self.there[name].superuser != self.here[name].superuser:
                self.notes.append(
                    f"{database} is used by role {name}, which {self._change(name)}"
                    + "".join(f"; {one}" for one in [self._remedy(effect)] if one)
                )

    def _change(self, name: str) -> str:
        theirs, ours = self.there[name], self.here[name]
        if ours.superuser:
            return "is a superuser only here"
        if theirs.superuser or not self._entries(name):
            return "is no superuser here"
        return "has other rights here"

    def _remedy(self, effect: Effect) -> str:
        name = effect.role
        entries, ways = self._entries(name), []
        if not (entries or effect.grants or self.here[name].superuser or self.target.is_own(name)):
            entries = {name: {"superuser": True}}
        if entries:
            new = [one for one in entries if self.target.declared(one) is None]
            lines = [
                _entry(one, keys if self.there[one].login else {**keys, "login": False})
                for one, keys in entries.items()
            ]
            logins = [one for one in new if self.there[one].login]
            passwords = f", with the `password` of {some(logins)}," if logins else ""
            ways.append(
                f"write {' and '.join(lines)} into the stack file's `roles`{passwords} and run"
                " `pgstead up`"
            )
        if effect.grants:
            statements = list(effect.grants)
            more = " and so on" if statements[3:] else ""
            ways.append(f"in the source, run {'; '.join(statements[:3])}{more}")
        return ", or ".join(ways)

    def _entries(self, name: str) -> dict[str, dict[str, object]]:
        """What the stack file's `roles` must say for a role to have the source's rights."""
        if self.target.is_own(name):
            return {}
        if self.there[name].superuser != self.here[name].superuser:
            return {name: {"superuser": self.there[name].superuser}}
        found: dict[str, dict[str, object]] = {}
        for one in sorted(roles.groups_of(self.there, name)):
            keys = {} if self.target.is_own(one) else self._keys(one)
            counting = ("inherit", "member_of", *(["bypassrls"] if one == name else []))
            if keys := {key: value for key, value in keys.items() if key in counting}:
                found[one] = keys
            if "member_of" in keys:  # `up` refuses groups that it does not know
                for group in self._groups(self.there[one]):
                    if group not in self.target.roles:
                        found.setdefault(group, {})
        return found

    # -- differences

    def _keys(self, name: str) -> dict[str, object]:
        """The keys of the stack file in which a role differs, with the source's values."""
        theirs, ours = self.there[name], self.here[name]
        compared = ("superuser", "replication", *roles.OPTIONAL)
        keys: dict[str, object] = {
            key: getattr(theirs, key)
            for key in compared
            if getattr(theirs, key) != getattr(ours, key)
        }
        if (theirs.login and not theirs.expired) != (ours.login and not ours.expired):
            keys["login"] = theirs.login and not theirs.expired
        if self._groups(theirs) != self._groups(ours):
            keys["member_of"] = self._groups(theirs)
        return keys

    @staticmethod
    def _groups(role: Role) -> list[str]:
        return sorted(one for one in role.groups if not one.startswith(GRANT_GROUPS))

    def differences(self) -> Iterator[str]:
        """In which ways the roles will not be as they are in the source, or as they are here."""
        target, there, here = self.target, self.there, self.here
        theirs = [one for one in there if not target.is_own(one)]
        services = [one for one in theirs if one in roles.OF_PROVIDERS and not here[one].login]
        copied = [one for one in theirs if one not in services]
        findings: dict[str, list[str]] = {}
        for name in copied:
            for key, value in self._keys(name).items():
                if value == -1:  # without the key, a role would keep its limit, or get its share
                    words = (
                        "these have no connection limit in the source, and one of"
                        f" {here[name].connection_limit} here, which `{key}` in the stack file's"
                        " `roles` can raise"
                    )
                else:
                    words = (
                        f"to be as in the source, these need `{key}: {_yaml(value)}` in the stack"
                        " file's `roles`"
                    )
                findings.setdefault(words, []).append(name)
        older = self.server.major < _FIRST_WITH_NARROW_CREATEROLE <= self.ends.here.major
        yield from _listed(
            findings
            | {
                "these are logins of a managed service, and cannot log in here": services,
                "the stack has these roles for itself, and they keep the rights that they have": [
                    one.name
                    for one in target.access.roles
                    if target.is_own(one.name) and one.name in there
                    if not (one.superuser and there[one.name].superuser)
                ],
                "these roles exist here, and get attributes or memberships from the source": [
                    one
                    for one in copied
                    if one in target.roles and one not in target.made
                    if replace(here[one], settings=target.roles[one].settings) != target.roles[one]
                ],
                "the privileges of PUBLIC on these settings are not copied": (
                    roles.parameters_of_all(self.server)
                ),
                "the stack file drops these roles, which the source has": [
                    one.name for one in target.access.roles if one.drop and one.name in there
                ],
                "these roles will reach files or programs on the stack's machines": [
                    one for one in copied if _ON_THE_MACHINE & roles.groups_of(here, one)
                ],
                "since PostgreSQL 16, CREATEROLE manages only roles that were granted WITH ADMIN"
                " OPTION, or that it creates itself. That concerns": [
                    one
                    for one in copied
                    if older and here[one].createrole
                    if not here[one].superuser
                ],
            }
        )

    def _of_database(self, moving: Moving, owner: str) -> Iterator[str]:
        for one in self.target.access.databases:
            if one.name == moving.target and one.owner != owner:
                yield (
                    f"it belongs to {owner}, and the next `pgstead up` gives it to {one.owner},"
                    f" unless the stack file says `owner: {_yaml(owner)}`"
                )
            if one.name == moving.target and one.grants is not None:
                yield "the next `pgstead up` closes it to roles that its `grants` do not name"


def _told(start: str, faults: Iterable[tuple[str, Fault]]) -> Iterator[str]:
    names: dict[Fault, dict[str, None]] = {}
    for name, fault in faults:
        names.setdefault(fault, {})[name] = None
    for fault, those in names.items():
        yield f"{start} {fault.reason}: {some(those, _MOST)}; {fault.remedy}"


def _listed(findings: Mapping[str, Sequence[str]]) -> Iterator[str]:
    for words, names in findings.items():
        if names:
            yield f"{words}: {some(dict.fromkeys(names), _MOST)}"


def _entry(name: str, keys: Mapping[str, object]) -> str:
    inside = ", ".join(f"{key}: {_yaml(value)}" for key, value in keys.items())
    return f"`{_yaml(name)}: {{{inside}}}`"


def _yaml(value: object) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_yaml, value))}]"
    is_plain = isinstance(value, str) and re.fullmatch(r"[A-Za-z_][\w-]*", value)
    return str(value) if is_plain else json.dumps(value, ensure_ascii=False)
