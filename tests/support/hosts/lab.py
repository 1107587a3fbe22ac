"""Fresh Debian servers on one network, as a user has them, in namespaces of a test's own.

Each is a container with systemd and sshd, whose user `admin` has the test's SSH key. It shares
this machine's kernel and nothing else. Its files go on top of `systems.fresh_system`, into memory:
that is fast, and gone at once. Its network leads nowhere but to the others and to a proxy
(`support.hosts.proxy`). All of it ends with the test's process, however that ends.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path
from tempfile import mkdtemp
from unittest.mock import patch

from pgstead.programs import find
from pgstead.waiting import wait
from support.hosts import packages, snapshot
from support.hosts.proxy import PORT, Proxy, proxy
from support.hosts.systems import USER, Options, fresh_system, write_own_files
from support.namespaces import UNSHARE, child_of, enter, in_network_of

THREE: Mapping[str, str] = dict.fromkeys(("db1", "db2", "db3"), "trixie")
"""The hosts of most tests: a name, and the release of Debian that is installed."""

NETWORK = IPv4Network("10.99.0.0/24")
GATEWAY = str(NETWORK[1])
FIRST = 11
"""The last part of the first host's address."""

NETWORK_6 = IPv6Network("fd99::/64")
PRIVATE, PRIVATE_6 = IPv4Network("10.98.0.0/24"), IPv6Network("fd98::/64")
"""With `Options.more_networks`: IPv6 beside `NETWORK`, and a network of the hosts alone."""

DOMAIN = "example.test"

PROXY = f"http://{GATEWAY}:{PORT}"
"""For programs on the hosts and beside them."""

BOOT_SECONDS = 180.0
COMMAND_SECONDS = 900.0
"""Enough to install packages on a busy machine."""

NO_OPTIONS = Options()

_PROGRAMS = ("flock", "ip", "mmdebstrap", "nsenter", "ssh", "ssh-keygen", "unshare")

# What it starts ends as soon as its standard input does: with the test's process at the latest.
_KEEP = r"""
folder=$1 cgroup=$2
shift 2
"$@" &
echo $! >"$folder/namespaces.part"
mv "$folder/namespaces.part" "$folder/namespaces"
cat >/dev/null
kill -KILL $!
wait
tries=200
while [ -d "$cgroup" ] && ! find "$cgroup" -type d -delete 2>/dev/null && [ $tries != 0 ]; do
    tries=$((tries - 1))
    sleep 0.05
done
rm -rf -- "$folder"
"""

# Hosts have a way out, but it ends here, and they are told so at once.
_ENTER = r"""
set -eu
mount -t tmpfs tmpfs /run
mkdir "$1/disks"
[ "$3" = disk ] || mount -t tmpfs tmpfs "$1/disks"
ip link set lo up
ip link add bridge type bridge
ip address add "$2" dev bridge
ip link set bridge up
ip link add private type bridge
ip link set private up
ip route add unreachable default
echo 1 >/proc/sys/net/ipv4/ip_forward
touch "$1/ready"
# Not exec: the first process has to collect orphans, which a shell that waits does.
sleep infinity &
wait $!
"""

# From power on to power off. The kernel ends the first process of a namespace by a signal when
# it asks for a reboot (SIGHUP), or to be switched off (SIGINT); see reboot(2).
_POWER = r"""
name=$1 folder=$2 image=$3 cgroup=$4 address=$5 gateway=$6 card=$7 boot=$8
shift 8  # what is left are pairs of an interface and a further address
unplug() {
    ip link delete "$name"
    ip link delete "$name-2"
    ip netns delete "$name"
} 2>/dev/null
further() {
    ip link add "$name-2" type veth peer name eth1 netns "$name"
    ip link set "$name-2" master private up
    ip -n "$name" link set eth1 up
    while [ $# != 0 ]; do
        case $2 in *:*) at_once=nodad ;; *) at_once= ;; esac
        ip -n "$name" address add "$2" dev "$1" $at_once
        shift 2
    done
}
code=129
while [ $code = 129 ]; do
    unplug
    [ ! -d "$cgroup" ] || find "$cgroup" -mindepth 1 -type d -delete
    mkdir -p "$cgroup"
    ip netns add "$name"
    ip link add "$name" type veth peer name eth0 address "$card" netns "$name"
    ip link set "$name" master bridge up
    ip -n "$name" link set lo up
    ip -n "$name" address add "$address" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" route add default via "$gateway"
    [ $# = 0 ] || further "$@"
    (
        echo 0 >"$cgroup/cgroup.procs"
        exec nsenter --net="/run/netns/$name" \
            unshare --mount --pid --uts --ipc --cgroup --fork --kill-child=KILL \
            sh -c "$boot" boot "$folder" "$image" "$folder/../disks/$name"
    )
    code=$?
done
unplug
"""

# What is not the host's own can be read only: settings of the kernel, and of this machine's
# devices. The clock and the kernel's modules are out of its reach as well.
_BOOT = r"""
set -eu
folder=$1 image=$2 disk=$3 root=$1/root
mkdir -p "$disk/upper" "$disk/work" "$root"
layers=lowerdir=$image,upperdir=$disk/upper,workdir=$disk/work
# Only the first user namespace has all ids. Others can neither set trusted.* nor make devices.
if grep -q 4294967295 /proc/self/uid_map; then
    device() { cp -a "/dev/$1" dev; }
else
    device() { touch "dev/$1" && mount --bind "/dev/$1" "dev/$1"; }
    layers=$layers,userxattr
fi
mount -t overlay overlay "$root" -o "$layers"
if [ -e "$folder/own.tar" ]; then
    tar -x -f "$folder/own.tar" -C "$root" --numeric-owner
    rm "$folder/own.tar"
    # An installed system has done what its first boot would do (systemd-update-done.service(8)).
    touch -r "$root/usr" "$root/etc/.updated" "$root/var/.updated"
fi
cd "$root"
[ ! -d "$folder/../shared" ] || mount --mkdir --bind "$folder/../shared" mnt/backups
mount -t proc -o nosuid,nodev,noexec proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
cat proc/sys/kernel/random/uuid >"$folder/boot_id"
mount --bind "$folder/boot_id" proc/sys/kernel/random/boot_id
mount -o remount,bind,ro proc/sys
[ ! -e proc/sysrq-trigger ] || mount --bind /dev/null proc/sysrq-trigger
mount -t sysfs -o ro,nosuid,nodev,noexec sysfs sys
mount -t cgroup2 -o nosuid,nodev,noexec cgroup2 sys/fs/cgroup
mount -t tmpfs -o nosuid,mode=755 tmpfs dev
for each in null zero full random urandom tty; do device $each; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,nosuid,noexec,gid=5,mode=620,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
for each in 0:stdin 1:stdout 2:stderr; do ln -s "/proc/self/fd/${each%:*}" "dev/${each#*:}"; done
pivot_root . run
umount -l /run
exec env -i container=lxc PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    setpriv --bounding-set=-sys_module,-sys_rawio,-sys_time,-syslog /sbin/init
"""


@dataclass(frozen=True)
class Lab:
    """Hosts on a network of their own.

    `first` is the first process of the namespaces that hold all of it; `images` are the hosts'
    root file systems as they were when new. `join` are the words before a command that shall run
    in their user namespace, if they have one.
    """

    folder: Path
    first: int
    images: Mapping[str, str]
    options: Options
    proxy: Proxy
    join: Sequence[str] = ()

    @property
    def hosts(self) -> dict[str, Host]:
        """The hosts by name."""
        return {
            name: Host(self, name, str(NETWORK[FIRST + number]))
            for number, name in enumerate(self.images)
        }

    @property
    def ssh(self) -> Path:
        """The folder that stands in for ~/.ssh: `config`, `known_hosts`, `id_ed25519`."""
        return self.folder / "ssh"

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Be a user beside the hosts: this thread, and all that it starts meanwhile.

        It is in their network, and the programs `ssh` and `scp` use the folder `ssh`. Connections
        that stay open are the lab's own: another lab's hosts have the same names and addresses.
        """
        own = {
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "XDG_RUNTIME_DIR": str(self.folder),
        }
        with in_network_of(self.first), patch.dict(os.environ, own):
            yield

    def trust(self) -> None:
        """Write known_hosts, with the keys that the hosts have now."""
        lines = [
            f"{one.name},{one.dns_name},{one.address},{one.address_in(NETWORK_6)} {one.host_key}"
            for one in self.hosts.values()
        ]
        (self.ssh / "known_hosts").write_text("\n".join((*lines, "")))

    def publish(self, records: Mapping[str, str]) -> None:
        """Have all hosts resolve these names to these addresses, and no others.

        As Debian's installer leaves it, each one's own name is 127.0.1.1 there.
        """
        for host in self.hosts.values():
            lines = ["127.0.0.1 localhost", f"127.0.1.1 {host.dns_name} {host.name}"]
            lines += [f"{one} {name}" for name, one in records.items() if name != host.dns_name]
            host.run("tee", "/etc/hosts", given="\n".join((*lines, "")))


@dataclass(frozen=True)
class Host:
    """A server, whether it is on or off."""

    lab: Lab
    name: str
    address: str

    @property
    def dns_name(self) -> str:
        """The user's ssh knows it; the hosts do after `Lab.publish`."""
        return f"{self.name}.{DOMAIN}"

    def address_in(self, network: IPv4Network | IPv6Network) -> str:
        """Its address in one of the further networks."""
        return str(network[int(self.address.rpartition(".")[2])])

    @property
    def folder(self) -> Path:
        """What it is installed with, and what went wrong when it was switched on (`log`)."""
        return self.lab.folder / self.name

    @property
    def host_key(self) -> str:
        """The public half of its SSH host key."""
        return (self.folder / "key.pub").read_text().strip()

    @property
    def boot_id(self) -> str:
        """What its kernel tells boots from each other by (random(4)); this machine's has no say."""
        return (self.folder / "boot_id").read_text().strip()

    @property
    def first(self) -> int | None:
        """Its first process; None while it is off."""
        try:
            found = (self._cgroup / "init.scope/cgroup.procs").read_text().split()
        except OSError:
            return None
        return int(found[0]) if found else None

    def run(
        self, *words: str, given: str | None = None, code: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        """Run a command there as root, without ssh; it must end with that code, unless None."""
        enter_it = ["nsenter", f"--target={self.first}", "--all", "--root", "--wd"]
        return self._ended([*enter_it, *words], given, code)

    def ssh(
        self, *words: str, given: str | None = None, code: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        """Run a command there by ssh, as `admin`; it must end with that code, unless None."""
        with self.lab.inside():
            return self._ended(
                ["ssh", "-oBatchMode=yes", self.name, shlex.join(words)], given, code
            )

    def power_on(self) -> None:
        """Switch it on; `wait_until_up` waits until it has booted."""
        card = "02:00:" + ":".join(f"{int(part):02x}" for part in self.address.split("."))
        image, address = self.lab.images[self.name], f"{self.address}/{NETWORK.prefixlen}"
        words = (self.name, self.folder, image, self._cgroup, address, GATEWAY, card, _BOOT)
        start = 'flock -o "$0/power" sh -c "$@" >>"$0/log" 2>&1 &'
        further: list[str] = []
        if self.lab.options.more_networks:
            for interface, network in (("eth0", NETWORK_6), ("eth1", PRIVATE), ("eth1", PRIVATE_6)):
                further += [interface, f"{self.address_in(network)}/{network.prefixlen}"]
        self._beside(start, _POWER, "power", *map(str, words), *further)

    def wait_until_up(self) -> None:
        """Wait until users can log in."""

        def is_up() -> bool:
            run = Path(f"/proc/{self.first}/root/run")
            return (run / "sshd.pid").exists() and not (run / "nologin").exists()

        what = f"host {self.name} to boot"
        wait(is_up, deadline=BOOT_SECONDS, what=what, error=(self.folder / "log").read_text)

    def power_off(self) -> None:
        """Take its power away."""
        if (first := self.first) is not None:
            os.kill(first, signal.SIGKILL)
        self._beside('flock "$0/power" true')

    def reinstall(self, *, new_key: bool = False) -> None:
        """Install it from scratch at its address, and wait until it has booted.

        With a new SSH host key it is no longer the one in known_hosts; see `Lab.trust`.
        """
        self.power_off()
        self._beside('rm -r "$0/../disks/$1"', self.name)
        if new_key:
            _make_key(self.folder / "key")
        self.prepare()
        self.power_on()
        self.wait_until_up()

    def prepare(self) -> None:
        """Give its first boot what tells it from others."""
        write_own_files(
            self.folder / "own.tar",
            self.lab.options,
            name=self.name,
            host_key=self.folder / "key",
            authorized=(self.lab.ssh / "id_ed25519.pub").read_text(),
        )

    def unplug(self) -> None:
        """Cut it off from the network."""
        self._set_links("down")

    def plug_in(self) -> None:
        """Connect it again."""
        self._set_links("up")

    def throttle(self, rate: str) -> None:
        """Limit what it receives, such as to `2mbit`."""
        shape = 'tc qdisc replace dev "$1" root tbf rate "$2" burst 32k latency 100ms'
        self._beside(shape, self.name, rate)

    def _set_links(self, state: str) -> None:
        for link in (self.name, f"{self.name}-2")[: 1 + self.lab.options.more_networks]:
            self._beside('ip link set "$1" "$2"', link, state)

    def fire_timers(self) -> None:
        """Run now, and to its end, what its timers would start at some hour of the day."""
        listed = json.loads(self.run("systemctl", "list-timers", "--output=json").stdout)
        for timer in listed:
            self.run("systemctl", "start", timer["activates"])

    def snapshot(self) -> dict[str, str]:
        """Its files and units, but for those of Debian's packages (`support.hosts.snapshot`)."""
        told = self.run("python3", "-", given=Path(snapshot.__file__).read_text())
        found: dict[str, str] = json.loads(told.stdout)
        return found

    @property
    def _cgroup(self) -> Path:
        return _cgroup(self.lab.folder) / self.name

    def _beside(self, script: str, *words: str) -> None:
        """Run a shell's script in the namespaces that hold the hosts; $0 is the host's folder."""
        subprocess.run(
            [*self.lab.join, *enter(self.lab.first), "sh", "-c", script, str(self.folder), *words],
            stdin=subprocess.DEVNULL,
            timeout=COMMAND_SECONDS,
            check=True,
            start_new_session=True,  # a terminal's Ctrl-C would reach what goes on
        )

    def _ended(
        self, words: Sequence[str], given: str | None, code: int | None
    ) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            words,
            input=given or "",
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
            env={"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"},
        )
        assert code in (None, done.returncode), (self.name, words, done)
        return done


@cache
def why_not() -> str | None:
    """The reason why there can be no hosts here; None if there can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "hosts in namespaces of their own need Linux and root"
    if missing := [name for name in _PROGRAMS if find(name) is None]:
        return f"not installed: {', '.join(missing)}"
    if not _cgroups():
        return "there are no cgroups of version 2 (cgroup2)"
    tried = subprocess.run([*UNSHARE, "true"], capture_output=True, text=True, check=False)
    return None if tried.returncode == 0 else f"no namespaces can be made: {tried.stderr.strip()}"


@contextmanager
def running(
    systems: Mapping[str, str | Path] = THREE,
    options: Options = NO_OPTIONS,
    *,
    on_disk: bool = False,
    user_namespace: Path | None = None,
) -> Iterator[Lab]:
    """Hosts that have booted: each name with its release of Debian, or its root file system.

    `on_disk`, their files are on this machine's disk, so that a sync takes its time.
    Raises `PgsteadError` where no such system can be installed.
    """
    images = {
        name: str(system if isinstance(system, Path) else fresh_system(system))
        for name, system in systems.items()
    }
    join = ["nsenter", f"--user={user_namespace}"] if user_namespace else []
    with _namespaces(join, on_disk=on_disk) as (folder, first):
        network = partial(in_network_of, first)
        with proxy(GATEWAY, packages.places(), network) as leading_out:
            lab = Lab(folder, first, images, options, leading_out, join)
            _settle(lab)
            if options.shared_directory:
                (folder / "shared").mkdir()
            if options.more_networks:
                own = f"{NETWORK_6[1]}/{NETWORK_6.prefixlen}"
                words = ["ip", "address", "add", own, "dev", "bridge", "nodad"]
                subprocess.run([*enter(first), *words], check=True)
            for host in lab.hosts.values():
                host.power_on()
            for host in lab.hosts.values():
                host.wait_until_up()
            yield lab


@contextmanager
def _namespaces(join: Sequence[str], *, on_disk: bool) -> Iterator[tuple[Path, int]]:
    """A folder, and the first process of namespaces with a network; both are gone in the end."""
    folder = Path(mkdtemp(prefix="pgstead-hosts-"))
    words = ["sh", "-c", _KEEP, "keep", str(folder), str(_cgroup(folder)), *join, *UNSHARE]
    inside = ["sh", "-c", _ENTER, "enter", str(folder), f"{GATEWAY}/{NETWORK.prefixlen}"]
    inside.append("disk" if on_disk else "memory")
    log = folder / "log"
    with (
        log.open("wb") as out,
        subprocess.Popen(
            [*words, *inside], stdin=subprocess.PIPE, stdout=out, stderr=out, start_new_session=True
        ),  # leaving the block closes the pipe, and waits
    ):
        ready, what = folder / "ready", "namespaces of its own"
        wait(ready.exists, deadline=BOOT_SECONDS, what=what, error=log.read_text)
        yield folder, child_of(int((folder / "namespaces").read_text()))


def _settle(lab: Lab) -> None:
    """Write the user's side of SSH, and what the hosts are installed with."""
    lab.ssh.mkdir(mode=0o700)
    _make_key(lab.ssh / "id_ed25519")
    named = (
        f"Host {one.name} {one.dns_name}\n    HostName {one.address}\n"
        for one in lab.hosts.values()
    )
    (lab.ssh / "config").write_text("".join(named) + _FOR_ALL.format(folder=lab.ssh, user=USER))
    for host in lab.hosts.values():
        host.folder.mkdir()
        _make_key(host.folder / "key")
        host.prepare()
    lab.trust()
    (lab.folder / "bin").mkdir()
    for name in ("ssh", "scp"):
        program = lab.folder / "bin" / name
        program.write_text(f'#!/bin/sh\nexec {find(name)} -F {lab.ssh}/config "$@"\n')
        program.chmod(0o755)


_FOR_ALL = """\
Host *
    User {user}
    IdentityFile {folder}/id_ed25519
    IdentitiesOnly yes
    UserKnownHostsFile {folder}/known_hosts
    GlobalKnownHostsFile /dev/null
"""


def _make_key(path: Path) -> None:
    path.unlink(missing_ok=True)
    words = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(path)]
    subprocess.run(words, check=True)


def _cgroup(folder: Path) -> Path:
    """Where the processes of a lab with that folder are."""
    (base,) = _cgroups()
    return base / folder.name


def _cgroups() -> list[Path]:
    """Where this machine has cgroups of version 2, whatever else it has."""
    places = [Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/unified")]
    return [each for each in places if (each / "cgroup.controllers").exists()]
