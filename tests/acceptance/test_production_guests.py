"""The production scenario on libvirt and on OpenStack, whose machines boot as containers."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest

pytest.importorskip("libvirt")

import libvirt
import psycopg

from pgstead.waiting import wait
from support import containers
from support.ledger import writing
from support.libvirt import Libvirtd, libvirtd
from support.members import members, session_of
from support.openstack.door import door
from support.openstack.hypervisor import MEMORY, Hypervisor, booting
from support.openstack.lab import Lab
from support.openstack.project import GATEWAY, NAME, Project, project_in
from support.production import Production, in_production, page_stack_file
from support.production_steps import STEPS
from support.stack import LONG_STALL, Stack, stack_in
from support.stalled_clients import stalled_clients

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.skipif(containers.why_not() is not None, reason=str(containers.why_not())),
    pytest.mark.timeout(3000),  # the image may have to be built first
]


class Guests:
    """What both platforms have in common, as a `support.production.Platform`."""

    def __init__(self, daemon: Libvirtd) -> None:
        self.daemon = daemon
        self.environment = {"XDG_RUNTIME_DIR": str(daemon.folder)}

    def adapt(self, document: dict[str, Any]) -> None:
        document["cluster"]["load_balancer"]["members"] = 2
        document["cluster"] |= {
            "etcd": {"members": 1},  # no step takes one of its machines away
            "machines": {"install_dependencies": False},
            "timings": LONG_STALL,  # other tests run beside this one
        }

    def run(self, stack: Stack, machine: str, *argv: str) -> None:
        with patch.dict(os.environ, stack.environment), session_of(stack) as session:
            done = session.platform.reach(machine).run(argv)
        assert done.code == 0, done


class Libvirt(Guests):
    """Containers in a network that exists before the stack, since the bucket is there."""

    gateway = "10.99.0.1"

    def __init__(self, daemon: Libvirtd, connection: Any, image: str) -> None:
        super().__init__(daemon)
        self.connection = connection
        self.settings = containers.platform(daemon, image)
        del self.settings["networks"]
        connection.networkDefineXML(
            f"<network><name>{self.settings['network']}</name>"
            f"<ip address='{self.gateway}' prefix='24'/></network>"
        ).create()

    def adapt(self, document: dict[str, Any]) -> None:
        super().adapt(document)
        document["platform"] = self.settings | {"addresses": "10.99.0.10-10.99.0.40"}
        document["cluster"]["load_balancer"]["virtual_ip"] = "10.99.0.100"
        for role in ("postgres", "etcd", "load_balancer"):
            document["cluster"][role]["machine"] = {"memory": MEMORY, "vcpus": 1}

    def power_off(self, stack: Stack, machine: str) -> None:
        containers.cut_power(self.daemon, self.connection.lookupByName(machine))

    def power_on(self, stack: Stack, machine: str) -> None:
        self.connection.lookupByName(machine).create()


class OpenStack(Guests):
    """Servers that nova starts and stops. Clients know both load balancers."""

    gateway = GATEWAY

    def __init__(self, hypervisor: Hypervisor, project: Project) -> None:
        super().__init__(hypervisor.daemon)
        self.hypervisor = hypervisor
        self.compute = project.member.compute
        self.environment["OS_CLIENT_CONFIG_FILE"] = str(project.lab.clouds_file)

    def adapt(self, document: dict[str, Any]) -> None:
        super().adapt(document)
        document["platform"] = {
            "kind": "openstack",
            "cloud": "member",
            **dict.fromkeys(("image", "flavor", "network"), NAME),
            "allowed_networks": [f"{GATEWAY}/32"],
        }
        document["cluster"]["postgres"]["watchdog"] = "off"  # containers have none of their own

    def power_off(self, stack: Stack, machine: str) -> None:
        server = self.compute.find_server(machine)
        self.compute.stop_server(server)
        wait(lambda: server.id not in self.hypervisor.consoles, deadline=120, what="the power-off")

    def power_on(self, stack: Stack, machine: str) -> None:
        self.compute.start_server(self.compute.find_server(machine))


@contextmanager
def on_libvirt(root: Path) -> Iterator[Libvirt]:
    with (
        libvirtd() as daemon,
        daemon.network(),
        closing(libvirt.open(daemon.containers)) as connection,
    ):
        yield Libvirt(daemon, connection, containers.offered(daemon, root))


@contextmanager
def on_openstack(root: Path, lab: Lab) -> Iterator[OpenStack]:
    with (
        libvirtd() as daemon,
        door(lab, daemon.network),
        daemon.network(),
        project_in(lab, memory=MEMORY) as project,
        booting(lab, daemon, root) as hypervisor,
    ):
        yield OpenStack(hypervisor, project)


@pytest.fixture(scope="module", params=["libvirt", "openstack"])
def production(request: pytest.FixtureRequest) -> Iterator[Production]:
    root = containers.unpacked()
    if request.param == "libvirt":
        lab = on_libvirt(root)
    else:
        lab = on_openstack(root, request.getfixturevalue("openstack_lab"))
    with lab as platform, TemporaryDirectory(prefix="pgstead-") as folder:
        with in_production(Path(folder), platform, page_stack_file()) as running:
            yield running
        running.stack.run("destroy", "--yes", "--delete-data")


def test_a_cluster_from_user_data_outlives_idle_clients_and_its_leader(
    openstack_lab: Lab, own_folder: Path
) -> None:
    """The other steps need a way into the servers."""
    with (
        on_openstack(containers.unpacked(), openstack_lab) as cloud,
        stack_in(own_folder, "t-user-data", environment=cloud.environment, deadline=1200) as stack,
    ):
        document: dict[str, Any] = {"cluster": {"postgres": {}, "load_balancer": {}}}
        cloud.adapt(document)
        stack.write(document["cluster"], platform=document["platform"] | {"delivery": "user_data"})
        stack.up()
        assert stack.plan() == {}
        name, dsn = stack.leader(), stack.dsn("--for", "libpq", "--with-password")
        with patch.dict(os.environ, stack.environment):
            servers = members(stack)
        leader, balancer = servers.postgres[name], servers.balancer
        with writing(dsn) as ledger:
            with (
                stalled_clients((leader.address, leader.api_port), 400),
                stalled_clients((balancer.address, balancer.port), 400),
                psycopg.connect(dsn) as session,
            ):
                session.execute("SELECT pg_sleep(20)")  # longer than three failed checks
                ledger.goes_on()
            assert ledger.errors == []
            cloud.power_off(stack, name)
            ledger.goes_on(rows=10)
            assert ledger.lost() == ()


@pytest.mark.parametrize("step", STEPS)
def test_step(production: Production, step: Callable[[Production], None]) -> None:
    production.stack.becomes_whole()
    step(production)
