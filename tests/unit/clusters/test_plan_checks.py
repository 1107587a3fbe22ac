"""Who may come back after etcd has lost everything."""

import pytest

from pgstead.clusters import plan_checks
from pgstead.clusters.groups import EtcdCluster, Groups, PatroniScope
from pgstead.engine.plan import Action, Change, Plan
from pgstead.engine.resource import Recorded
from pgstead.errors import Refused
from pgstead.membership import EtcdMember, PatroniMember, PostgresAccess, Role, TlsClient

TLS = TlsClient("ca", "crt", "key")
ACCESS = PostgresAccess((Role("postgres", "secret", superuser=True),))
RENEWED = (Recorded("etcd.e", "etcd", {}, "creating"),)


def member(name: str) -> PatroniMember:
    return PatroniMember("s", "/service/", name, name, TLS, {}, ACCESS, etcd_cluster="e")


def groups(*names: str) -> Groups:
    etcd = EtcdCluster("e", {"e1": EtcdMember("e", "e1", "e1", TLS)})
    scope = PatroniScope("s", {name: member(name) for name in names})
    return Groups({"e": etcd}, {"s": scope}, {}, {})


def test_one_without_data_would_begin_a_cluster_of_its_own() -> None:
    both, new = groups("p1", "p2"), (Change("machine.p2", Action.CREATE),)
    plan_checks.check_renewed(both, Plan((), RENEWED))
    plan_checks.check_renewed(both, Plan(new))
    plan_checks.check_renewed(groups("p2"), Plan(new, RENEWED))
    with pytest.raises(Refused, match="no data on p2"):
        plan_checks.check_renewed(both, Plan(new, RENEWED))
