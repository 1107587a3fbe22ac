"""A service that is taken over is reloaded only where that is needed, and safe."""

import subprocess
from dataclasses import replace
from unittest.mock import Mock

import pytest

from pgstead.platforms.local import processes
from pgstead.platforms.local.services import Services


@pytest.mark.parametrize(
    ("service", "server", "reloaded"),
    [
        ("patroni", "runs on", ["patroni"]),
        ("patroni", "is down", []),
        ("patroni", "ends meanwhile", []),
        ("agent", "runs on", []),
    ],
)
def test_only_a_patroni_that_has_adopted_its_server_is_reloaded(
    monkeypatch: pytest.MonkeyPatch, service: str, server: str, reloaded: list[str]
) -> None:
    reloads: list[str] = []
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        found = processes.find(child.pid)
        assert found is not None
        running = [] if server == "is down" else [replace(found, name=processes.POSTGRES)]

        def start_all(_services: Services, _names: list[str]) -> None:
            if server == "ends meanwhile":
                child.communicate()

        monkeypatch.setattr(Services, "processes", lambda _: running)
        monkeypatch.setattr(Services, "start_all", start_all)
        monkeypatch.setattr(Services, "reload", lambda _, name: reloads.append(name))
        Services(Mock(), "id", Mock(), Mock(), Mock(services=())).take_over(service)
    assert reloads == reloaded
