"""A client of an etcd that is not the stack's, with the login that Patroni has there."""

from __future__ import annotations

import yaml

from pgstead.clients.etcd import EtcdClient
from pgstead.connection import split_host_port
from pgstead.machine import Machine, path
from pgstead.membership import TlsClient


def as_patroni(machine: Machine) -> EtcdClient:
    """The client, from the files of that Patroni member."""
    texts = {path(one.path): one.content for one in machine.software.files}
    own = next(one for one in machine.software.files if one.path.endswith("/patroni.yml"))
    etcd = yaml.safe_load(own.content)["etcd3"]
    return EtcdClient(
        [split_host_port(one) for one in etcd["hosts"]],
        TlsClient(*(texts.get(etcd.get(name), "") for name in ("cacert", "cert", "key"))),
        etcd.get("username"),
        etcd.get("password"),
    )
