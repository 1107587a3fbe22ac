"""The settings that a stack file gives each PostgreSQL server, and where they stand in it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from pgstead.modules.checks import Built
from pgstead.modules.parts.extensions import wanted_extensions
from pgstead.modules.patroni_server.settings import dynamic
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.spec import Stack
from pgstead.spec.parameters.checks import conflicts, problem
from pgstead.spec.parameters.values import Spelling, text
from pgstead.spec.source import TreePath


@dataclass(frozen=True, slots=True)
class Written:
    """A parameter, or a line of pg_hba.conf (`name` is empty then), and where it was written."""

    path: TreePath
    name: str
    value: Spelling

    def about(self, words: str) -> str:
        """`words`, preceded by the parameter's name unless the place contains it."""
        return words if not self.name or self.path[-1] == self.name else f"{self.name}: {words}"


@dataclass(frozen=True, slots=True)
class ServerSettings:
    """The settings of one PostgreSQL server.

    `written` is what the stack file says, `parameters` are all of them, as texts. `owner` is the
    resource whose members share them (`patroni.main`), or that of the machine. `major` is None if
    the version is not known; `image` says whether the server runs from an image.
    """

    machine: str
    owner: str
    major: int | None
    patroni: bool
    written: tuple[Written, ...]
    parameters: Mapping[str, str] = field(repr=False)
    place: TreePath
    image: bool = False
    extensions: Mapping[str, TreePath] = field(default_factory=dict)


def server_settings(stack: Stack, built: Iterable[Built]) -> Iterator[ServerSettings]:
    """Those of each PostgreSQL server of a stack."""
    for one in built:
        major = int(one.machine.postgresql) if one.machine.postgresql else None
        if isinstance(one.variables, PatroniServer):
            yield _of_patroni(stack, one, one.variables, major)
        elif isinstance(one.variables, PostgresServer):
            yield _alone(one, one.variables, major)


def problems(servers: Iterable[ServerSettings]) -> Iterator[tuple[TreePath, str]]:
    """Settings that PostgreSQL or Patroni would refuse, and where they are; no server is asked."""
    for server in servers:
        for one in server.written:
            words = one.name and problem(one.name, one.value, server.major, patroni=server.patroni)
            if words:
                yield one.path, one.about(words)
        places = {one.name.lower(): one for one in server.written}
        for name, words in conflicts(server.parameters, server.major):
            if name in places:
                yield places[name].path, places[name].about(words)


def _of_patroni(
    stack: Stack, one: Built, variables: PatroniServer, major: int | None
) -> ServerSettings:
    postgres = variables.postgres
    if stack.cluster is None:
        place: TreePath = (*one.module.path, "postgres")
        given = [
            Written((*place, "params", at, "value"), parameter.key, parameter.value)
            for at, parameter in enumerate(postgres.params)
        ]
    else:  # others among the parameters are what the cluster's timings stand for
        place = ("cluster", "postgres")
        own = stack.cluster.postgres.parameters
        given = [
            Written((*place, "parameters", parameter.key), parameter.key, parameter.value)
            for parameter in postgres.params
            if parameter.key in own
        ]
    lines = [Written((*place, "pg_hba", at), "", line) for at, line in enumerate(postgres.pg_hba)]
    parameters = dynamic(variables)["postgresql"]["parameters"]
    return ServerSettings(
        one.machine.name,
        f"patroni.{variables.patroni.scope}",
        major,
        patroni=True,
        written=(*given, *lines),
        parameters={name: text(value) for name, value in parameters.items()},
        place=(*place, "params" if stack.cluster is None else "parameters"),
        extensions=wanted_extensions(postgres.extensions, postgres.databases, place),
    )


def _alone(one: Built, variables: PostgresServer, major: int | None) -> ServerSettings:
    parameters = variables.parameters
    place = (*one.module.path, "postgres_params")
    hba = enumerate(variables.pg_hba)
    lines = [Written((*one.module.path, "pg_hba", at), "", line) for at, line in hba]
    return ServerSettings(
        one.machine.name,
        f"machine.{one.machine.name}",
        major,
        patroni=False,
        written=(*(Written(place, name, value) for name, value in parameters.items()), *lines),
        parameters=parameters,
        place=place,
        image=variables.postgres_image is not None,
        extensions=wanted_extensions(variables.extensions, variables.databases, one.module.path),
    )
