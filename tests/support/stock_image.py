"""An image with the packages and settings of Debian 13's "genericcloud", and nothing of pgstead.

Both are taken from config_space/13 of debian-cloud-images. The image differs from Debian's in
what a site has to change (its mirror, proxy and certificate authorities), and in that Debian's own
GRUB is installed only for BIOS.
"""

from __future__ import annotations

import shlex
import shutil
import time
from pathlib import Path

from pgstead.image.disk import SECTOR, layout, make_disk, patched_boot, patched_core
from pgstead.image.overlay import Entry, write_tar
from pgstead.image.recipe import Recipe
from pgstead.image.root import Work
from pgstead.run import run
from support.hosts import packages
from support.hosts.systems import bootstrap, cached_system, download_settings

SUITE = "trixie"
GIB = 3

PACKAGES = (
    # AMD64, CLOUD and GENERIC
    *("linux-image-cloud-amd64", "grub-cloud-amd64", "dosfstools", "openssh-server"),
    *("ssh-import-id", "cloud-initramfs-growroot", "cloud-init", "cloud-guest-utils"),
    # SYSTEM_BOOT
    *("sudo", "e2fsprogs", "libpam-systemd", "systemd-resolved", "libnss-resolve"),
    *("libnss-myhostname", "netplan.io", "polkitd", "unattended-upgrades", "apparmor", "zstd"),
    *("apt-utils", "init", "iptables", "iputils-ping", "linux-sysctl-defaults", "less", "nano"),
    *("netbase", "vim-tiny", "whiptail", "systemd-timesyncd"),
    # EXTRAS
    *("apt-listchanges", "bash-completion", "bind9-host", "man-db", "manpages", "socat"),
    *("pciutils", "reportbug", "traceroute", "vim", "psmisc", "tcpdump", "ca-certificates"),
    *("curl", "ethtool", "uuid-runtime", "screen", "xz-utils"),
)

_CLOUD = """\
apt: {generate_mirrorlists: true}
system_info:
  default_user:
    name: debian
    groups: [adm, audio, cdrom, dialout, dip, floppy, plugdev, sudo, video]
"""

_SOURCE = """\
Types: deb deb-src
URIs: mirror+file:///etc/apt/mirrors/{archive}.list
Suites: {suites}
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
"""

_PROBE = """\
#!/bin/sh
case "$*" in
    *=device*) echo PARTUUID={partition} ;;
    *=fs_uuid*) echo {file_system} ;;
    *=fs*) echo ext2 ;;
    *=partmap*) echo gpt ;;
esac
"""
"""Answers for grub-probe, since the disk does not exist yet."""

_FINISH = """
systemctl enable systemd-networkd systemd-resolved
printf 'PasswordAuthentication no\\nClientAliveInterval 120\\n' >>/etc/ssh/sshd_config
mkdir -p /boot/efi /boot/grub/fonts
cp -r /usr/lib/grub/i386-pc /boot/grub
cp /usr/share/grub/unicode.pf2 /boot/grub/fonts
grub-mkimage -O i386-pc -p '(,gpt1)/boot/grub' -o /boot/grub/i386-pc/core.img biosdisk part_gpt ext2
mount --bind /probe /usr/sbin/grub-probe
update-grub
umount /usr/sbin/grub-probe
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
rm -f /probe /etc/ssh/ssh_host_* /var/lib/dbus/machine-id
"""


def stock_image(proxy: str) -> Path:
    """The image, from the user's cache. Its machines download through the proxy of that URL."""
    inputs = (
        Path(__file__).read_text(),
        packages.sources(SUITE),
        packages.apt_settings(),
        sorted(map(repr, _downloads(proxy))),
    )
    return cached_system(SUITE, repr(inputs), lambda folder: _build(folder, proxy)) / "stock.qcow2"


def _build(folder: Path, proxy: str) -> None:
    recipe = Recipe(SUITE, (), PACKAGES, GIB)
    work = Work(folder / "work", int(time.time()), folder.parent / "log")
    work.folder.mkdir(parents=True)
    settings = work.folder / "settings.tar"
    write_tar(settings, [*_settings(recipe), *_downloads(proxy)], time=work.time)
    options = [
        *("--mode=root", "--variant=minbase", "--format=directory"),
        f"--include={','.join(PACKAGES)}",
        *(f"--aptopt={line}" for line in packages.apt_settings()),
        f"--customize-hook=tar-in {shlex.quote(str(settings))} /",
        f'--customize-hook=chroot "$1" sh -ec {shlex.quote(_FINISH)}',
    ]
    bootstrap([*options, SUITE, str(work.root), *packages.sources(SUITE)], work.kept_log)
    disk = make_disk(recipe, work)
    _install_own_grub(disk, work.root / "boot/grub/i386-pc")
    run(["qemu-img", "convert", "-O", "qcow2", disk, folder / "stock.qcow2"], timeout=900)
    shutil.rmtree(work.folder)


def _settings(recipe: Recipe) -> list[Entry]:
    root, efi = recipe.identifier("partition 1"), recipe.identifier("partition 15")
    fstab = (
        f"PARTUUID={root} / ext4 rw,discard,errors=remount-ro,x-systemd.growfs 0 1\n"
        f"PARTUUID={efi} /boot/efi vfat defaults,umask=077 0 2\n"
    )
    return [
        Entry("etc/fstab", fstab),
        Entry("etc/hostname"),
        Entry("etc/machine-id", mode=0o444),
        Entry("etc/default/locale", "LANG=C.UTF-8\n"),
        Entry("etc/default/grub.d/10_cloud.cfg", "GRUB_DISABLE_LINUX_UUID=true\n"),
        Entry("etc/default/grub.d/15_timeout.cfg", "GRUB_TIMEOUT=0\n"),
        Entry("etc/grub.d/enable_cloud"),
        Entry("etc/modprobe.d/blacklist.conf", "blacklist pcspkr\nblacklist floppy\n"),
        Entry("etc/cloud/cloud.cfg.d/01_debian_cloud.cfg", _CLOUD),
        Entry("probe", _PROBE.format(partition=root, file_system=recipe.identifier("root")), 0o755),
    ]


def _downloads(proxy: str) -> list[Entry]:
    mirrors = {suite: uri for _, uri, suite, _ in map(str.split, packages.sources(SUITE))}
    archives = {
        "debian": (SUITE, f"{SUITE}-updates", f"{SUITE}-backports"),
        "debian-security": (f"{SUITE}-security",),
    }
    sources = (
        _SOURCE.format(archive=archive, suites=" ".join(suites))
        for archive, suites in archives.items()
    )
    return [
        Entry("etc/apt/sources.list"),
        Entry("etc/apt/sources.list.d/debian.sources", "\n".join(sources)),
        *(
            Entry(f"etc/apt/mirrors/{archive}.list", f"{mirrors[suites[0]]}\n")
            for archive, suites in archives.items()
        ),
        *(Entry(path, text, mode) for path, mode, text in download_settings(proxy)),
    ]


def _install_own_grub(disk: Path, grub: Path) -> None:
    """Replace the GRUB of this system, which `make_disk` has installed, with the image's."""
    partition = layout(GIB).bios
    with disk.open("r+b") as file:
        first_sector = file.read(SECTOR)
        file.seek(0)
        file.write(patched_boot((grub / "boot.img").read_bytes(), first_sector, partition.start))
        file.seek(partition.offset)
        file.write(patched_core((grub / "core.img").read_bytes(), partition.start))
