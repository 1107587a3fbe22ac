"""The resource `pooler.<name>`: what connection poolers need in a PostgreSQL, and nothing more.

It comes after the poolers' machines: one that was started by an earlier release of pgstead still
needs its function in every database.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial

from pgstead.clients import pgbouncer
from pgstead.clients.postgres import Login
from pgstead.clusters.groups import Groups, Previous
from pgstead.clusters.logins import console_logins
from pgstead.clusters.pooler import auth
from pgstead.clusters.postgres.content import HOME, NONE, listed
from pgstead.clusters.postgres.provider import (
    PrimaryProvider,
    Target,
    changing,
    connected,
    find_primary,
    is_following,
    targets,
)
from pgstead.engine.plan import POOLING
from pgstead.engine.resource import Attribute, Recorded, Resource, Step, Steps, Value
from pgstead.errors import ClientError, NotReady
from pgstead.machine import OnChange
from pgstead.modules.pooler.pgbouncer import DIGEST_OF_LOGINS, LOGINS_FILE
from pgstead.parallel import together
from pgstead.waiting import wait

FUNCTION, READY = "function", "ready"
COPIES = "copies"

CONSOLE_SECONDS = 3.0
"""For a pooler to learn its own new password."""

LOGINS_SECONDS = 60.0
"""For a new pooler's HAProxy to find the primary, and for the pooler to read the roles."""


def resource_of(target: Target, groups: Groups) -> Resource | None:
    """The resource of one target; None where it has no pooler."""
    if not target.access.pooled:
        return None
    function = "function by which the connection pooler checks passwords"
    copies = f"databases other than {HOME} that have the connection pooler's function"
    attributes = {
        FUNCTION: Attribute(READY, OnChange.RELOAD, function),
        COPIES: Attribute(NONE, OnChange.RELOAD, copies),
    }
    cluster = () if target.scope is None else (target.scope.address,)
    names = dict.fromkeys((*target.servers, *consoles_of(target, groups)))
    after = (target.address, *cluster, *(f"machine.{name}" for name in names))
    address = f"{POOLING}.{target.address.partition('.')[2]}"
    return Resource(address, POOLING, attributes, after, body=target)


def consoles_of(target: Target, groups: Groups) -> dict[str, Login]:
    """How to log in to the target's poolers, by machine."""
    if target.scope is not None:
        return console_logins(target.scope.poolers)
    return console_logins({name: groups.standalone[name] for name in target.servers})


class PoolerProvider(PrimaryProvider):
    """Implements `engine.resource.Provider` for `pooler` resources."""

    def __init__(
        self, groups: Groups, *, recorded: Mapping[str, Recorded], previous: Previous
    ) -> None:
        wanted = (resource_of(target, groups) for target in targets(groups).values())
        super().__init__(wanted, recorded, previous)

    def _seen(self, target: Target, primary: str) -> Iterator[tuple[str, Value]]:
        with connected(target, primary, self.previous) as server:
            yield FUNCTION, READY if auth.is_ready(server) else "missing or changed"
            others = auth.databases(server)

        def has_copy(name: str) -> bool:
            with connected(target, primary, self.previous, database=name) as server:
                return auth.has_copy(server)

        yield COPIES, listed(filter(has_copy, others))

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Create or repair the function, and remove its copies."""
        target: Target = self.wanted[resource.address].body
        if is_following(target):
            return
        if FUNCTION in changed:
            yield Step("the connection pooler's function", partial(self._make, target))
        if COPIES in changed:
            yield Step("remove that function from other databases", partial(self._clear, target))

    def _make(self, target: Target) -> None:
        with changing(target, self.previous, HOME) as server:
            auth.make_ready(server)

    def _clear(self, target: Target) -> None:
        with changing(target, self.previous, HOME) as server:
            others = auth.databases(server)
        for name in others:
            with changing(target, self.previous, name) as server:
                auth.remove_copy(server)


def await_logins(groups: Groups, previous: Previous) -> None:
    """Return once the poolers that keep a list of roles have the current one.

    Poolers and servers that do not answer are left to `status`. Raises `NotReady`.
    """
    for target in targets(groups).values():
        if consoles := consoles_of(target, groups):
            together(partial(_await_logins, target, previous), consoles)


def _await_logins(target: Target, previous: Previous, login: Login) -> None:
    def loaded() -> str | None:
        with suppress(ClientError), pgbouncer.console(login) as console:
            return console.settings()["auth_file"].rpartition("/")[2]
        return None

    def is_current() -> bool:
        name = loaded() or ""
        if name.startswith(LOGINS_FILE) and (primary := find_primary(target)):
            with suppress(ClientError), connected(target, primary, previous) as server:
                return name == f"{LOGINS_FILE}{server.rows(DIGEST_OF_LOGINS)[0][0]}"
        return True

    pooler = f"the connection pooler at {login.host}"
    try:
        wait(loaded, deadline=CONSOLE_SECONDS, what=pooler, may_be_empty=True)
    except NotReady:
        return
    what = f"{pooler} to read the roles from PostgreSQL"
    hint = "`pgstead logs` of its machine shows why"
    wait(is_current, deadline=LOGINS_SECONDS, what=what, interval=(0.1, 0.5), hint=hint)
