"""Write a first stack file, with comments, ready for `up`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Literal

from pgstead.computer import is_linux, require_linux
from pgstead.errors import SpecError

Kind = Literal["local", "hosts", "libvirt", "openstack"]

FALLBACK = "postgres"
"""The stack's name where the folder's has no letter to begin with."""

_CLUSTER = """\
cluster:
  postgres:
    members: 3
VERSION
    # a write is confirmed once a second server has it on disk
    synchronous: {strict: true, node_count: 1}
AGENT
    # PostgreSQL's own settings
    #parameters: {max_connections: 200, work_mem: 16MB}
"""

_VERSION = """\
    # by default the system's own version; both lines get 18 from PostgreSQL's apt repository
    #version: 18
    #package_source: postgresql
"""

_AGENT = """\
    # an agent beside each server replaces a dead leader within seconds; see `pgstead timings`
    #agent: {failover: false}
"""

_TIMINGS = """\

  # the leader may be silent for so many seconds without a failover; 1 by default
  #timings: {stall: 3}
"""

_BACKUP = """\
# backups, and restores to any moment; a shared folder or SFTP can replace S3
#backup:
  #at: "02:00"
  #time_zone: UTC
  #repository:
    #s3:
      #bucket: backups
      #endpoint: https://s3.example.org
      #key: ${env:S3_KEY}
      #secret: ${env:S3_SECRET}
"""

_LOCAL = """\
# A PostgreSQL cluster on this machine, for trials and tests: all of it fails with the machine.
# `pgstead up` starts it; after a change in this file, `pgstead up` applies the change.
# Lines that begin with # and no space are examples: remove the # to use them.
name: NAME

platform:
  kind: local
  # start again after this machine was rebooted (needs root)
  #start_at_boot: true

# backups, and restores to any moment; `pgstead doctor --fix` installs what they need
#backup: {at: "02:00", time_zone: UTC}

# where alerts go
#alerts: {command: "mail -s pgstead dba@example.org"}

CLUSTER

  # etcd decides which server leads
  etcd: {members: 3}

  # connects every session to the server that can write
  load_balancer: {members: 1}
"""

_HOSTS = """\
# A highly available PostgreSQL on three hosts that exist already, with Debian 12 or 13.
# This is the best tested platform, though only in a lab, with containers as hosts.
# `pgstead doctor FILE` checks the hosts; `pgstead up` sets everything up, and applies changes.
# Lines that begin with # and no space are examples: remove the # to use them.
name: NAME

platform:
  kind: hosts
  # who logs in by ssh, and may use sudo; by default as ~/.ssh/config has it
  #user: admin
  hosts:
    db1: 10.0.0.11
    db2: 10.0.0.12
    db3: 10.0.0.13
  # where everything is on the hosts, data too
  #folder: /var/lib/pgstead

BACKUP

# where alerts go; the command runs on a PostgreSQL machine
#alerts: {command: "mail -s pgstead dba@example.org"}

CLUSTER
    # who may connect
    allowed_networks: [10.0.0.0/8]

  # etcd decides which server leads
  etcd: {members: 3}

  # one on each host connects every session to the server that can write
  load_balancer:
    members: 3
    # recommended: a free address in the hosts' network, with which clients leave a frozen host
    #virtual_ip: 10.0.0.100
    # a connection pooler, whose clients stay connected in a switchover
    #pooler: {}
"""

_LIBVIRT = """\
# A highly available PostgreSQL on virtual machines.
# This platform is experimental: it was tested with emulated machines, and never with KVM.
# `pgstead doctor FILE` checks the host; `pgstead up` makes the machines, and applies changes.
# Lines that begin with # and no space are examples: remove the # to use them.
name: NAME

platform:
  kind: libvirt
  uri: qemu:///system
  # a volume of a pool, or a file here; `pgstead image build` writes this one
  image: ./pgstead.qcow2
  # pgstead creates this pool; to use one that exists, name it and remove `pools`
  pool: pgstead-NAME
  pools: {pgstead-NAME: {path: /var/lib/libvirt/images/pgstead-NAME}}
  # libvirt's NAT network, which only this host reaches; pgstead reserves free addresses in it
  network: default
  # several hosts replace uri; each needs a libvirt network that bridges to their common LAN,
  # and allowed_networks below must name that LAN
  #hosts:
    #a: {uri: "qemu+ssh://root@a.example.org/system", network: lan}
    #b: {uri: "qemu+ssh://root@b.example.org/system", network: lan}
    #c: {uri: "qemu+ssh://root@c.example.org/system", network: lan}
  #addresses: 10.0.0.50-10.0.0.80
  #prefix_length: 24
  #gateway: 10.0.0.1
  #dns_servers: [10.0.0.1]
  admin: {user: admin}

BACKUP

# where alerts go; the command runs on a PostgreSQL machine
#alerts: {command: "mail -s pgstead dba@example.org"}

CLUSTER
    # per machine; memory in MiB, data_size in GiB
    machine: {vcpus: 2, memory: 4096, data_size: 20}
    # who may connect
    allowed_networks: [192.168.122.0/24]

  # etcd decides which server leads
  etcd:
    members: 3
    machine: {vcpus: 1, memory: 1024}

  # connects every session to the server that can write
  load_balancer:
    members: 2
    machine: {vcpus: 1, memory: 1024}
"""

_OPENSTACK = """\
# A highly available PostgreSQL on servers of an OpenStack cloud.
# This platform is experimental: it was tested in a lab, and never in a real cloud.
# `pgstead doctor FILE` checks login, names and quotas; `pgstead up` makes the servers, and applies
# later changes.
# Lines that begin with # and no space are examples: remove the # to use them.
name: NAME

platform:
  kind: openstack
  # a name from clouds.yaml; without it, the OS_* variables say which cloud
  #cloud: production
  # these three as your cloud calls them: `openstack image list`, `flavor list`, `network list`
  image: debian-12
  flavor: m1.medium
  network: internal
  # the members are spread over them
  #availability_zones: [zone-1, zone-2, zone-3]
  # who reaches the servers; the machine that runs pgstead has to be among them
  allowed_networks: [10.0.0.0/8]
  admin: {user: admin}

BACKUP

# where alerts go; the command runs on a PostgreSQL machine
#alerts: {command: "mail -s pgstead dba@example.org"}

CLUSTER
    # a data disk of its own, in GiB
    machine: {data_size: 20}
    # who may connect
    allowed_networks: [10.0.0.0/8]

  # etcd decides which server leads
  etcd: {members: 3}

  # connects every session to the server that can write
  load_balancer: {members: 2}
"""

_TEXTS: dict[Kind, str] = {
    "local": _LOCAL,
    "hosts": _HOSTS,
    "libvirt": _LIBVIRT,
    "openstack": _OPENSTACK,
}


def init(file: Path, kind: Kind, *, overwrite: bool = False) -> None:
    """Write the file. Raises `SpecError` if there is one already, unless told to `overwrite`."""
    if kind == "local":
        require_linux("the platform local", hint="use --platform hosts, libvirt or openstack")
    text = stack_text(kind, name_for(file.absolute().parent.name))
    try:
        with file.open("w" if overwrite else "x", encoding="utf-8") as target:
            target.write(text)
    except FileExistsError:
        hint = "name another file, or give --force to overwrite this one"
        raise SpecError(f"{file} exists already", hint=hint) from None
    except OSError as error:
        raise SpecError(f"{file}: cannot write the file: {error.strerror}") from None


def stack_text(kind: Kind, name: str) -> str:
    version, agent, timings = ("", "", "") if kind == "local" else (_VERSION, _AGENT, _TIMINGS)
    cluster = _CLUSTER.replace("VERSION\n", version).replace("AGENT\n", agent)
    text = _TEXTS[kind].replace("CLUSTER\n", cluster, 1).replace("BACKUP\n", _BACKUP) + timings
    if not is_linux():
        text = text.replace("uri: qemu:///system", "uri: qemu+ssh://root@kvm.example.org/system")
    return text.replace("name: NAME", f"name: {name}").replace("pgstead-NAME", f"pgstead-{name}")


def name_for(folder: str) -> str:
    """A stack's name from its folder's: lower-case letters, digits and inner hyphens."""
    name = re.sub(r"[^a-z0-9]+", "-", folder.lower()).strip("-")[:40].rstrip("-")
    return name if re.match(r"[a-z]", name) and name not in _NO_NAMES else FALLBACK


_NO_NAMES = ("y", "n", "yes", "no", "on", "off", "true", "false", "null")
"""YAML reads these as something else than text."""
