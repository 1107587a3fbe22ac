"""Load a stack file: from its text to a `Stack`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Any

from pydantic import BaseModel, SecretStr

from pgstead.errors import SpecError
from pgstead.redaction import remember_urls
from pgstead.spec import expansion, layout, scalars
from pgstead.spec.cluster import Cluster, risks, unshared_virtual_ip
from pgstead.spec.interpolation import NotHere, Reference, gather, interpolate, references
from pgstead.spec.nearest import suggestion
from pgstead.spec.parser import Collected, parse
from pgstead.spec.reader import read
from pgstead.spec.scalars import SCALARS
from pgstead.spec.settings import FORMAT, Password, Platform, StackSettings
from pgstead.spec.source import SourceMap, Tree, TreePath, walk
from pgstead.spec.stack import ModuleSource, Stack
from pgstead.spec.text_encoding import NotText, decoded

DEFAULT_NAME = "pgstead.yaml"
MAX_BYTES = 64 << 20

_KEY = re.compile(r"[A-Za-z0-9]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?")
_CONTENT = ("cluster", "modules")
_LOCALS = (
    "; give a value a YAML anchor where it is first used (`cluster: &members {...}`), and repeat"
    " it by an alias (`cluster: *members`)"
)
_NAMED = ("modules", "passwords", "certificate_authorities")


def load(path: Path, *, environ: Mapping[str, str] | None = None) -> Stack:
    """The stack that a file (YAML or JSON) describes.

    `${env:NAME}` is looked up in `environ`, by default the environment of this process. Raises
    `SpecError`, whose message begins with the file and, if it can be read, the line.
    """
    text = _text(path)
    # The folder's own name, as it is from within: paths must not depend on the way there.
    folder = path.absolute().parent.resolve()
    return loads(text, name=str(path), folder=folder, environ=environ)


def loads(
    text: str,
    *,
    name: str = DEFAULT_NAME,
    folder: Path,
    environ: Mapping[str, str] | None = None,
) -> Stack:
    """The stack that a text describes; relative paths in it start from `folder`."""
    source = SourceMap(name, folder)
    tree, marks = read(text.removeprefix("\ufeff"), source)
    return _stack(tree, replace(source, root=marks), environ)


def written_tree(path: Path) -> dict[str, Tree]:
    """The file's keys and values, unchecked. Raises `SpecError` if it is not YAML."""
    return read(_text(path).removeprefix("\ufeff"), SourceMap(str(path), path.parent))[0]


def from_tree(
    tree: Mapping[str, Tree],
    *,
    name: str = "<program>",
    folder: Path,
    environ: Mapping[str, str] | None = None,
) -> Stack:
    """The stack that a program's values describe: plain ones, and the models of this package."""
    source = SourceMap(name, folder)
    return _stack(
        {key: _plain(value, source, (key,)) for key, value in tree.items()}, source, environ
    )


def _plain(value: Any, source: SourceMap, path: TreePath) -> Tree:
    """A program's value as it would stand in a file."""
    if isinstance(value, BaseModel):
        value = _written_fields(value)
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    if isinstance(value, Mapping):
        if not all(isinstance(key, str) for key in value):
            raise source.error(path, "every key must be text")
        return {key: _plain(below, source, (*path, key)) for key, below in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(below, source, (*path, at)) for at, below in enumerate(value)]
    if value is None or isinstance(value, SCALARS):
        return value
    if isinstance(value, Path):
        return str(value)
    raise source.error(path, f"a {type(value).__name__} cannot be used in a stack file")


def _written_fields(model: BaseModel) -> dict[str, Any]:
    """The fields that a program gave, and `kind`, which tells one platform from another."""
    written = {*model.model_fields_set, "kind"}
    return {key: getattr(model, key) for key in type(model).model_fields if key in written}


def _text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            content = file.read(MAX_BYTES + 1)
    except FileNotFoundError:
        hint = "name the stack file, or write a first one with `pgstead init`"
        raise SpecError(f"{path}: there is no such file", hint=hint) from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise SpecError(f"{path}: cannot read the file: {reason}") from None
    if len(content) > MAX_BYTES:
        raise SpecError(f"{path}: the file is larger than {MAX_BYTES >> 20} MiB")
    try:
        return decoded(content)
    except NotText as error:
        raise SpecError(
            f"{path}:{error.line}: the file {error}", hint="Save the file as UTF-8."
        ) from None


def _stack(tree: dict[str, Tree], source: SourceMap, environ: Mapping[str, str] | None) -> Stack:
    _check_format(tree, source)
    source, settings, cluster = _checked(tree, source, os.environ if environ is None else environ)
    if cluster is not None:
        cluster = expansion.fitted(cluster, settings.platform)
    warnings = tuple(_warnings(cluster, settings, source))
    passwords, authorities = settings.passwords, settings.certificate_authorities
    if cluster is None:
        modules = _modules(tree["modules"], source)
    else:
        modules, source = _expanded(tree, cluster, settings, source, expansion.NOWHERE)
        authorities = expansion.with_authority(authorities, settings.name)
        passwords = expansion.with_passwords(
            passwords,
            Password(),
            watched=expansion.is_watched(cluster, settings.sentinel),
            pooled=cluster.load_balancer.pooler is not None,
            monitored=cluster.load_balancer.metrics is not None,
        )
    stack = Stack(
        **{key: value for key, value in settings if key not in _NAMED},
        certificate_authorities=MappingProxyType(authorities),
        passwords=MappingProxyType(passwords),
        modules=MappingProxyType(modules),
        cluster=cluster,
        warnings=warnings,
        source=source,
        written=MappingProxyType(tree),
    )
    _check_references(stack)
    _remember_urls(stack)
    return stack


def _remember_urls(stack: Stack) -> None:
    """A key of plain text, such as a proxy, may have a password in its URL."""
    for path, written in walk(stack.written):
        if isinstance(written, str):
            text = interpolate(written, str, stack.source, path)
            if text.startswith(("http://", "https://")):
                remember_urls([text])


def _checked(
    tree: dict[str, Tree], source: SourceMap, environ: Mapping[str, str]
) -> tuple[SourceMap, StackSettings, Cluster | None]:
    """Check the independent parts of a file, and report all problems at once."""
    found = Collected(source)
    found.attempt(lambda: _check_top(tree, source))
    found.attempt(lambda: _check_keys(tree, source))
    outside = found.attempt(lambda: gather(tree, source, environ))
    if outside is None:  # nothing that refers to it could be looked at
        found.tell()
    full = replace(source, outside=outside or {})
    # Beside an unknown key, a name that is missing may just be misspelt.
    misspelt = "name" not in tree and found.any
    settings = None if misspelt else found.attempt(lambda: _settings(tree, full))
    cluster = found.attempt(lambda: _cluster(tree, settings, full))
    if settings is not None and cluster is not None:
        found.attempt(lambda: _check_hosts(cluster, settings.platform, full))
    found.tell()
    assert settings is not None  # noqa: S101 - else there was something to tell
    return full, settings, cluster


def _check_format(tree: dict[str, Tree], source: SourceMap) -> None:
    version = tree.get("version", FORMAT)
    if isinstance(version, str):
        version = scalars.resolve(version.strip())
    if isinstance(version, int) and not isinstance(version, bool) and version != FORMAT:
        hint = "Upgrade pgstead." if version > FORMAT else f"Write version: {FORMAT}."
        message = f"the file has format {version}, and this pgstead knows format {FORMAT} only"
        raise source.error(("version",), message, hint=hint)


def _check_top(tree: dict[str, Tree], source: SourceMap) -> None:
    """Raise `SpecError` for unknown keys, and unless there is one of `cluster` and `modules`."""
    known = (*StackSettings.model_fields, *_CONTENT)
    lines = [
        source.line(
            (key,), "unknown key" + (_LOCALS if key == "locals" else suggestion(key, known))
        )
        for key in tree
        if key not in known
    ]
    given = [key for key in _CONTENT if key in tree]
    if len(given) == len(_CONTENT):
        lines.append(source.line(("modules",), "a stack has either cluster or modules, not both"))
    if not given and not lines:
        lines.append(source.line((), "a stack needs either cluster or modules"))
    if lines:
        raise SpecError("\n".join(lines))


def _check_keys(tree: dict[str, Tree], source: SourceMap) -> None:
    """Raise `SpecError` for names that references and file names cannot have."""
    words = "a name is 1 to 63 letters, digits and inner - or _"
    lines = [
        # In `{app:PASSWORD}`, YAML takes all for the name.
        source.line((top,) if ":" in key else (top, key), words)
        for top in _NAMED
        if isinstance(tree.get(top), Mapping)
        for key in tree[top]
        if not _KEY.fullmatch(str(key))
    ]
    if lines:
        raise SpecError("\n".join(lines))


def _settings(tree: dict[str, Tree], source: SourceMap) -> StackSettings:
    own = {key: value for key, value in tree.items() if key in StackSettings.model_fields}

    def refused(_: Reference) -> Any:
        raise NotHere

    settings = parse(StackSettings, interpolate(own, refused, source), source, resolved=True)
    _check_format({"version": settings.version}, source)
    return settings


def _check_hosts(cluster: Cluster, platform: Platform, source: SourceMap) -> None:
    """Raise `SpecError` for members, ports or a virtual IP that do not fit the platform."""
    shares_host = platform.kind in expansion.SHARING
    found = (
        *expansion.port_conflicts(cluster.load_balancer, shares_host=shares_host),
        *unshared_virtual_ip(expansion.fitted(cluster, platform).load_balancer),
    )
    lines = [source.line((*_AT, "load_balancer", *path), words) for path, words in found]
    misfits = (*expansion.crowded(cluster, platform), *expansion.contradictions(cluster, platform))
    lines += [source.line((*_AT, *path), words) for path, words in misfits]
    if lines:
        raise SpecError("\n".join(lines))


def _cluster(
    tree: dict[str, Tree], settings: StackSettings | None, source: SourceMap
) -> Cluster | None:
    if "cluster" not in tree:
        return None
    written = {} if tree["cluster"] is None else tree["cluster"]
    if settings is not None:
        found = layout.problems(expansion.hosts_of(settings.platform))
        if lines := [source.line((*_HOSTS, *path), words) for path, words in found]:
            raise SpecError("\n".join(lines))
        written = expansion.counted(written, settings.platform)
    return parse(Cluster, written, source, _AT)


def _expanded(
    tree: Mapping[str, Tree],
    cluster: Cluster,
    settings: StackSettings | Stack,
    source: SourceMap,
    hosts: Mapping[str, str],
) -> tuple[dict[str, ModuleSource], SourceMap]:
    """A cluster's modules, and the source with the places that their values come from."""
    platform, watched = settings.platform, expansion.is_watched(cluster, settings.sentinel)
    timings = (tree["cluster"] or {}).get("timings") or {}
    trees = expansion.modules_of(
        cluster,
        settings.name,
        platform,
        watched=watched,
        placed=hosts,
        named_timings=tuple(timings),
    )
    members = expansion.layout_of(cluster, expansion.hosts_of(platform), hosts)
    aliases = expansion.aliases_of(cluster, members) | expansion.origins(tree, trees)
    return _modules(trees, source), replace(source, aliases=aliases)


def placed(stack: Stack, hosts: Mapping[str, str]) -> Stack:
    """The stack in which members keep their names; `hosts` has that of each existing machine."""
    if stack.cluster is None:
        return stack
    modules, source = _expanded(stack.written, stack.cluster, stack, stack.source, hosts)
    return replace(stack, modules=MappingProxyType(modules), source=source)


_AT: TreePath = ("cluster",)
_HOSTS: TreePath = ("platform", "hosts")


def _modules(tree: Tree, source: SourceMap) -> dict[str, ModuleSource]:
    if not isinstance(tree, Mapping):
        raise source.error(("modules",), "expected a mapping of modules by name")
    lines: list[str] = []
    modules: dict[str, ModuleSource] = {}
    for key, variables in tree.items():
        problem = _module_problem(variables)
        if problem:
            lines.append(source.line(("modules", key), problem))
            continue
        rest = {name: value for name, value in variables.items() if name != "source"}
        modules[key] = ModuleSource(key, variables["source"], MappingProxyType(rest))
    if lines:
        raise SpecError("\n".join(lines))
    return modules


def _module_problem(variables: Tree) -> str | None:
    if not isinstance(variables, Mapping):
        return "expected a mapping of the module's variables"
    if not isinstance(variables.get("source"), str):
        return "source is required: the kind of module, e.g. etcd-server"
    return None


def _check_references(stack: Stack) -> None:
    """Raise `SpecError` for references to unknown modules and passwords."""
    lines: list[str] = []
    for module in stack.modules.values():
        for path, reference in references(module.variables, stack.source, module.path):
            known = getattr(stack, reference.kind)
            if reference.name not in known:
                what = f"there is no {reference.kind[:-1]} {reference.name}"
                words = f"{reference}: {what}{suggestion(reference.name, known)}"
                lines.append(stack.source.line(path, words))
    if lines:
        raise SpecError("\n".join(dict.fromkeys(lines)))


def _warnings(cluster: Cluster | None, settings: StackSettings, source: SourceMap) -> Iterator[str]:
    backup, platform = settings.backup, settings.platform
    for keys, words in backup.cautions() if backup else ():
        yield source.line(("backup", *keys), words)
    if cluster is not None:
        for path, words in risks(cluster, expansion.never_leading(platform)):
            if not (settings.staging and path[-1] == "members"):  # one of each is intended there
                yield source.line((*_AT, *path), words)
    elif layout.is_given(expansion.hosts_of(platform)):
        words = "runs and never_leads are for `cluster`; modules have host and patroni.never_leads"
        yield source.line(_HOSTS, words)
