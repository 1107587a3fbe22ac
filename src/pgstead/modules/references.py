"""Resolve references between modules, each when it is needed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import ip_address
from typing import Any

from pydantic import SecretStr

from pgstead.certificates import KeyPair
from pgstead.connection import host_port
from pgstead.errors import SpecError
from pgstead.modules.base import Context
from pgstead.modules.outputs import OutputValue
from pgstead.modules.parts.certificates import Issuing, issue
from pgstead.modules.parts.interfaces import existing_port, wanted_address
from pgstead.modules.registry import KINDS, MODELS, Kind
from pgstead.modules.terraform.sources import better_source
from pgstead.spec import ModuleSource, Reference, Stack, Tree, UnknownName, interpolate, parse
from pgstead.spec.interpolation import references
from pgstead.spec.models import is_address
from pgstead.spec.nearest import suggestion
from pgstead.spec.source import TreePath
from pgstead.spec.texts_as_numbers import as_fields

OutputName = tuple[str, str]
"""A module's key, and the name of one of its outputs."""


class Resolver:
    """The variables and outputs of a stack's modules.

    An output needs some of its module's variables, and these may need other outputs; each is
    computed once. Raises `SpecError` for an output that needs itself.
    """

    def __init__(self, stack: Stack, context: Context) -> None:
        self._stack = stack
        self._context = context
        self._materials = context.materials
        self._values: dict[OutputName, OutputValue] = {}
        self._computing: list[OutputName] = []
        self._reading: TreePath = ()

    def kind(self, module: ModuleSource) -> Kind:
        """The kind of a module. Raises `SpecError` for an unknown one."""
        kind = KINDS.get(module.source)
        if kind is not None:
            return kind
        words = f"there is no module {module.source!r}{suggestion(module.source, KINDS)}"
        hint = _other_source(module)
        if "/" in module.source:  # not shown: a URL may hold a token
            words = "is a URL or a path, but pgstead takes a module's name"
            hint = hint or f"Write one of {', '.join(KINDS)}."
        raise self._stack.source.error((*module.path, "source"), words, hint=hint)

    def variables(self, module: ModuleSource) -> Tree:
        """A module's variables, every reference in them replaced."""
        return self._replaced(dict(module.variables), module.path)

    def parsed(self, module: ModuleSource, tree: Tree) -> Issuing:
        """The variables, checked; those of a Terraform module are translated."""
        kind = self.kind(module)
        try:
            found = parse(kind.model, tree, self._stack.source, module.path, resolved=True)
        except SpecError as error:
            error.hint = _other_source(module)
            raise
        return kind.translated(found)

    def variable(self, module: ModuleSource, name: str) -> Any:
        """One top level variable of a module; None if it is not given."""
        kind, here = self.kind(module), ((name,), module.variables.get(name))
        place, written = kind.respelled(module.variables).get((name,), here)
        found = self._replaced(written, (*module.path, *place))
        field = kind.model.model_fields.get(name)
        return found if field is None else as_fields(found, field.annotation)

    def output(self, key: str, name: str) -> OutputValue:
        """An output. Raises `UnknownName` for one that the module does not have."""
        full_name = key, name
        if full_name not in self._values:
            module = self._stack.modules.get(key)
            if module is None:
                raise UnknownName("module", key, self._stack.modules)
            outputs = self.kind(module).outputs
            if name not in outputs:
                raise UnknownName(f"output of {module.source}", name, outputs)
            with self._no_circle(full_name):
                self._values[full_name] = outputs[name](_Source(self, module, self._context))
        return self._values[full_name]

    def outputs(self, module: ModuleSource) -> dict[str, OutputValue]:
        return {name: self.output(module.key, name) for name in self.kind(module).outputs}

    def address(self, module: ModuleSource) -> str:
        get = partial(self.variable, module)
        wanted = wanted_address(get)
        if wanted is None and (port := existing_port(get)) is not None:
            wanted = self._context.facts.port_address(port)
        if host := get("host"):
            wanted = self._on_host(module, str(host), wanted)
        is_six = isinstance(wanted, str) and ":" in wanted and is_address(wanted)
        if is_six and self._context.facts.shares_host:
            wanted = str(ip_address(wanted))
        elif is_six or not isinstance(wanted, str | None):
            raise self._stack.source.error((*module.path, "ip"), "must be an IPv4 address")
        return self._materials.address(self.name(module), wanted)

    def _on_host(self, module: ModuleSource, host: str, wanted: object) -> str:
        """The address of the host that a module names."""
        found = self._context.facts.host_address(host)
        if found is None or wanted not in (None, found):
            words = (
                f"has the address {found}, not {wanted}" if found else "is not in platform.hosts"
            )
            raise self._stack.source.error((*module.path, "host"), f"{host} {words}")
        return found

    def name(self, module: ModuleSource) -> str:
        name = self.kind(module).machine_name(partial(self.variable, module))
        if not isinstance(name, str):
            raise self._stack.source.error((*module.path, "name"), "the machine needs a name")
        return name

    def _replaced(self, tree: Tree, path: TreePath) -> Any:
        before, self._reading = self._reading, path
        try:
            return interpolate(tree, self._lookup, self._stack.source, path)
        finally:
            self._reading = before

    def _lookup(self, reference: Reference) -> Any:
        if reference.kind == "passwords":
            if reference.name not in self._stack.passwords:
                raise UnknownName("password", reference.name, self._stack.passwords)
            return SecretStr(self._materials.password(reference.name))
        found = self.output(reference.name, reference.output or "")
        return SecretStr(str(found.value)) if found.secret else found.value

    @contextmanager
    def _no_circle(self, output: OutputName) -> Iterator[None]:
        """Raise `SpecError` if that output is being computed already: then it needs itself."""
        if output in self._computing:
            circle = [*self._computing[self._computing.index(output) :], output]
            way = " -> ".join(f"modules.{key}.{name}" for key, name in circle)
            raise self._stack.source.error(
                self._reference(circle[-2][0], output),
                f"outputs refer to each other in a circle: {way}",
                hint="Write one of these values into the stack file.",
            )
        self._computing.append(output)
        try:
            yield
        finally:
            self._computing.pop()

    def _reference(self, key: str, output: OutputName) -> TreePath:
        """Where the module that is being read refers to that output."""
        module, wanted = self._stack.modules[key], Reference("modules", *output)
        found = references(module.variables, self._stack.source, module.path)
        places = [path for path, one in found if one == wanted]
        read = (path for path in places if path[: len(self._reading)] == self._reading)
        return next(read, module.path)


def _other_source(module: ModuleSource) -> str | None:
    """A hint, if the module has the variables of another."""
    if (source := better_source(module, MODELS)) is None:
        return None
    return f"modules.{module.key} has the variables of {source}: write `source: {source}`."


@dataclass(frozen=True, slots=True)
class _Source:
    """Implements `outputs.Source`: what a module's outputs are computed from."""

    resolver: Resolver
    module: ModuleSource
    context: Context

    @property
    def name(self) -> str:
        return self.resolver.name(self.module)

    @property
    def address(self) -> str:
        return self.resolver.address(self.module)

    def endpoint(self, port: int) -> str:
        return host_port(self.address, self.context.facts.port(port))

    def get(self, variable: str) -> Any:
        return self.resolver.variable(self.module, variable)

    def password(self, what: str) -> str:
        return self.context.materials.password(f"{self.module.key}/{what}")

    def client_certificate(self, what: str, *, common_name: str) -> KeyPair | None:
        """It is issued with the module's own settings for certificates."""
        variables = self.resolver.parsed(self.module, self.resolver.variables(self.module))
        if variables.ca is None:
            return None
        context = replace(self.context, module=self.module.key)
        return issue(context, variables, what, common_name=common_name, client=True)
