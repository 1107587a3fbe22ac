"""Compares the parameters that PostgreSQL reports with those of the stack file. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from pgstead.clients.postgres import Configuration, Parameter
from pgstead.spec.parameters import values as guc_values

OF_SESSIONS = frozenset({"client", "session", "user", "database", "database user", "global"})
"""Sources in pg_settings that are about the client that asks, not about the server."""

BY_THE_SERVER = ("0", "-1")
"""Numbers that let the server choose a value, which it then shows: `wal_buffers: -1`."""

PATRONI_DECIDES = frozenset({"hot_standby_feedback"})
"""What Patroni turns on, whatever the settings say, where there are permanent logical slots."""

BEFORE_A_STANDBY = ("synchronous_standby_names", "ANY None (*)")
"""Patroni writes this invalid line in a new cluster, and replaces it once a standby follows
(`post_bootstrap` in its ha.py). That may take minutes; a missing standby is reported by itself."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A parameter whose value on a server is not the wanted one, and why, if the server says so."""

    name: str
    wanted: str
    has: str
    why: str = ""

    def __str__(self) -> str:
        """In words, after the server's name."""
        why = f" ({self.why})" if self.why else ""
        return f"{self.name} is {self.has}, not {self.wanted}{why}"


def differences(
    wanted: Mapping[str, object], seen: Configuration, *, waiting: bool = True
) -> Iterator[Difference]:
    """The parameters whose value on a server is not the `wanted` one.

    What ALTER SYSTEM set is left out, since it is reported by itself. Without `waiting`,
    parameters that only wait for a restart are left out too.
    """
    for name, value in wanted.items():
        there, line = seen.parameters.get(name), seen.lines.get(name)
        waits = there is not None and there.pending_restart
        if name in seen.overrides or (waits and not waiting) or _in_effect(name, str(value), seen):
            continue
        refused = line is not None and line.error is not None and not waits
        why = "PostgreSQL refuses it" if refused else "it waits for a restart" if waits else ""
        has = there.shown if there else "unknown"
        if there and there.source in OF_SESSIONS:
            has = (line.value or "") if line and not refused else "unknown"
        yield Difference(name, str(value), has or "empty", why)


def refused(seen: Configuration, known: Collection[str]) -> Iterator[str]:
    """What PostgreSQL refuses in its files, except for the `known` parameters, judged elsewhere.

    It keeps its present value, and may not start again.
    """
    yield from seen.errors
    for name, line in seen.lines.items():
        if (name, line.value) == BEFORE_A_STANDBY:
            continue
        there = seen.parameters.get(name)
        # A value that is given on the command line is not replaced by one in a file.
        passing = there and (there.pending_restart or there.source == "command line")
        if line.error and name not in known and not passing:
            yield f"{name} = {line.value}: {line.error}"
    for said in seen.access:
        yield f"pg_hba.conf, {said}"


def _in_effect(name: str, wanted: str, seen: Configuration) -> bool:
    there, line = seen.parameters.get(name), seen.lines.get(name)
    if there is not None and there.source not in OF_SESSIONS:
        if alike(wanted, there.value, there) or (name in PATRONI_DECIDES and there.value == "on"):
            return True
        if there.vartype != "string" and wanted.strip() not in BY_THE_SERVER:
            return False
    # The server may spell a text differently, and does not know settings of an extension that
    # is not loaded: what counts is that it accepts the line in its file.
    waits = there is not None and there.pending_restart
    return line is not None and not (line.error or waits) and alike(wanted, line.value, there)


def alike(one: object, other: object, there: Parameter | None) -> bool:
    """Whether two texts are the same value of a parameter; a server may know its type."""
    if one is None or other is None or there is None:
        return str(one) == str(other)
    return guc_values.same(there.vartype, there.unit, str(one), str(other))
