"""A user's text arrives as it was written, also where it looks like pgstead's own syntax.

Each text field gets such a text, and then a twin that differs in some letters and means nothing.
Both must be treated alike, on every platform.
"""

from __future__ import annotations

import copy
import email
import random
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast, get_args, get_origin

import pytest
from pydantic import BaseModel, SecretStr

from pgstead import spec
from pgstead.errors import PgsteadError
from pgstead.machine import Machine, of_version, path, unmarked
from pgstead.modules.base import Backups, Context, Facts
from pgstead.modules.build import build
from pgstead.modules.registry import MODELS
from pgstead.platforms.cloud_init.first_boot import Access, whole_user_data
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.hosts.places import Places
from pgstead.platforms.local.resources import with_real_paths
from pgstead.platforms.software import attributes
from pgstead.spec.cluster import Cluster
from pgstead.spec.settings import StackSettings
from support.materials import FakeMaterials

Tree = dict[str, Any]
Place = tuple[str | int, ...]

GOLDEN = Path(__file__).parents[2] / "golden"
KEY = "<key>"
"""The end of a place that is a mapping's key."""

TWINS = {
    "@{path:/etc}": "@{qath:/etc}",
    "@{bin:etcd}": "@{qin:etcd}",
    "@{dir:postgresql}": "@{qir:postgresql}",
    "{{7*7}}{#x#}": "{(7*7)}(#x#)",
    "%(here)s": "%(qere)s",
}
END, TWIN_END = " # bootstrap only", " # bootstraq only"

CLUSTER: Tree = {
    "name": "texts",
    "passwords": {"superuser": {"value": "made up"}},
    "backup": {"repository": {"folder": "/backups"}},
    "cluster": {
        "etcd": {"members": 1},
        "load_balancer": {"members": 1, "pooler": {}, "metrics": {}},
        "postgres": {
            "members": 1,
            "synchronous": False,
            "parameters": {"log_line_prefix": "%m"},
            "pg_hba": ["host all all all reject"],
            "application": {},
            "roles": {"reader": {}},
            "databases": {"shop": {}},
        },
    },
}
ALONE: Tree = {
    "name": "texts",
    "certificate_authorities": {"ca": {}},
    "modules": {"alone": {"source": "postgres-server", "name": "alone", "ca": "ca"}},
}


def golden(name: str) -> Tree:
    return dict(spec.load(GOLDEN / name / "stack.yaml", environ={}).written)


def text_places(annotation: Any, tree: Any, place: Place = ()) -> Iterator[Place]:
    """Where a text may stand, in those mappings that the tree has."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if annotation in (str, SecretStr):
        yield place
    elif isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for name, field in annotation.model_fields.items() if isinstance(tree, dict) else ():
            yield from text_places(field.annotation, tree.get(name), (*place, name))
    elif origin is tuple:
        first = tree[0] if isinstance(tree, list) and tree else None
        yield from text_places(arguments[0], first, (*place, 0))
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        for key in list(tree or ())[:1]:
            yield (*place, key, KEY)
            yield from text_places(arguments[1], tree[key], (*place, key))
    else:
        for one in arguments:
            yield from text_places(one, tree, place)


def places_of(tree: Tree) -> list[Place]:
    found = [*text_places(StackSettings, tree)]
    found += text_places(Cluster, tree.get("cluster"), ("cluster",))
    for key, module in list(tree.get("modules", {}).items())[:1]:
        found += text_places(MODELS[module["source"]], module, ("modules", key))
    return list(dict.fromkeys(found))


def with_text(tree: Any, place: Place, text: str) -> Any:
    """A copy with the text there; unless it is a key, it comes from the environment."""
    if not place:
        return "${env:TEXT}"
    key, *rest = place
    if isinstance(key, int):
        first, *others = tree if isinstance(tree, list) and tree else [None]
        return [with_text(first, tuple(rest), text), *others]
    made = copy.copy(tree)
    if rest == [KEY]:
        made[text] = made.pop(key)
    else:
        made[key] = with_text(made.get(key), tuple(rest), text)
    return made


def machines_of(tree: Tree, text: str, platform: str) -> tuple[Machine, ...]:
    stack = spec.from_tree(tree, folder=Path("/nowhere"), environ={"TEXT": text})
    materials = FakeMaterials()
    given = {name: one.value for name, one in stack.passwords.items() if one.value}
    vars(materials)["password"] = lambda name: (
        given[name].get_secret_value() if name in given else name
    )
    backups = stack.backup and Backups(stack.backup, "/backups/texts")
    facts = Facts(platform, {"postgresql": "15.18"})
    return build(stack, Context(facts, materials, backups=backups)).machines


def placed(machine: Machine, platform: str) -> Machine:
    """With the places of a platform."""
    if platform == "hosts":
        return Places("texts", machine.name, postgresql="15").machine_there(machine)
    if platform == "local":
        here = SimpleNamespace(of="/here{}".format, path="/{}".format, folder="/{}".format)
        return with_real_paths(machine, cast("Any", here), cast("Any", here))
    return conventional(machine)


def sent(machine: Machine, platform: str) -> str:
    """Everything that gets to the machine or its servers, after every replacement on the way."""
    software = machine.software
    files = [replace(one, content=of_version(one.content, "15")) for one in software.files]
    machine = replace(machine, software=replace(software, files=tuple(files)))
    there = placed(placed(machine, platform), platform)  # once more as it is pushed
    texts = [one.bound({"state": "x"}) for one in there.software.files]
    texts += [repr((there.software.setup, there.software.services)), *texts_in(there.membership)]
    if platform == "libvirt":
        message = email.message_from_string(whole_user_data(there, Access()))
        parts: Any = message.get_payload()
        texts += [part.get_payload(decode=True).decode() for part in parts]
    return "\n".join(texts)


def texts_in(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        yield from texts_in(list(value.items()))
    elif isinstance(value, list | tuple):
        for one in value:
            yield from texts_in(one)
    else:
        for name in getattr(value, "__dataclass_fields__", ()):
            yield from texts_in(getattr(value, name))


def outcome(tree: Tree, place: Place, text: str, platform: str) -> tuple[int, int] | None:
    """How often the text is sent, and in how many compared files; None if it is refused."""
    try:
        machines = machines_of(with_text(tree, place, text), text, platform)
    except PgsteadError:
        return None
    compared: list[str] = []

    def digest(content: str) -> str:
        compared.append(content)
        return ""

    for one in machines:
        there = placed(one, platform)
        files = tuple(replace(file, secret=True) for file in there.software.files)
        attributes(replace(there, software=replace(there.software, files=files)), digest)
    return (
        sum(sent(one, platform).count(text) for one in machines),
        sum(text in content for content in compared),
    )


STACKS = {
    "cluster": (CLUSTER, "local", {"log_line_prefix", "pg_hba", "value", "role", KEY}),
    "cluster on hosts": (CLUSTER, "hosts", {"log_line_prefix", "password"}),
    "alone": (ALONE, "hosts", {"postgres_password", "pg_hba"}),
    "patroni": (golden("kvm-patroni-server"), "libvirt", {"shared_key", "ca_cert", "value"}),
    "container": (golden("kvm-postgres-server"), "libvirt", {"admin_user_password"}),
    "balancer": (golden("kvm-postgres-load-balancer"), "libvirt", {"shared_key"}),
    "etcd": (golden("kvm-etcd-server"), "libvirt", {"initial_token"}),
}
"""Each with its platform, and some of the keys whose texts must be seen to arrive."""


@pytest.mark.slow
@pytest.mark.parametrize("name", STACKS)
def test_every_text_field_is_treated_like_any_other_text(name: str) -> None:
    tree, platform, expected = STACKS[name]
    assert machines_of(tree, "", platform)
    chance = random.Random(name)
    arrived: set[str | int] = set()
    for place in places_of(tree):
        words = chance.sample(sorted(TWINS), 3)
        short, twin = "".join(words), "".join(TWINS[word] for word in words)
        for text, other in ((short + END, twin + TWIN_END), (short, twin)):
            if (plain := outcome(tree, place, other, platform)) is not None:
                assert outcome(tree, place, text, platform) == plain, (place, text)
                arrived.update(place[-2:] if plain[0] else ())
                break
    assert expected <= arrived


@pytest.mark.parametrize("case", sorted(one.parent.name for one in GOLDEN.glob("*/stack.yaml")))
def test_no_token_is_left_in_what_is_compared(case: str) -> None:
    """A token differs from process to process: one that stayed would show in every plan."""
    stack = spec.load(GOLDEN / case / "stack.yaml", environ={})
    backups = stack.backup and Backups(stack.backup, "/backups/texts")
    context = Context(Facts(stack.platform.kind), FakeMaterials(), backups=backups)
    for machine in build(stack, context).machines:
        software = placed(machine, stack.platform.kind).software
        commands = [(one.command, one.environment) for one in software.services]
        settings = [getattr(machine.membership, key, None) for key in ("settings", "parameters")]
        for text in texts_in([software.files, software.setup, commands, settings]):
            assert unmarked(text) == text
    assert unmarked(path("/etc")) != path("/etc")
