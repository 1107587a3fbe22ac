"""The command lines of psql, patronictl, etcdctl, pgbackrest and journalctl for this host."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, field, fields

from pgstead.agent.backups.repository_names import FIRST, REPOSITORY_VARIABLE
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.process import become_user
from pgstead.agent.common.wait import ask_all
from pgstead.agent.daemon.member import Tls
from pgstead.agent.on_call.cards import ETCD, POSTGRES, Card, elsewhere, text_of
from pgstead.agent.on_call.probes import ASK_SECONDS, EtcdState, etcd_state


@dataclass(frozen=True)
class Call:
    """A program to run. Secrets are in its `environment`, which only its `user` can read."""

    user: str
    words: list[str]
    environment: dict[str, str] = field(default_factory=dict)


def _machine_with(cards: list[Card], kind: str, tool: str) -> Card:
    for card in cards:
        if card.own.kind == kind:
            return card
    stack, others = cards[0].stack, elsewhere(cards, kind)
    if not others:
        raise Failure(f"the stack {stack} has no {kind}")
    raise Failure(f"this host has no {kind} of {stack}", hint=f"run {tool} on {others}")


def psql(cards: list[Card], words: list[str]) -> Call:
    """To this host's own server, by its socket, as the superuser."""
    card = _machine_with(cards, POSTGRES, "psql")
    if sys.stdin.isatty() and os.path.exists(f"{card.folders[0]}/standby.signal"):
        note = f"{card.own.name} is a standby, and read-only; `pgstead-host` shows the leader"
        print(note, file=sys.stderr)
    return psql_call(card, words, terminal=sys.stdin.isatty() and sys.stdout.isatty())


def psql_call(card: Card, words: list[str], *, terminal: bool = False) -> Call:
    program = card.programs["psql"]
    if "container" not in card.programs:
        return Call("postgres", [*program, *words])
    runtime, name = card.programs["container"]
    _, *settings, client = program  # an image need not have `env`
    options = ["-it" if terminal else "-i", *(f"--env={one}" for one in settings)]
    return Call("root", [runtime, "exec", *options, name, client, *words])


def patronictl(cards: list[Card], words: list[str]) -> Call:
    card = _machine_with(cards, POSTGRES, "patronictl")
    if "patronictl" not in card.programs:
        raise Failure(f"{card.own.name} is a standalone server, without Patroni")
    settings = {"PATRONICTL_CONFIG_FILE": card.files["patroni"]}
    return Call("postgres", [*card.programs["patronictl"], *words], settings)


def etcd_tls(card: Card) -> Tls:
    return Tls(card.files["cacert"], card.files["cert"], card.files["key"])


def etcdctl(cards: list[Card], words: list[str]) -> Call:
    """To all members, as etcd's administrator.

    A login needs a quorum. Without one it is left out, so that `endpoint status` still answers.
    """
    card = _machine_with(cards, ETCD, "etcdctl")
    become("etcd")  # that user can change the files which are read here
    members = sorted(card.members, key=lambda one: one != card.own)
    asked = members[:1] if "snapshot" in words else members  # it takes only one
    settings = {name: card.files[name] for name in ("cacert", "cert", "key")}
    settings["endpoints"] = ",".join(f"https://{one.place}" for one in asked)
    if "login" in card.files:

        def serves(state: object) -> bool:
            return isinstance(state, EtcdState) and state.has_leader

        def ask(places: list[str]) -> list[EtcdState | Exception]:
            return ask_all(lambda place: etcd_state(place, etcd_tls(card)), places, 2 * ASK_SECONDS)

        places = [one.place for one in members]
        if any(map(serves, ask(places[:1]))) or any(map(serves, ask(places[1:]))):
            settings["user"] = text_of(card.files["login"]).removesuffix("\n")
        else:
            print("etcd has no quorum, so etcdctl runs without a login", file=sys.stderr)
    # etcdctl refuses a variable beside its flag.
    given = {word.partition("=")[0] for word in words}
    variables = {
        f"ETCDCTL_{name.upper()}": one for name, one in settings.items() if f"--{name}" not in given
    }
    return Call("etcd", [*card.programs["etcdctl"], *words], variables)


def pgbackrest(cards: list[Card], words: list[str]) -> Call:
    """With the backup program's own settings. Options on the command line come before them."""
    card = _machine_with(cards, POSTGRES, "pgbackrest")
    if "backups" not in card.files:
        raise Failure(f"{card.own.name} has no backups", hint="add `backup` to the stack file")
    become("postgres")  # that user can change the files which are read here
    said = json.loads(text_of(card.files["backups"]))
    server = Server(**{one.name: said[one.name] for one in fields(Server) if one.name in said})
    server = server.with_repository(os.environ.get(REPOSITORY_VARIABLE) or FIRST)
    settings = {
        "PGBACKREST_CONFIG": server.conf,
        "PGBACKREST_LOG_LEVEL_CONSOLE": "info",
        **({"PGBACKREST_STANZA": stanza} if (stanza := server.stanza()) else {}),
    }
    return Call("postgres", [server.pgbackrest, *words], {**server.environment(), **settings})


_RANGES = ("-n", "--lines", "-S", "--since", "-U", "--until", "-b", "--boot", "-f", "--follow")
_SEARCHES = ("-g", "--grep")
"""With a number of lines, journalctl would print what it finds backwards."""


def logs(cards: list[Card], words: list[str]) -> Call:
    """The first words name services, by default all. The rest is for journalctl."""
    units = [pair for card in cards for pair in card.units.items()]
    units += [("postgres", unit) for name, unit in units if name == "patroni"]  # one log for both
    count = next((n for n, word in enumerate(words) if word.startswith("-")), len(words))
    names, options = words[:count], words[count:]
    known = sorted({name for name, _ in units})
    for name in names:
        if name not in known:
            raise Failure(f"this host has no service {name}", hint=f"it has {', '.join(known)}")
    chosen = dict.fromkeys(unit for name, unit in units if name in names or not names)
    limit = [] if any(one.startswith(_RANGES + _SEARCHES) for one in options) else ["--lines=100"]
    start = ["journalctl", "--no-pager", "--no-hostname", "--output=short-iso"]
    return Call("root", [*start, *(f"--unit={one}" for one in chosen), *limit, *options])


TOOLS: dict[str, Callable[[list[Card], list[str]], Call]] = {
    one.__name__: one for one in (psql, patronictl, etcdctl, pgbackrest, logs)
}


def become(name: str) -> None:
    """Be that user from now on, in the same folder if it may enter that."""
    try:
        become_user(name)
    except KeyError:
        raise Failure(f"this host has no user {name}", hint="run `pgstead up`") from None
    try:
        os.chdir(os.getcwd())
    except OSError:
        os.chdir("/")
