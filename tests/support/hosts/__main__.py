"""Hosts by hand, from the repository's folder.

    PYTHONPATH=tests .venv/bin/python -m support.hosts run [OPTION...] [COMMAND...]

`run` starts hosts, and a shell (or the command) beside them; they are gone when it ends. There,
`ssh db1` leads to a host, and `hosts reinstall db1` does to it what can happen to hosts.
"""

from __future__ import annotations

import argparse
import json
import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from pgstead.errors import PgsteadError
from support.hosts.lab import PROXY, THREE, Host, Lab, running, why_not
from support.hosts.systems import PASSWORD, Options

FOLDER = "HOSTS_FOLDER"
"""In the environment of that shell: where its lab is."""

TOLD = f"""\
{{hosts}}
The proxy for packages is {PROXY}; the password of admin is "{PASSWORD}".
`hosts --help` tells what can be done to them. They are gone when this shell ends.
"""


def show(host: Host) -> None:
    print(json.dumps(host.snapshot(), indent=2, sort_keys=True))  # noqa: T201


def reinstall(host: Host) -> None:
    host.reinstall(new_key=True)


ACTIONS: dict[str, tuple[Callable[[Host], None], str]] = {
    "off": (Host.power_off, "take its power away"),
    "on": (Host.power_on, "switch it on"),
    "unplug": (Host.unplug, "cut it off from the network"),
    "plug-in": (Host.plug_in, "connect it again"),
    "reinstall": (Host.reinstall, "install it from scratch, with the same SSH host key"),
    "replace": (reinstall, "install it from scratch, with another SSH host key"),
    "snapshot": (show, "list its files and units, but for those of Debian's packages"),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="hosts")
    commands = parser.add_subparsers(dest="action", required=True)
    run = commands.add_parser("run", help="start hosts, and a shell or a command beside them")
    run.add_argument("--names", default=",".join(THREE), help="default: %(default)s")
    run.add_argument("--suite", default="trixie", help="Debian's release; default: %(default)s")
    run.add_argument("--sudo-password", action="store_true", help="sudo asks for a password")
    run.add_argument("--root-login", action="store_true", help="root may log in as well")
    run.add_argument("--proxied", action="store_true", help="apt and pip there know the proxy")
    run.add_argument("--more-networks", action="store_true", help="IPv6, and a private network")
    run.add_argument("--on-disk", action="store_true", help="their files are not in memory")
    run.add_argument("command", nargs=argparse.REMAINDER, help="default: a shell")
    for name, (_, meaning) in ACTIONS.items():
        commands.add_parser(name, help=meaning).add_argument("host")
    given = parser.parse_args()
    try:
        if given.action == "run":
            return start(given)
        lab: Lab = pickle.loads((Path(os.environ[FOLDER]) / "lab").read_bytes())
        ACTIONS[given.action][0](lab.hosts[given.host])
    except KeyError as error:
        print(f"there is no {error}; start hosts with `run`", file=sys.stderr)  # noqa: T201
        return 2
    except PgsteadError as error:
        print(error.message, file=sys.stderr)  # noqa: T201
        return 1
    return 0


def start(given: argparse.Namespace) -> int:
    if reason := why_not():
        print(reason, file=sys.stderr)  # noqa: T201
        return 1
    options = Options(
        sudo_password=given.sudo_password,
        root_login=given.root_login,
        proxy=PROXY if given.proxied else None,
        more_networks=given.more_networks,
    )
    systems = dict.fromkeys(given.names.split(","), given.suite)
    with running(systems, options, on_disk=given.on_disk) as lab:
        environment = provide_command(lab)
        if not given.command:
            found = (f"{one.name} is {one.address}" for one in lab.hosts.values())
            print(TOLD.format(hosts=", ".join(found)), flush=True)  # noqa: T201
        command = given.command or [os.environ.get("SHELL", "/bin/sh")]
        with lab.inside():
            return subprocess.run(
                command, env={**os.environ, **environment}, check=False
            ).returncode


def provide_command(lab: Lab) -> dict[str, str]:
    """Make the command `hosts` for those who are inside the lab; gives the variable it needs."""
    (lab.folder / "lab").write_bytes(pickle.dumps(lab))
    hosts = lab.folder / "bin/hosts"
    tests = Path(__file__).parents[2]
    call = f'PYTHONPATH={tests} exec {sys.executable} -m support.hosts "$@"'
    hosts.write_text(f"#!/bin/sh\n{call}\n")
    hosts.chmod(0o755)
    return {FOLDER: str(lab.folder)}


if __name__ == "__main__":
    sys.exit(main())
