"""An etcd as it is after some time in production."""

import time

from pgstead.agent.daemon.keys import PRESENCE_KEYS
from pgstead.clients.http import keeping_connections
from pgstead.clusters.patroni.outside_etcd import as_patroni
from support.members import eventually, members
from support.stack import Stack


def age_etcd(stack: Stack) -> None:
    """Have Patroni and the agents log in to an etcd with a long log: a new one does not answer."""
    found = members(stack)
    etcd = found.etcd
    with keeping_connections():
        for number in range(1000):
            etcd.put("/age", str(number))
    password = as_patroni(found.groups.machines["postgres-1"]).password
    etcd.user_change_password("patroni", password)  # it ends all logins
    since = time.time() + 1
    reports = {stored.key for stored in etcd.range("/") if PRESENCE_KEYS in stored.key}
    for key in reports:  # to put it back, an agent has to log in
        etcd.delete_key(key)
    eventually(lambda: reports <= {stored.key for stored in etcd.range("/")})
    eventually(
        lambda: all(found.api(name).status().dcs_last_seen > since for name in found.postgres)
    )
