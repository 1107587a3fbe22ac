"""A hypervisor as Debian installs it, with AppArmor and LVM, in an emulated virtual machine.

The tests' own libvirtd has neither, since it depends on the kernel that runs the tests. This one
is reached by `qemu+ssh` on loopback, and has no other network.
"""

from __future__ import annotations

import shlex
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from pgstead.image.sources import apt_sources, suite_of
from pgstead.waiting import wait
from support.namespaces import die_with_us

PACKAGES = (
    "systemd-sysv udev dbus kmod linux-image-cloud-amd64 tiny-initramfs openssh-server apparmor"
    " libvirt-daemon-system qemu-system-x86 qemu-utils dnsmasq-base netcat-openbsd iproute2 lvm2"
)

_SET_UP = """
printf '[Match]\\nName=en*\\n[Network]\\nAddress=10.0.2.15/24\\n' > /etc/systemd/network/en.network
systemctl enable systemd-networkd
echo hypervisor > /etc/hostname
echo 127.0.0.1 localhost hypervisor > /etc/hosts
: > /etc/resolv.conf
mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$(ls /lib/modules)"
"""


def build(folder: Path) -> None:
    """Write the hypervisor's `kernel`, `initrd` and `disk`, and root's `key`, into a folder."""
    root, sources = folder / "root", apt_sources()
    _run(
        "mmdebstrap",
        "--variant=apt",
        f"--include={PACKAGES}",
        "--dpkgopt=force-unsafe-io",
        suite_of(sources),
        root,
        sources[0].line,
    )
    _run("chroot", root, "sh", "-ec", _SET_UP)
    _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    (root / "root/.ssh").mkdir(exist_ok=True)
    shutil.copy(folder / "key.pub", root / "root/.ssh/authorized_keys")
    shutil.copy(root / "vmlinuz", folder / "kernel")
    shutil.copy(root / "boot/initrd", folder / "initrd")
    _run("mkfs.ext4", "-q", "-d", root, folder / "disk", "16G")
    shutil.rmtree(root)


@dataclass(frozen=True)
class Hypervisor:
    """`ssh` is a script that runs ssh with the hypervisor's port and key."""

    ssh: Path

    @property
    def uri(self) -> str:
        return f"qemu+ssh://root@127.0.0.1/system?command={self.ssh}"

    def run(self, script: str, *, check: bool = True) -> str:
        """Run a shell script there as root, and return its output."""
        argv = [str(self.ssh), "-n", "root@127.0.0.1", f"set -e; {script}"]
        finished = subprocess.run(argv, capture_output=True, text=True, timeout=600, check=False)
        assert finished.returncode == 0 or not check, finished.stderr
        return finished.stdout


@contextmanager
def booted(folder: Path) -> Iterator[Hypervisor]:
    """Boot what `build` wrote, with an empty second disk. Changes to the disks are discarded."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    hypervisor = Hypervisor(folder / "ssh")
    hypervisor.ssh.write_text(
        f"#!/bin/sh\nexec ssh -F none -p {port} -i {folder}/key -o BatchMode=yes"
        " -o ConnectTimeout=60 -o StrictHostKeyChecking=accept-new"
        f' -o UserKnownHostsFile={folder}/known_hosts "$@"\n'
    )
    hypervisor.ssh.chmod(0o755)
    _run("truncate", "-s", "8G", folder / "empty")
    argv = shlex.split(
        "qemu-system-x86_64 -nodefaults -display none -accel tcg -m 2048 -snapshot"
        " -kernel kernel -initrd initrd -append 'root=/dev/vda rw console=ttyS0 mitigations=off'"
        " -drive file=disk,if=virtio,format=raw -drive file=empty,if=virtio,format=raw"
        " -serial file:console -device virtio-rng-pci"
        f" -nic user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:{port}-:22"
    )
    with subprocess.Popen(argv, cwd=folder, preexec_fn=die_with_us) as emulator:  # noqa: PLW1509

        def answers() -> bool:
            assert emulator.poll() is None, "the emulator has ended"
            return "<guest>" in hypervisor.run("virsh capabilities", check=False)

        try:
            wait(
                answers,
                deadline=900,
                what=f"the hypervisor (see {folder}/console)",
                interval=(5, 5),
            )
            yield hypervisor
        finally:
            emulator.kill()


def _run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True, stdin=subprocess.DEVNULL)
