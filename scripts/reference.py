"""Write docs/stack-file.md and docs/modules.md from the models: every key and its meaning."""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from pydantic import BaseModel, SecretStr
from pydantic.fields import FieldInfo

STACK_FILE, MODULES = "stack-file.md", "modules.md"
INTRODUCTIONS = {
    STACK_FILE: """\
# Stack file reference

This page lists every key of a stack file. `make docs` generates it from the models that check the
file. `pgstead schema` prints the same as a JSON schema, for editors.

A stack file has a `name`, a `platform`, and either a `cluster` or [`modules`](modules.md). A
cluster is the short form: `pgstead expand` prints the modules that it stands for.
""",
    MODULES: """\
# Module reference

Instead of a `cluster`, a [stack file](stack-file.md) can have `modules`, each of which sets up one
kind of machine. You need them only for a standalone server, or for what `cluster` cannot express.
`make docs` generates this page. [The notation](stack-file.md#notation) is that of the stack file.
""",
}
READING = """\
## Notation

In the tables, `a.b` is the key `b` within `a`, `NAME` any name that you choose, and `[]` an item of
a list. Where no default is shown, the last column says what leaving out the key means.

**References.** A text may hold `${file:PATH}`, `${env:NAME}`, `${passwords.NAME}` or
`${modules.NAME.OUTPUT}`. A reference that stands alone keeps its type, and a secret stays secret.
Relative paths start from the stack file's directory. Write `$${` for a literal `${`; every other
text reaches the server as you wrote it.

**Numbers and text.** Where text is expected, `1.10`, `007`, `1e3`, `0x1F`, `no` and `2026-01-01`
stay as they are written, without quotes too. Only `true`, `false`, `null` and `~` need quotes to be
text; for a PostgreSQL parameter with a dot in its name, `true` means `on`. Where a number, `true`
or `false` is expected, a text that is one will do.
"""
DOCS = Path(__file__).resolve().parent.parent / "docs"
REQUIRED = "*required*"
_TYPES = {
    "string": "text",
    "boolean": "true or false",
    "integer": "integer",
    "number": "number",
    "null": "nothing",
}
_SCALARS = {"text", "true or false", "integer", "number"}
_REPEATED = 3
"""A table tells a model with more keys than these once, and refers to it from other keys."""


@dataclass(frozen=True)
class Key:
    """One line of a table; `name` is dotted, `[]` an item of a list, `NAME` any name."""

    name: str
    type: str
    default: str
    description: str

    def or_else(self, other: Key) -> Key:
        """The same key in two forms that a mapping may take, such as a platform's `kind`."""
        return replace(
            self,
            type=f"{self.type} or {other.type}",
            description=f"{self.type}: {self.description} {other.type}: {other.description}",
        )


Schema = Mapping[str, Any]


Links = Mapping[type[BaseModel], str]
"""Models that have a table of their own, with a link to it."""


def keys(
    model: type[BaseModel], links: Links | None = None, told: Collection[type] = ()
) -> list[Key]:
    """Every key of a model, and of the models within, in the order of their definition.

    Left out are the keys of models in `links`, and those that a class in `told` defines.
    """
    schema = model.model_json_schema()
    found: dict[str, Key] = {}
    walk = _Walk(schema.get("$defs", {}), links or {})
    for key in walk.model(schema, model, prefix="", seen=(), told=told):
        found[key.name] = found[key.name].or_else(key) if key.name in found else key
    return list(found.values())


@dataclass(frozen=True)
class _Walk:
    definitions: Mapping[str, Schema]
    links: Links
    places: dict[type[BaseModel], str] = field(default_factory=dict)
    """Where this table has told a model's keys."""

    def model(
        self,
        schema: Schema,
        model: type[BaseModel],
        *,
        prefix: str,
        seen: tuple[type, ...],
        told: Collection[type] = (),
    ) -> Iterator[Key]:
        """The keys of one model; a model within itself is not followed."""
        if model in seen:
            return
        for name, info in model.model_fields.items():
            if _definer(model, name) in told:
                continue
            shown = info.alias or name
            property_ = schema["properties"][shown]
            models = list(_models(info.annotation))
            links = [self.links[one] for _, inner in models if (one := self._linked(inner))]
            links += [f"as `{self.places[one]}`" for _, one in models if one in self.places]
            yield Key(
                name=f"{prefix}{shown}",
                type=self.words(property_).replace("mapping", _or(links) if links else "mapping"),
                default=_default(info),
                description=info.description or property_.get("description", ""),
            )
            for step, inner in models:
                if inner in self.places:
                    continue
                if len(inner.model_fields) > _REPEATED:
                    self.places[inner] = f"{prefix}{shown}"
                found = self.definitions[self._reference(property_, inner)]
                inside = f"{prefix}{shown}{step}."
                yield from self.model(
                    found,
                    inner,
                    prefix=inside,
                    seen=(*seen, model),
                    told=told if (one := self._linked(inner)) is None else one.__mro__,
                )

    def _linked(self, model: type[BaseModel]) -> type[BaseModel] | None:
        """The model itself, or what it extends, where that has a table of its own."""
        return next((one for one in model.__mro__ if one in self.links), None)

    def _reference(self, schema: Schema, model: type[BaseModel]) -> str:
        """Which definition a model has, of those that the property refers to."""
        found = [name for name in _references(schema) if name.split("__")[-1] == model.__name__]
        return found[0] if found else model.__name__

    def words(self, schema: Schema) -> str:
        """A type in words."""
        if choices := schema.get("anyOf") or schema.get("oneOf"):
            said = [self.words(choice) for choice in choices if choice.get("type") != "null"]
            if set(said) >= _SCALARS:
                said = ["any value", *(one for one in said if one.startswith("list"))]
            return _or(said)
        if "enum" in schema:
            return _or([_yaml(value) for value in schema["enum"]])
        if "const" in schema:
            return _yaml(schema["const"])
        if "$ref" in schema:
            return self.words(self.definitions[schema["$ref"].rpartition("/")[2]])
        return self._plain(schema)

    def _plain(self, schema: Schema) -> str:
        kind: Any = schema.get("type")
        if isinstance(kind, list):
            return _or([self.words({**schema, "type": one}) for one in kind])
        if kind == "array":
            return f"list of: {self.words(schema.get('items', {}))}"
        if kind == "object":
            patterns = list(schema.get("patternProperties", {}).values())
            values: Schema | bool | None = schema.get("additionalProperties") or next(
                iter(patterns), None
            )
            named = isinstance(values, Mapping) and values
            return f"names, each with: {self.words(named)}" if named else "mapping"
        secret = schema.get("format") == "password"
        return "secret text" if secret else f"{_TYPES.get(kind, 'any value')}{_limits(schema)}"


def _or(words: Sequence[str]) -> str:
    """`a`, `b` or `c`, each once."""
    *first, last = dict.fromkeys(words)
    return f"{', '.join(first)} or {last}" if first else last


def _limits(schema: Schema) -> str:
    least, most = schema.get("minimum"), schema.get("maximum")
    if "exclusiveMinimum" in schema:
        least = schema["exclusiveMinimum"] + 1
    if least is not None and most is not None:
        return f", {least} to {most}"
    return f", at least {least}" if least is not None else f", at most {most}" if most else ""


def _definer(model: type[BaseModel], name: str) -> type:
    """The class whose definition of a field holds for a model."""
    return next(one for one in model.__mro__ if name in inspect.get_annotations(one))


def _references(schema: Any) -> Iterator[str]:
    if isinstance(schema, Mapping):
        if "$ref" in schema:
            yield schema["$ref"].rpartition("/")[2]
        for value in schema.values():
            yield from _references(value)
    elif isinstance(schema, list):
        for value in schema:
            yield from _references(value)


def _models(annotation: Any, step: str = "") -> Iterator[tuple[str, type[BaseModel]]]:
    """The models in an annotation, and how to get at each: "", "[]" or ".NAME"."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield step, annotation
        return
    origin = getattr(annotation, "__origin__", None)
    inner = getattr(annotation, "__args__", ())
    if isinstance(origin, type) and issubclass(origin, Mapping):
        inner, step = inner[1:], f"{step}.NAME"
    elif isinstance(origin, type) and issubclass(origin, Sequence):
        step = f"{step}[]"
    for argument in inner:
        yield from _models(argument, step)


def _default(info: FieldInfo) -> str:
    if info.is_required():
        return REQUIRED
    value = info.get_default(call_default_factory=True, validated_data={})
    if isinstance(value, BaseModel):  # its own defaults stand in its own lines
        value = value.model_dump(exclude_unset=True, mode="json") or None
    return "" if value is None else _yaml(value)


def _yaml(value: Any) -> str:
    """A value as a stack file could hold it, on one line."""
    if isinstance(value, str) and value and not set(value) & set(" :#{}[],&*?|<>=!%@\"'`"):
        return f"`{value}`"
    return f"`{json.dumps(value, default=_plain_value, ensure_ascii=False)}`"


def _plain_value(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_dump(exclude_unset=True, mode="json")
    if isinstance(value, SecretStr):
        return "…"
    return dict(value) if isinstance(value, Mapping) else str(value)


def table(model: type[BaseModel], links: Links | None = None, told: Collection[type] = ()) -> str:
    """A model's keys as a Markdown table, those that are required first."""
    from pgstead.modules.registry import MODELS  # noqa: PLC0415

    in_title = "source" if model in MODELS.values() else None
    found = [key for key in keys(model, links, told) if key.name != in_title]
    required = {key.name for key in found if key.default == REQUIRED}
    found.sort(key=lambda key: re.split(r"[.\[]", key.name)[0] not in required)
    rows = [
        f"| `{key.name}` | {_cell(key.type)} | {_cell(key.default)} | {_cell(key.description)} |"
        for key in found
    ]
    return "\n".join(["| Key | Type | Default | Meaning |", "| --- | --- | --- | --- |", *rows])


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


@dataclass(frozen=True)
class Section:
    """A heading, a few words, and a model's table, but for the keys that `told` classes define."""

    chapter: str
    title: str
    model: type[BaseModel]
    words: str = ""
    told: tuple[type, ...] = ()

    @property
    def page(self) -> str:
        """The name of its file."""
        return STACK_FILE if self.chapter in ("The stack", "A cluster") else MODULES

    @property
    def link(self) -> str:
        """A link to it, by GitHub's rule for headings."""
        plain = re.sub(r"[^\w\- ]", "", self.title.lower()).replace(" ", "-")
        return f"[{self.title}]({self.page}#{plain})"

    def text(self, links: Links) -> str:
        """The section in Markdown."""
        words = self.words or (self.model.__doc__ or "").strip().partition("\n\n")[0]
        shown = table(
            self.model, {one: at for one, at in links.items() if one is not self.model}, self.told
        )
        return f"### {self.title}\n\n{' '.join(words.split())}\n\n{shown}\n"


def sections() -> Iterator[Section]:
    """Everything that a stack file may hold, in the order of the page."""
    yield from _settings()
    yield from _cluster()
    yield from _modules()


def _settings() -> Iterator[Section]:
    from pgstead.spec import (  # noqa: PLC0415 - not for --help
        alerts,
        backup,
        hosts,
        libvirt,
        openstack,
        settings,
        staging,
    )

    chapter = "The stack"
    yield Section(
        chapter, "The top level", settings.StackSettings, "Besides `cluster` or `modules`."
    )
    yield Section(chapter, "backup", backup.Backup)
    yield Section(chapter, "alerts", alerts.Alerts)
    yield Section(chapter, "staging", staging.Staging)
    yield Section(chapter, "platform: local", settings.LocalPlatform)
    yield Section(chapter, "platform: hosts", hosts.HostsPlatform)
    yield Section(chapter, "platform: libvirt", libvirt.LibvirtPlatform)
    yield Section(chapter, "platform: openstack", openstack.OpenStackPlatform)
    yield Section(chapter, "platform: memory", settings.MemoryPlatform)


def _cluster() -> Iterator[Section]:
    from pgstead.spec import cluster, machines, timings  # noqa: PLC0415

    chapter = "A cluster"
    yield Section(chapter, "cluster", cluster.Cluster)
    yield Section(chapter, "cluster.postgres", cluster.Postgres)
    yield Section(chapter, "cluster.etcd", cluster.Etcd)
    yield Section(chapter, "cluster.load_balancer", cluster.LoadBalancer)
    yield Section(chapter, "cluster.timings", timings.Timings)
    yield Section(chapter, "cluster.machines", machines.Machines)
    sizes = """The keys of `machine` in a cluster's parts, for virtual machines. Where a part has
        another default, its own table says so."""
    yield Section(chapter, "Sizes of machines", machines.Sizes, sizes)


def _modules() -> Iterator[Section]:
    from pgstead.modules.logs import fluentbit, fluentbit_dynamic  # noqa: PLC0415
    from pgstead.modules.parts import certificates, cloud, containers, guest, interfaces  # noqa: PLC0415
    from pgstead.modules.patroni_server.variables import Patroni, Postgres  # noqa: PLC0415
    from pgstead.modules.registry import MODELS  # noqa: PLC0415
    from pgstead.spec import machines  # noqa: PLC0415

    chapter = "Modules"
    common = (interfaces.Interfaces, cloud.CloudServer)
    every = (*common, guest.MachineVariables, guest.SystemVariables, certificates.Issuing)
    data = (*every, guest.DataDisk, guest.DataMachineVariables)
    terraform = {name: model for name, model in MODELS.items() if name.startswith(("kvm-", "open"))}
    for name, model in MODELS.items():
        if name not in terraform:
            has_disk = guest.DataDisk in model.mro()
            also = " and of a [data disk](#data-disk)" if has_disk else ""
            words = f"""`source: {name}`. It also has the
                [keys of every module](#keys-of-every-module), of its
                [network interfaces](#network-interfaces){also}."""
            yield Section(chapter, name, model, words, data)
    chapter = "What modules have in common"
    yield Section(chapter, "Keys of every module", guest.MachineVariables, told=common)
    yield Section(chapter, "Data disk", guest.DataDisk)
    yield Section(chapter, "Network interfaces", interfaces.Interfaces, told=(cloud.CloudServer,))
    yield Section(chapter, "Servers of a cloud", cloud.CloudServer)
    yield Section(chapter, "chrony", machines.Chrony)
    yield Section(chapter, "Container registry", containers.ContainerRegistry)
    yield Section(chapter, "fluentbit", fluentbit.FluentBit)
    store = "Where fluent-bit's configuration is kept in etcd."
    yield Section(chapter, "fluentbit's etcd", fluentbit_dynamic.EtcdConfiguration, store)
    yield Section(chapter, "fluentbit_dynamic_config", fluentbit_dynamic.DynamicConfiguration)
    chapter = "The Terraform modules"
    for name, model in terraform.items():
        ours = name.partition("-")[2]
        words = f"""`source: {name}`. As [{ours}](#{ours}), but for these keys and the rules in
            [terraform.md](terraform.md):"""
        if name == "openstack-etcd-server":
            words = f"""`source: {name}`. An etcd member with keys of its own, besides those of a
                [data disk](#data-disk) and of [servers of a cloud](#servers-of-a-cloud):"""
        yield Section(chapter, name, model, words, (*MODELS[ours].__mro__, Postgres, Patroni))


def text(page: str) -> str:
    """A whole page."""
    links = {section.model: section.link for section in sections()}
    chapters: dict[str, list[Section]] = {}
    for section in sections():
        if section.page == page:
            chapters.setdefault(section.chapter, []).append(section)
    contents = "".join(
        f"- **{chapter}:** {', '.join(section.link for section in found)}\n"
        for chapter, found in chapters.items()
    )
    parts = [INTRODUCTIONS[page], contents, *([READING] if page == STACK_FILE else [])]
    for chapter, found in chapters.items():
        parts += [f"## {chapter}\n", *(section.text(links) for section in found)]
    return "\n".join(parts).replace(f"]({page}#", "](#")


if __name__ == "__main__":
    for name in INTRODUCTIONS:
        (DOCS / name).write_text(text(name), encoding="utf-8")
