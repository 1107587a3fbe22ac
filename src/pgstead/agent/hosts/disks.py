"""disks look|guard MACHINES: the disks that hold machines' files and data on their host.

MACHINES is a JSON list; see `Machine`. `look` prints what it finds of each, as JSON. `guard` notes
their disks on the host's system disk, and gives each unit a drop-in, with which it starts only
while they are mounted. No running service is disturbed by that.
"""

from __future__ import annotations

import glob
import json
import os
import re
import stat
import sys
from contextlib import suppress
from dataclasses import dataclass

from pgstead.agent.common.files import remove_file, write_durably
from pgstead.agent.common.mounts import fstab_mounts, is_below, mount_points
from pgstead.agent.common.process import output_or_exit
from pgstead.agent.files.paths import pinned

UNITS = "/etc/systemd/system"
DROP_IN = "disks.conf"
LOST_AND_FOUND = "lost+found"

SYSTEM_MOUNTS = ("/", "/var")
"""No host boots without these."""

_MARK = "# disk: "

# A start that fails is repeated (Restart=always), so the wait can end and let the boot go on.
_WAIT = (
    'mounted() { findmnt -t noautofs -M "$0" >/dev/null; }; mounted && exit;'
    ' echo "waiting for the disk at $0 to be mounted";'
    " for _ in $(seq 30); do sleep 1; mounted && exit; done; exit 255"
)

# systemd forgets what a mount wants unless fstab has it. EXIT_CODE is set if the server had run.
_WAIT_AGAIN = (
    '[ -z "${EXIT_CODE:-}" ] || findmnt -t noautofs -M "$0" >/dev/null'
    ' || systemctl start --no-block "$1"'
)


@dataclass(frozen=True)
class Machine:
    """A machine's places. `note` lists its disks, and `done` exists once it is set up.

    `units` is what the names of its units begin with; `services` are those that it is to have.
    """

    base: str
    folder: str
    data: list[str]
    note: str
    done: str
    units: str
    services: list[str]


def lines_of(path: str) -> list[str]:
    with suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read().splitlines()
    return []


def mounted() -> set[str]:
    """All mount points. One of the automounter is there without its disk, too."""
    return mount_points(automounts=False)


def declared() -> set[str]:
    """The mount points of fstab(5) that are meant to be there after each boot."""
    return set(map(os.path.realpath, fstab_mounts()))


def disks_of(machine: Machine) -> list[str]:
    """The mount points on which its files and its data are, or are meant to be."""
    paths = [os.path.realpath(one) for one in (machine.folder, *machine.data)]
    # Names go into units, and with FUSE any user can mount something under a name of several lines.
    known = {"/", *filter(str.isprintable, mounted()), *declared()}
    nearest = {max((one for one in known if is_below(path, one)), key=len) for path in paths}
    return sorted({*nearest, *lines_of(machine.note)} - {*SYSTEM_MOUNTS, ""})


def drop_ins(machine: Machine) -> list[str]:
    return glob.glob(f"{UNITS}/{machine.units}*.service.d/{DROP_IN}")


def installed(machine: Machine) -> list[str]:
    return sorted(map(os.path.basename, glob.glob(f"{UNITS}/{machine.units}*.service")))


def is_blank(machine: Machine) -> bool:
    """Whether a disk of its data alone was replaced by an empty one, or given up."""
    lines = (line for path in drop_ins(machine) for line in lines_of(path))
    former = {line[len(_MARK) :] for line in lines if line.startswith(_MARK)}
    folder, there = os.path.realpath(machine.folder), mounted()
    for disk in former:
        if disk != folder and is_below(disk, folder):
            names = os.listdir(disk) if os.path.isdir(disk) else []
            # Patroni empties its data folder to copy it again: that one stays its user's.
            in_use = disk in there and not names and os.stat(disk).st_uid != 0
            if not in_use and set(names) <= {LOST_AND_FOUND}:
                return True
    return False


def mount_unit(disk: str) -> str:
    """As `systemd-escape --path --suffix=mount` names it (systemd.unit(5))."""
    escaped = re.sub(
        rb"[^\w:./]|^\.", lambda found: b"\\x%02x" % found[0][0], os.fsencode(disk.strip("/"))
    )
    return f"{escaped.decode().replace('/', '-')}.mount"


def quoted(text: str) -> str:
    """One word of a command line in a unit (systemd.service(5))."""
    plain = text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{plain}"'


def drop_in(disks: list[str]) -> list[str]:
    """A unit with these lines waits for the disks, stops with them, and starts with them.

    BindsTo= would keep it from starting at boot where no unit mounts the disk, as with ZFS.
    """
    if not disks:
        return []
    mounts, others = " ".join(map(mount_unit, disks)), sorted(set(disks) - declared())
    return [
        "# Written by pgstead; changes are undone.",
        *(f"{_MARK}{one}" for one in disks),
        *("[Unit]", f"After={mounts}", f"StopPropagatedFrom={mounts}"),
        "[Service]",
        *(f"ExecCondition=+/bin/sh -c {quoted(_WAIT)} {quoted(one)}" for one in disks),
        *(f"ExecStopPost=-+/bin/sh -c {quoted(_WAIT_AGAIN)} {quoted(one)} %n" for one in others),
        *("[Install]", f"WantedBy={mounts}"),
    ]


def above(path: str) -> list[str]:
    """The folders above a path, without the root."""
    parent = os.path.dirname(path)
    return [] if parent == "/" else [*above(parent), parent]


def closed(folders: list[str]) -> list[str]:
    """Those that exist, are root's, and that the servers' users may not enter."""
    found = {one: os.stat(one) for one in folders if os.path.isdir(one)}
    return [one for one, it in found.items() if it.st_uid == 0 and not it.st_mode & stat.S_IXOTH]


def look(machine: Machine) -> dict[str, object]:
    disks, there = disks_of(machine), mounted()
    missing, wanted = [one for one in disks if one not in there], drop_in(disks)
    has = (lines_of(f"{UNITS}/{unit}.d/{DROP_IN}") for unit in installed(machine))
    return {
        "missing": missing,
        "blank": not missing and is_blank(machine),
        "guarded": lines_of(machine.note) == disks and all(one == wanted for one in has),
        "closed": closed(above(os.path.realpath(machine.base))),
    }


def write(path: str, lines: list[str]) -> bool:
    """Give a file these lines, or remove it if there are none; tells whether that is a change."""
    if lines_of(path) == lines:
        return False
    if lines:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        write_durably(path, "".join(f"{line}\n" for line in lines), 0o644, only_writer=True)
    else:
        os.unlink(path)
        if path.endswith(DROP_IN):
            with suppress(OSError):
                os.rmdir(os.path.dirname(path))
    return True


def systemctl(*words: str) -> None:
    output_or_exit("systemctl", *words)


def prepare(machine: Machine) -> None:
    """Before a machine is set up: units of an earlier one must not start on half of its files."""
    if units := installed(machine):
        systemctl("stop", *units)
    way = [one for path in (*machine.data, machine.done) for one in above(path)]
    for folder in closed([one for one in way if is_below(one, machine.base)]):
        os.chmod(folder, os.stat(folder).st_mode | stat.S_IXOTH)
    for folder in machine.data:  # initdb wants an empty folder; fsck makes this one again
        with suppress(OSError), pinned(folder) as data:
            os.rmdir(f"{data}/{LOST_AND_FOUND}")


def guard(machine: Machine) -> None:
    disks = disks_of(machine)
    if missing := set(disks) - mounted():
        sys.exit(f"the disk at {min(missing)} is not mounted")
    if is_blank(machine):
        remove_file(machine.done)
    if not os.path.exists(machine.done):
        prepare(machine)
    write(machine.note, disks)
    units = {*installed(machine), *(f"{one}.service" for one in machine.services)}
    wanted: dict[str, list[str]] = {path: [] for path in drop_ins(machine)}
    wanted.update({f"{UNITS}/{unit}.d/{DROP_IN}": drop_in(disks) for unit in units})
    changed = [path for path, lines in wanted.items() if write(path, lines)]
    if not changed and not disks:
        return
    # As `systemctl reenable` would, but no unit is disabled for a moment.
    enabled = (one for one in units if os.path.islink(f"{UNITS}/multi-user.target.wants/{one}"))
    links = {f"{UNITS}/{mount_unit(disk)}.wants/{unit}" for unit in enabled for disk in disks}
    before = set(glob.glob(f"{UNITS}/*.mount.wants/{machine.units}*.service"))
    for link in before - links:
        os.unlink(link)
    for link in links - before:
        os.makedirs(os.path.dirname(link), exist_ok=True)
        os.symlink(f"{UNITS}/{os.path.basename(link)}", link)
    systemctl("daemon-reload")


def main(verb: str, given: str) -> None:
    machines = [Machine(**one) for one in json.loads(given)]
    act = {"look": look, "guard": guard}[verb]
    print(json.dumps([act(one) for one in machines]))


if __name__ == "__main__":
    main(*sys.argv[1:])
