"""With two Patroni clusters in a stack, a switchover or a failover guesses none."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from pgstead.clients.patroni import ClusterMember, ClusterView
from pgstead.membership import PatroniMember
from pgstead.operations.availability import switchover
from support.stack import Stack


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Stack:
    made = Stack(tmp_path_factory.mktemp("two"), "two")
    modules = {
        f"{scope}-{number}": {
            "source": "patroni-server",
            "name": f"{scope}-{number}",
            "ca": "ca",
            "postgres": {"superuser_password": "made-up-1", "replicator_password": "made-up-2"},
            "etcd": {"endpoints": ["127.0.0.9:2379"]},
            "patroni": {"scope": scope},
        }
        for scope in ("shop", "books")
        for number in (1, 2)
    }
    made.write(platform={"kind": "memory"}, certificate_authorities={"ca": {}}, modules=modules)
    made.up()
    return made


@pytest.mark.parametrize("command", ["switchover", "failover"])
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ((), "several Patroni clusters: shop (shop-1, shop-2); books (books-1, books-2)"),
        (("--cluster", "toys"), "has no cluster toys"),
        (("--to", "toys-1"), "there is no member toys-1"),
    ],
)
def test_an_unclear_cluster_is_refused(
    stack: Stack, command: str, options: Sequence[str], error: str
) -> None:
    assert error in stack.run(command, "--yes", *options, code=2).stderr


@pytest.mark.parametrize(("to", "cluster"), [("books-2", None), (None, "books")])
def test_a_switchover_asks_only_the_named_cluster(
    stack: Stack, to: str | None, cluster: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    def view_of(members: Sequence[PatroniMember]) -> ClusterView:
        leader = ClusterMember(members[0].name, "leader", "running")
        standbys = (ClusterMember(member.name, "replica", "streaming") for member in members[1:])
        return ClusterView(members[0].scope, (leader, *standbys))

    monkeypatch.setenv("HOME", str(stack.folder / "home"))
    monkeypatch.setattr(switchover, "view_of", view_of)
    monkeypatch.setattr(switchover, "awaits_promotion", lambda *_: False)
    asked: list[tuple[str, ...]] = []
    switchover.switchover(
        stack.file, to, accept=lambda *names: bool(asked.append(names)), cluster=cluster
    )
    assert asked == [("books-1", "books-2")]


def test_a_member_of_a_second_site_is_named_by_its_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    members = {machine: Mock() for machine in ("postgres-1", "postgres-2")}
    members["postgres-2"].name = "west-postgres-2"
    leader = ClusterMember("west-postgres-1", "standby_leader", "streaming")
    view = ClusterView("west", (leader, ClusterMember("west-postgres-2", "replica", "streaming")))
    monkeypatch.setattr(switchover, "open_session", MagicMock())
    monkeypatch.setattr(switchover, "chosen_cluster", lambda *_: Mock(members=members))
    monkeypatch.setattr(switchover, "view_of", lambda _: view)
    monkeypatch.setattr(switchover, "awaits_promotion", lambda *_: False)
    accept = Mock(return_value=False)
    switchover.switchover(Path("west.yaml"), "postgres-2", accept=accept)
    accept.assert_called_once_with("west-postgres-1", "west-postgres-2")
