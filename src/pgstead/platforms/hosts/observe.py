"""Observe machines on their hosts: all hosts side by side."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from pgstead.engine.lost import CLUSTER
from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown, Value
from pgstead.errors import PgsteadError, Unreachable
from pgstead.machine import Machine
from pgstead.parallel import side_by_side
from pgstead.platforms.base import Digest, Found
from pgstead.platforms.guests import inside
from pgstead.platforms.guests.attributes import is_inside
from pgstead.platforms.guests.inside import Seen
from pgstead.platforms.guests.trials import of_machine
from pgstead.platforms.hosts import disks
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.places import CARD, Places, recorded_places
from pgstead.reach.host import HostLogin

SECONDS = 30.0
HOST = "host"


def card(deployment: Deployment, machine: Machine) -> str:
    """The text of the file that says whose machine it is, and what the state has recorded."""
    told = {
        "stack": deployment.stack,
        "id": deployment.stack_id,
        "place": deployment.place(machine),
    }
    return json.dumps(told, indent=1, sort_keys=True) + "\n"


def observe(
    deployment: Deployment, targets: Mapping[str, Resource | Recorded], digest: Digest
) -> dict[str, Observed]:
    """What is on the hosts of those machines. Each host is asked once for all of them."""
    looks = {address: _look_at(deployment, one) for address, one in targets.items()}
    hosts: dict[HostLogin, list[_Look]] = {}
    for look in filter(None, looks.values()):
        hosts.setdefault(look.login, []).append(look)
    told = side_by_side(lambda login: _ask(deployment, login, hosts[login]), hosts)
    answers = dict(zip(hosts, told, strict=True))
    return {
        address: None if look is None else _machine(deployment, look, answers[look.login], digest)
        for address, look in looks.items()
    }


@dataclass(frozen=True, slots=True)
class _Look:
    """Where a machine is, and what is asked of it there; `gone` are keys that should be no more."""

    login: HostLogin
    place: Mapping[str, Any]
    places: Places
    there: Resource | Recorded
    wanted: tuple[str, ...]
    gone: tuple[str, ...]

    @property
    def keys(self) -> tuple[str, ...]:
        """All that is asked, and whose machine it is."""
        return (*self.wanted, *self.gone, f"file:{self.places.card}")


def _look_at(deployment: Deployment, target: Resource | Recorded) -> _Look | None:
    """A machine where the state says it is: the stack file may want it on another host by now."""
    if HOST not in target.place:  # nothing was made
        return None
    known = deployment.recorded().get(target.address)
    place = known.place if known is not None and HOST in known.place else target.place
    places = recorded_places(deployment.stack, place)
    there = (
        resource_there(target, places)
        if isinstance(target, Resource)
        else _recorded_there(target, places)
    )
    gone = inside.unwanted(there, None if known is None else _recorded_there(known, places))
    wanted = [key for key in there.values if is_inside(key)]
    return _Look(deployment.login_of(place), place, places, there, tuple(wanted), tuple(gone))


_Answer = tuple[Seen, Mapping[str, disks.Disks]] | PgsteadError


def _ask(deployment: Deployment, login: HostLogin, looks: Sequence[_Look]) -> _Answer:
    """The disks come first: files that are seen after them were not looked for on a mount point."""
    way = deployment.on_host(login)
    try:
        mounts = disks.look(way, deployment.stack, [one.place for one in looks])
        trials = {key: argv for one in looks for key, argv in of_machine(one.there).items()}
        return inside.look(way, {key for one in looks for key in one.keys}, trials=trials), mounts
    except PgsteadError as error:
        return error


def _machine(deployment: Deployment, look: _Look, answer: _Answer, digest: Digest) -> Observed:
    def down(reason: str) -> Observed:
        if deployment.is_wanted(look.place):
            return Unknown(reason, down=True)
        # A host that was taken out of the stack file is given up, with what is on it. A member
        # that nothing replaces still has to leave its cluster: etcd would go on counting it.
        leaves = isinstance(look.there, Recorded) and CLUSTER in look.place
        return Present({HOST: look.place[HOST]}) if leaves else None

    if isinstance(answer, PgsteadError):
        return down(answer.message) if isinstance(answer, Unreachable) else Unknown(answer.message)
    seen, mounts = answer[0], answer[1][look.places.machine]
    if mounts.missing:
        return down(disks.missing_words(look.place[HOST], look.places, mounts))
    text = seen.text(look.places.card)
    if text is None:
        return None
    if (foreign := _foreign(deployment, look.place, text)) is not None:
        return Unknown(foreign)
    if mounts.blank:
        return None
    values = inside.seen_values(seen, look.there, [*look.wanted, *look.gone], digest)
    here = {look.places.key_inside(key): one for key, one in values.items()}
    labels = {look.places.key_inside(key): key.replace(":", " ", 1) for key in look.gone}
    guard = disks.GUARDED if mounts.guarded else disks.UNGUARDED
    here |= {HOST: look.place[HOST], disks.KEY: guard}
    return Present(here, seen.notes(look.there), labels)


def _foreign(deployment: Deployment, place: Mapping[str, Any], text: str) -> str | None:
    """Why a machine is not this stack's, but that of another one with the same name."""
    if _read(text).get("id") == deployment.stack_id:
        return None
    return (
        f"{place['machine']} on {place[HOST]} belongs to another stack called {deployment.stack}:"
        " choose another `name`, or `pgstead adopt` if the state was lost"
    )


def _read(text: str) -> Mapping[str, Any]:
    try:
        found = json.loads(text)
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def resource_there(resource: Resource, places: Places) -> Resource:
    """The resource with the keys that its attributes have on the host."""
    keys = {places.key_there(key): one for key, one in resource.attributes.items() if key != HOST}
    return replace(resource, attributes=keys)


def _recorded_there(known: Recorded, places: Places) -> Recorded:
    values: dict[str, Value] = {
        places.key_there(key): one for key, one in known.values.items() if key != HOST
    }
    return replace(known, values=values)


def found(deployment: Deployment, skipping: tuple[type[Exception], ...] = ()) -> tuple[Found, ...]:
    """The machines of stacks of this name, whatever their id; not on hosts with such an error."""

    def on(host: str) -> list[Found]:
        with suppress(*skipping):
            return _on(deployment, host)
        return []

    hosts = list(deployment.settings.hosts)
    return tuple(one for each in side_by_side(on, hosts) for one in each)


def _on(deployment: Deployment, host: str) -> list[Found]:
    way = deployment.on_host(deployment.login(host))
    folder = shlex.quote(Places(deployment.stack, "any", deployment.settings.folder).of_stack)
    done = way.run(["sh", "-c", f"ls -d {folder}/*/{CARD} 2>/dev/null || true"], timeout=SECONDS)
    texts = way.look(done.stdout.splitlines(), timeout=SECONDS)
    return list(_told(host, (one.content for one in texts.values() if one is not None)))


def _told(host: str, texts: Iterator[str]) -> Iterator[Found]:
    for told in map(_read, texts):
        place = told.get("place", {})
        if "machine" in place:
            yield Found(
                str(place["machine"]),
                str(told.get("id", "")),
                str(place.get("address", "")),
                place,
                holds_data=bool(place.get("data")),
                where=f"on {host}",
            )
