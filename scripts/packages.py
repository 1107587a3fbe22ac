"""Print the Debian packages that tests lack beyond what `up` needs, one a line.

With the argument `tools`, print only those that `make test` lacks.
"""

from __future__ import annotations

import sys
import sysconfig
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "src"))

from pgstead.programs import OF_A_HOST, OF_AN_IMAGE, SSH, missing

OF_FAST_TESTS = {
    **SSH,
    "shellcheck": "shellcheck",
    "virsh": "libvirt-clients",
    "xmllint": "libxml2-utils",  # virt-xml-validate calls it
    "ip": "iproute2",
    "mkfs.xfs": "xfsprogs",
    "/usr/share/i18n/locales/de_LU": "locales",
    "cc": "gcc",
    "pkg-config": "pkg-config",
    "/usr/include/libvirt/libvirt.h": "libvirt-dev",
    f"{sysconfig.get_path('include')}/Python.h": f"python{sysconfig.get_python_version()}-dev",
}
"""A file or a program of each package that `make test` needs."""

OF_TESTS = {
    **OF_FAST_TESTS,
    **OF_A_HOST,
    **OF_AN_IMAGE,
    "/usr/lib/libvirt/libvirt_lxc": "libvirt-daemon-driver-lxc",
    "/usr/share/OVMF/OVMF_CODE_4M.fd": "ovmf",
    "/usr/sbin/sshd": "openssh-server",
    "cloud-init": "cloud-init",
    "chromium": "chromium",
    "pgbouncer": "pgbouncer",
    "strace": "strace",
    "node": "nodejs",
    "npm": "npm",
    "javac": "default-jdk-headless",
    "/usr/share/java/postgresql.jar": "libpostgresql-jdbc-java",
    "podman": "podman",
    "/usr/lib/podman/netavark": "netavark",  # only recommended by podman
    "crun": "crun",
    "docker-registry": "docker-registry",
    "/usr/share/python-wheels": "python3-venv",  # for OpenStack's services
}
"""What the other tests need besides."""


def extensions() -> dict[str, str]:
    """Libraries and packages of pgaudit and pg_cron, for the newest PostgreSQL that apt has."""
    servers = Path("/usr/lib/postgresql").glob("[0-9][0-9]/bin/postgres")
    newest = sorted(server.parent.parent for server in servers)[-1:]
    return {
        f"{one}/lib/{library}.so": f"postgresql-{one.name}-{package}"
        for one in newest
        for library, package in (("pgaudit", "pgaudit"), ("pg_cron", "cron"))
    }


if __name__ == "__main__":
    lacking = missing(OF_FAST_TESTS if sys.argv[1:] == ["tools"] else OF_TESTS | extensions())
    print("\n".join(sorted(set(lacking.values()))))
