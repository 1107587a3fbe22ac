"""Two clusters in one stack, each with its own certificate authority."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from pgstead.certificates import make_authority, signed_by
from support.stack import Stack

pytestmark = pytest.mark.slow

AUTHORITIES = {scope: make_authority(scope, "user") for scope in ("shop", "books")}


def two_clusters(folder: Path, **authority_of: str) -> Stack:
    modules: dict[str, Any] = {}
    for scope, ca in authority_of.items():
        modules[scope] = {
            "source": "patroni-server",
            "name": f"{scope}-1",
            "ca": ca,
            "postgres": {"superuser_password": "made-up-1", "replicator_password": "made-up-2"},
            "etcd": {"endpoints": ["127.0.0.9:2379"]},
            "patroni": {"scope": scope},
        }
        modules[f"{scope}-lb"] = {
            "source": "postgres-load-balancer",
            "name": f"{scope}-lb",
            "ca": ca,
            "haproxy": {
                "members": [{"name": f"{scope}-1", "ip": f"${{modules.{scope}.ip}}"}],
                "metrics": {"password": "made-up-3"},
            },
        }
    given = {
        name: {"certificate": one.certificate, "key": one.key} for name, one in AUTHORITIES.items()
    }
    made = Stack(folder, "two")
    made.write(platform={"kind": "memory"}, certificate_authorities=given, modules=modules)
    made.up()
    return made


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Stack:
    return two_clusters(tmp_path_factory.mktemp("two"), shop="shop", books="books")


@pytest.mark.parametrize("scope", AUTHORITIES)
def test_an_operators_certificate_is_for_the_named_cluster(stack: Stack, scope: str) -> None:
    issued = stack.json("certificate", "--operator", "--cluster", scope, "--output", scope)
    assert signed_by(Path(issued["certificate"]).read_text(), AUTHORITIES[scope].certificate)
    assert Path(issued["ca"]).read_text() == AUTHORITIES[scope].certificate


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (("--operator",), "different certificate authorities: shop, books"),
        (("--operator", "--cluster", "toys"), "has no cluster toys"),
        (("--role", "app", "--cluster", "shop"), "only for --operator"),
        (("--role", "app"), "only for a stack with one PostgreSQL"),
    ],
)
def test_no_cluster_is_guessed(stack: Stack, options: tuple[str, ...], error: str) -> None:
    assert error in stack.run("certificate", *options, code=2).stderr


def scraped_with(stack: Stack) -> Path:
    (job,) = yaml.safe_load(stack.run("metrics", "--scrape").stdout)["scrape_configs"]
    return Path(job["tls_config"]["ca_file"])


def test_prometheus_trusts_every_load_balancer(stack: Stack) -> None:
    file = scraped_with(stack)
    assert file.name == "metrics-ca.crt"
    assert file.read_text() == "".join(one.certificate for one in AUTHORITIES.values())


def test_clusters_of_one_authority_need_no_choice(tmp_path: Path) -> None:
    stack = two_clusters(tmp_path, shop="shop", books="shop")
    stack.run("certificate", "--operator")
    assert scraped_with(stack).name == "ca.crt"
