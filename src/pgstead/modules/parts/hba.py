"""Lines of pg_hba.conf: only TLS and scram-sha-256."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_network

from pgstead.agent.common.sql import quote_ident
from pgstead.connection import as_network
from pgstead.membership import POOLER
from pgstead.modules.base import Facts
from pgstead.spec.access import Rule

ANYWHERE = ("0.0.0.0/0", "::/0")
LOOPBACK = ("127.0.0.0/8",)


def hba_lines(
    facts: Facts,
    networks: Sequence[str] | None,
    *,
    superuser: str = "postgres",
    replication: str | None = None,
    rewind: str | None = None,
    members: Collection[str] = (),
    own: Sequence[str] = (),
    rules: Sequence[Rule] = (),
    balancers: Sequence[str] = (),
    pooled: bool = False,
    logical: bool = False,
    creators: Sequence[str] = (),
    closed: bool = False,
    second_logins: Mapping[str, str] | None = None,
) -> list[str]:
    """Lines that allow logins from those networks, with TLS and a password, and no others.

    If `networks` is None, any address may log in, or the loopback network where machines share one.
    A user's `rules` and `own` lines replace these, except those for the superuser, `replication`,
    `rewind` and where it is `pooled` the connection pooler: Patroni, the standbys and pgstead need
    them, so they come first. `members` are the addresses of the cluster's members, which may always
    log in. Clients of `balancers` have their addresses: the rules hold for them, from wherever they
    come. With `logical` slots, standbys also log in to the database postgres, to copy them.
    Rules also lead `creators` of databases to where test runners connect. A `closed` server has
    only the lines that Patroni, the standbys and pgstead need. A rule for a role also holds for its
    `second_logins`.
    """
    if closed:
        own, rules = (), ()
    if networks is None:
        networks = LOOPBACK if facts.shares_kernel else ANYWHERE
    lacking = list(lacking_networks(facts, networks, members))
    chosen = bool(own or rules or closed)
    vital = [*networks, *lacking] if chosen else lacking
    needed = [superuser, *filter(None, [rewind]), *([POOLER] if pooled else [])]
    first = [line for net in vital for line in _vital(net, replication, needed)]
    if logical and replication is not None:
        first += [f"hostssl postgres {_word(replication)} {net} scram-sha-256" for net in vital]
    # The system user postgres may log in as the role postgres without a password.
    peer = superuser == "postgres" and not facts.shares_kernel
    local = f"local all {_word(superuser)} {'peer' if peer else 'scram-sha-256'}"
    if chosen:
        through = LOOPBACK if facts.shares_kernel else [as_network(one) for one in balancers]
        ruled = [
            line
            for rule in (*rules, *_for_tests(rules, creators))
            for line in _ruled(rule, through, second_logins or {})
        ]
        last = [] if own else ["host all all all reject"]
        return [local, *first, *ruled, *own, *last]
    lines = [*first, *([local] if peer else []), "local all all scram-sha-256"]
    if replication is not None:
        lines += [
            f"hostssl replication {_word(replication)} {net} scram-sha-256" for net in networks
        ]
    lines += [f"hostssl all all {net} scram-sha-256" for net in networks]
    return [*lines, "host replication all all reject", "host all all all reject"]


def _for_tests(rules: Sequence[Rule], creators: Sequence[str]) -> Iterator[Rule]:
    """Django and Rails connect to postgres, and create test_NAME and NAME_test."""
    order = {role: number for number, role in enumerate(creators)}
    for rule in rules:
        roles = tuple(sorted(order.keys() & (rule.roles or creators), key=order.__getitem__))
        if roles and rule.databases:
            tests = (test for name in rule.databases for test in (f"test_{name}", f"{name}_test"))
            yield rule.model_copy(update={"roles": roles, "databases": ("postgres", *tests)})


def _ruled(rule: Rule, through: Iterable[str], second_logins: Mapping[str, str]) -> Iterator[str]:
    """The lines of one rule; a list in them has no blanks."""
    databases = ",".join(map(_word, rule.databases)) or "all"
    seconds = (name for name, role in second_logins.items() if role in rule.roles)
    roles = ",".join(map(_word, (*rule.roles, *seconds))) or "all"
    method = "cert" if rule.by == "certificate" else "scram-sha-256"
    for net in dict.fromkeys((*(rule.networks or ANYWHERE), *through)):
        yield f"hostssl {databases} {roles} {net} {method}"


def _vital(network: str, replication: str | None, roles: Sequence[str]) -> Iterator[str]:
    if replication is not None:
        yield f"hostssl replication {_word(replication)} {network} scram-sha-256"
    for role in roles:
        yield f"hostssl all {_word(role)} {network} scram-sha-256"


def lacking_networks(
    facts: Facts, networks: Sequence[str], members: Collection[str]
) -> Iterator[str]:
    """The members' addresses that `networks` do not include.

    Where machines share a kernel, all connections come from 127.0.0.1, pgstead's own too.
    """
    given = [ip_network(net) for net in networks]
    for place in LOOPBACK if facts.shares_kernel else members:
        address = ip_address(place.partition("/")[0])
        if not any(address in net for net in given):
            yield as_network(place)


def with_private(facts: Facts, networks: Sequence[str], addresses: Iterable[str]) -> list[str]:
    """The networks, and the private address of each of those machines that they include."""
    given = [ip_network(net) for net in networks]
    included = (one for one in addresses if any(ip_address(one) in net for net in given))
    private = dict.fromkeys(filter(None, map(facts.private_address, included)))
    return [*networks, *lacking_networks(facts, networks, private)] if private else [*networks]


_KEYWORDS = ("all", "replication", "samegroup", "samerole", "sameuser")


def _word(name: str) -> str:
    plain = name.isalnum() and name.islower() and name not in _KEYWORDS
    return name if plain else quote_ident(name)
