"""report_relay.py SETTINGS: reports a member's WAL through etcd, to a guard that waits for it.

The guard cannot ask a server whose superuser's password was changed by hand. The task `succession`
then reports for it. Since a member may lack that task, `up` also runs this program while it sets
the password again.
"""

from __future__ import annotations

import json
import sys
from contextlib import closing

from pgstead.agent.daemon.etcd import Etcd
from pgstead.agent.daemon.member import member_from
from pgstead.agent.failover.observation import etcd_view
from pgstead.agent.failover.wal_reports import relay_report

_LEASE_SECONDS = 10


def _main(file: str) -> None:
    with open(file, "rb") as stream:
        member = member_from(json.load(stream)["member"])
    assert member.etcd is not None  # noqa: S101 - only Patroni members have that file
    with closing(Etcd(member.etcd, member.address)) as etcd:
        view = etcd_view(etcd.read())
        if member.name in view.guard_awaits:
            relay_report(etcd, member, view.term, etcd.grant(_LEASE_SECONDS))


if __name__ == "__main__":
    _main(*sys.argv[1:])
