"""Which machines keep a stack's state on each platform, and how they are reached without it."""

from __future__ import annotations

import json
import secrets
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from pgstead import agent, deadline, redaction
from pgstead.engine.plan import MACHINE
from pgstead.engine.resource import Recorded
from pgstead.engine.secrets.materials import passwords_in
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state.copies import Label, Version
from pgstead.engine.state.sharing import LOOK_SHARE, needs_passphrase
from pgstead.errors import NoAnswer, PgsteadError, PlatformError, StateError
from pgstead.machine import File
from pgstead.operations.common import platforms
from pgstead.parallel import for_each
from pgstead.platforms.base import Found, HasLabels
from pgstead.platforms.guests.keys import MATERIAL
from pgstead.reach.guest import from_file

if TYPE_CHECKING:
    from pgstead import spec
    from pgstead.engine.state.keepers import Send
    from pgstead.engine.state.store import State
    from pgstead.platforms.base import Platform
    from pgstead.platforms.hosts.deployment import Deployment
    from pgstead.reach.base import Finished
    from pgstead.reach.host import HostLogin

FOLDER = "/var/lib/pgstead-state"
"""On the machines. It is not below `platform.folder`, whose disk may be missing or full."""

SECONDS = 30.0

_ADDRESSES = ("address", "dns_name")


def _command(stack: str, words: Sequence[str]) -> list[str]:
    return agent.command("state/keeper.sh", f"{FOLDER}/{stack}", *words)


def _output(name: str, done: Finished) -> str:
    hint = "check that its disk has room, and can be written"
    return done.check(f"{name} cannot keep the state in {FOLDER}", lines=2, hint=hint).stdout


@dataclass
class HostKeepers:
    """Implements `sharing.Keepers`: every host of the stack file."""

    stack: spec.Stack
    file: Path
    come_and_go: bool = False
    has_read_labels: bool = False

    @cached_property
    def _deployment(self) -> Deployment:
        from pgstead.platforms.hosts import HostsPlatform  # noqa: PLC0415 - start-up time

        platform = platforms.make(self.stack, "", self.file)
        assert isinstance(platform, HostsPlatform)  # noqa: S101 - the stack's kind
        return platform.deployment

    def _send(self, login: HostLogin, words: Sequence[str], text: str) -> str:
        connection, command = self._deployment.connection(login), _command(self.stack.name, words)
        done = connection.execute(command, timeout=SECONDS, stdin=text)
        return _output(f"host {login.name}", done)

    def find(self, state: State, passphrases: tuple[str, ...]) -> Mapping[str, Send]:
        """The user's own ssh opens them."""
        del passphrases
        return self.of(state)

    def label(self) -> None:
        """Hosts have none."""

    def of(self, state: State) -> Mapping[str, Send]:
        """The same throughout a command."""
        del state
        deployment = self._deployment
        return {
            one: partial(self._send, deployment.login(one)) for one in deployment.settings.hosts
        }

    def leaving(self, state: State) -> Mapping[str, Send]:
        """The hosts that the stack file no longer has, also not under another name."""
        deployment = self._deployment
        wanted = {one.address for one in deployment.settings.hosts.values()}
        places = [one.place for one in state.recorded().values() if "host" in one.place]
        return {
            str(one["address"]): partial(self._send, deployment.login_of(one))
            for one in places
            if not deployment.is_wanted(one) and wanted.isdisjoint(map(one.get, _ADDRESSES))
        }

    def announce(self, state: State, version: Version, passphrase: str) -> Collection[str]:
        """Hosts have no labels."""
        del state, version, passphrase
        return ()


@dataclass
class GuestKeepers:
    """Implements `sharing.Keepers`: every virtual machine of the stack that is set up.

    pgstead's SSH keys are in the state, so each machine's label holds their secret. `wake` switches
    the machines on if there is no working copy.
    """

    stack: spec.Stack
    file: Path
    wake: bool = False
    ignores_labels: bool = False
    come_and_go: bool = True
    has_read_labels: bool = False
    _found: tuple[Found, ...] = ()
    _state: State | None = None
    _unsealed: str | None = field(default=None, repr=False)
    _platforms: dict[str, Platform] = field(default_factory=dict)

    def find(self, state: State, passphrases: tuple[str, ...]) -> Mapping[str, Send]:
        """The machines with a label, as the hypervisors or the cloud list them."""
        self._state = state
        try:
            self._found = (
                () if self.ignores_labels else self._chosen(self._labelled_in_time(state), state)
            )
            self.has_read_labels = True
        except PlatformError:
            if not state.recorded():
                raise
        label = self.label()
        if label is None:
            return self.of(state)
        if not self._is_ours(state) or _stored_secret(state) is None:
            self._unsealed = label.secret(passphrases)
            if self._unsealed is None:
                raise needs_passphrase(self.stack.name, tried=bool(passphrases))
        elif label.version != Version.parse(state.shared() or ""):  # it may have newer keys
            self._unsealed = label.secret(passphrases)
        redaction.remember((self._unsealed or "").split("\n"))
        names = [one.machine for one in self._found]
        if self.wake and not state.recorded():
            for_each(self._platform().start, names)
        return {name: partial(self._send, name) for name in names}

    def _labelled_in_time(self, state: State) -> tuple[Found, ...]:
        if not deadline.is_set():
            return self._labelled()
        share = LOOK_SHARE / 2 if state.recorded() else 1.0
        found = deadline.Question(self._labelled, share=share).answer_or(None)
        if found is None:
            raise NoAnswer(f"{self.stack.platform.kind} did not list the machines in time")
        return found

    def _labelled(self) -> tuple[Found, ...]:
        platform = self._platform()
        assert isinstance(platform, HasLabels)  # noqa: S101 - libvirt or OpenStack
        return tuple(one for one in platform.found_reachable() if Label.parse(one.label))

    def _chosen(self, found: tuple[Found, ...], state: State) -> tuple[Found, ...]:
        ids = sorted({one.stack_id for one in found})
        wanted = state.stack_id if state.stack_id in ids else None
        if wanted is None and len(ids) > 1:
            raise StateError(
                f"there are {len(ids)} stacks called {self.stack.name}: {', '.join(ids)}",
                hint="choose one with `pgstead adopt --id ID`",
            )
        return tuple(one for one in found if wanted in (None, one.stack_id))

    def _is_ours(self, state: State) -> bool:
        """Whether the machines that were found belong to the working copy."""
        label, ours = self.label(), Version.parse(state.shared() or "")
        return label is not None and ours is not None and label.version.lineage == ours.lineage

    def label(self) -> Label | None:
        """That with the latest version."""
        labels = filter(None, (Label.parse(one.label) for one in self._found))
        return max(labels, key=lambda one: (one.version.lineage, one.version.serial), default=None)

    def of(self, state: State) -> Mapping[str, Send]:
        """Those that are recorded, and are neither being created nor removed."""
        return {
            name: partial(self._send, name)
            for address, one in state.recorded().items()
            if one.kind == MACHINE and one.status in ("ready", "updating")
            for name in [address.removeprefix(f"{MACHINE}.")]
        }

    def leaving(self, state: State) -> Mapping[str, Send]:
        """None: a copy goes with its machine."""
        del state
        return {}

    def announce(self, state: State, version: Version, passphrase: str) -> Collection[str]:
        """Label each machine; one whose host is down is labelled by a later command."""
        platform = self._platform()
        assert isinstance(platform, HasLabels)  # noqa: S101 - libvirt or OpenStack
        stored, given = (_stored_secret(state) or "").split("\n"), self.stack.password(MATERIAL)
        text = str(Label.of(version, "\n".join(one for one in stored if one != given), passphrase))

        def label(machine: str) -> bool:
            with suppress(PgsteadError):
                platform.set_label(machine, text)
                return True
            return False

        return [machine for machine, is_done in for_each(label, self.of(state)).items() if is_done]

    def _send(self, machine: str, words: Sequence[str], text: str) -> str:
        way, command = self._platform().reach(machine), _command(self.stack.name, words)
        if text:
            path = f"/run/pgstead-state.{secrets.token_hex(4)}"
            way.push(File(path, text, mode=0o600, secret=True))
            command = from_file(path, command)  # a guest agent has no standard input to offer
        return _output(machine, way.run(command, timeout=SECONDS))

    def _platform(self) -> Platform:
        assert self._state is not None  # noqa: S101 - `find` comes first
        stack_id = self._found[0].stack_id if self._found else self._state.stack_id
        if stack_id not in self._platforms:
            self._platforms[stack_id] = platforms.make(
                self.stack, stack_id, self.file, recorded=self._recorded, secret=self._secret
            )
        return self._platforms[stack_id]

    def _recorded(self) -> Mapping[str, Recorded]:
        """Where the machines were found, unless their own state knows better."""
        found = {
            address: Recorded(address, MACHINE, {}, place=one.place)
            for one in self._found
            for address in [f"{MACHINE}.{one.machine}"]
        }
        state = self._state
        return found | (state.recorded() if state and (self._is_ours(state) or not found) else {})

    def _secret(self, name: str) -> str:
        """All that may open a machine: this command or another may be renewing the keys."""
        stored = _stored_secret(self._state) if self._state else None
        known = "\n".join(filter(None, (stored, self._unsealed, self.stack.password(name))))
        return "\n".join(dict.fromkeys(known.split("\n")))


def _stored_secret(state: State) -> str | None:
    """The secrets of pgstead's SSH keys, one in a line; None if the working copy's key is lost."""
    with suppress(StateError):
        rows = Vault(state).load()
        row = rows.get(f"in-use/{MATERIAL}") or rows.get(f"password/{MATERIAL}")
        return "\n".join(passwords_in(json.loads(row))) if row else ""
    return None
