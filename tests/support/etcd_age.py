"""An etcd as it is after some time in production."""

import time

from pgstead.agent.daemon.keys import PRESENCE_KEYS
from pgstead.clients.http import keeping_connections
from support.members import eventually, members
from support.stack import Stack


def age_etcd(stack: Stack) -> None:
    """Have etcd's users log in while its log is long: a new etcd does not answer such a login."""
    found = members(stack)
    etcd = found.etcd
    with keeping_connections():
        for number in range(1000):
            etcd.put("/age", str(number))
    (cluster,) = found.groups.etcd.values()
    for user in cluster.access.users:
        etcd.user_change_password(user.name, user.password)  # it ends all logins
    since = time.time() + 1
    reports = {stored.key for stored in etcd.range("/") if PRESENCE_KEYS in stored.key}
    for key in reports:  # to put it back, an agent has to log in
        etcd.delete_key(key)
    eventually(lambda: reports <= {stored.key for stored in etcd.range("/")})
    eventually(
        lambda: all(found.api(name).status().dcs_last_seen > since for name in found.postgres)
    )
