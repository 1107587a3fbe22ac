"""The keys under `platform` for existing hosts, reached by SSH."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from pgstead.spec.layout import Runs
from pgstead.spec.models import Label, Line, Location, Model, Problems, Text
from pgstead.spec.virtual import Address

FOLDER = "/var/lib/pgstead"

_USER = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}")
_FOLDER = re.compile(r"(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+")
_PROXY = re.compile(r"https?://[^\s/]+/?")


def _user(value: str) -> str:
    if not _USER.fullmatch(value):
        raise ValueError("must be the name of a user")
    return value


def _folder(value: str) -> str:
    if not _FOLDER.fullmatch(value):
        raise ValueError("must be an absolute path of letters, digits, dots, hyphens and _")
    return value


def _proxy(value: str) -> str:
    if not _PROXY.fullmatch(value):
        raise ValueError("must be a URL such as http://proxy.example.org:3128")
    return value.rstrip("/")


def _address_alone(value: Any) -> Any:
    return {"address": value} if isinstance(value, str) else value


def _command(value: str) -> str:
    """A command; `Problems` do not show it, since it may hold a password."""
    try:
        words = shlex.split(value)
    except ValueError as error:
        raise Problems([((), f"is not a command: {str(error).lower()}")]) from None
    if not words:
        raise Problems([((), "must not be empty")])
    return value


Command = Annotated[Line, AfterValidator(_command)]


class PowerCommands(Model):
    """Commands that see and switch a host's power, for a host that does not answer by ssh.

    They run on the computer that runs `pgstead sentinel`. Words are separated as in a shell, but no
    shell runs: use `sh -c '...'` for one. {host} and {address} stand for the host's name and
    address, and so do the variables PGSTEAD_HOST and PGSTEAD_ADDRESS.
    """

    state: Command = Field(
        description=(
            "Says within 5 s whether a host has power: by a line that ends in on or off, and exit"
            " code 0 or 2, as ipmitool and fence agents do; running and stopped will do as well."
            " E.g. ipmitool -I lanplus -H {host}-bmc -U pgstead -E chassis power status."
        ),
    )
    off: Command | None = Field(
        None,
        description=(
            "Powers a host off at once, without shutting it down. `state` must say off within 60 s."
        ),
    )
    on: Command | None = Field(
        None,
        description=(
            "Switches a host on again after it was fenced. Without it, somebody has to do that."
        ),
    )
    may_stop_everything: bool | None = Field(
        None,
        description=(
            "Your agreement that everything on a host stops when `off` is used, not only its"
            " PostgreSQL. Needed with `off`; false means that `off` is never used."
        ),
    )

    @model_validator(mode="after")
    def _agreed(self) -> PowerCommands:
        if self.off is not None and self.may_stop_everything is None:
            words = (
                "is missing: `off` stops everything on a host, not only its PostgreSQL; agree with"
                " `may_stop_everything: true`"
            )
            raise Problems([(("may_stop_everything",), words)])
        return self


class HostSettings(Model):
    """One host; its address alone is enough."""

    address: Address = Field(
        description="Its IPv4 address, by which the servers reach each other and clients them."
    )
    ssh: Line | None = Field(
        None,
        description=(
            "What ssh connects to. By default the host's name, if ~/.ssh/config has settings for"
            " it, or else its address."
        ),
    )
    runs: Runs | None = Field(
        None,
        description=(
            "What it runs, e.g. [etcd]. Once a host has `runs` or `never_leads`, the numbers of"
            " members follow from the hosts, and a host without `runs` runs all three."
        ),
    )
    never_leads: bool = Field(
        False,
        description=(
            "Whether its PostgreSQL stays a standby that never leads and never confirms writes:"
            " for reports, or in a far room."
        ),
    )


class HostsPlatform(Model):
    """Hosts that exist already, reached by SSH: Debian, or Ubuntu (not tested)."""

    kind: Literal["hosts"] = Field("hosts", description="Hosts that exist already.")
    hosts: dict[
        Label,
        Annotated[
            HostSettings,
            BeforeValidator(_address_alone, json_schema_input_type=HostSettings | str),
        ],
    ] = Field(
        min_length=1,
        description=(
            "The hosts by name, each with its address, e.g. {db1: 10.0.0.11, db2: 10.0.0.12}."
            " Members of one kind are always on different hosts."
        ),
    )
    user: Annotated[Text, AfterValidator(_user)] | None = Field(
        None,
        description=(
            "User to log in as: root, or one who may use sudo. By default the one that"
            " ~/.ssh/config names, or who runs pgstead."
        ),
    )
    ssh_key: Location | None = Field(
        None,
        description=(
            "Private SSH key to log in with; by default those of ~/.ssh/config and of the agent."
        ),
    )
    ssh_config: Location | None = Field(
        None, description="Configuration of ssh to use instead of ~/.ssh/config."
    )
    folder: Annotated[Text, AfterValidator(_folder)] = Field(
        FOLDER,
        description=(
            "Folder on the hosts for everything that pgstead puts there, data too; its disk should"
            " be the fast one."
        ),
    )
    packages: Literal["install", "push"] = Field(
        "install",
        description=(
            "How the hosts get packages: they install them from their own apt sources and PyPI, or"
            " this computer downloads them and pushes them by ssh, for hosts without internet"
            " access."
        ),
    )
    http_proxy: Annotated[Text, AfterValidator(_proxy)] | None = Field(
        None,
        description=(
            "HTTP proxy by which the hosts download packages, e.g. http://proxy.example.org:3128."
        ),
    )

    power: PowerCommands | None = Field(
        None,
        description=(
            "Commands by which `pgstead sentinel` sees and switches the power of a host that does"
            " not answer by ssh. They run beside the sentinel, without a shell; {host} and"
            " {address} in them stand for the host's. Without them, a leader on such a host keeps"
            " its role until its lease expires."
        ),
    )

    @model_validator(mode="after")
    def _different(self) -> HostsPlatform:
        count = Counter(host.address for host in self.hosts.values())
        found = [
            (("hosts", name), f"another host has the address {host.address} as well")
            for name, host in self.hosts.items()
            if count[host.address] > 1
        ]
        if found:
            raise Problems(found[1:])
        return self
