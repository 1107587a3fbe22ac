"""What a cloud lacks, and how it is put right."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

pytest.importorskip("openstack")

from keystoneauth1 import exceptions as identity
from openstack.compute.v2.flavor import Flavor
from openstack.exceptions import ForbiddenException

from pgstead.operations.lifecycle import doctor as operation
from pgstead.operations.lifecycle.init import stack_text
from pgstead.platforms.finding import Finding
from pgstead.platforms.openstack import connection
from pgstead.platforms.openstack.doctor import SERVERS, doctor
from pgstead.spec.openstack import OpenStackPlatform as Settings
from support.openstack.fake import GIVEN, FakeCloud


def looked(cloud: FakeCloud, instances: int = -1, used: int = 0, **more: Any) -> dict[str, Finding]:
    there: Any = cloud
    cloud.set_quotas(used, instances=instances)
    cloud.block_storage.volumes.return_value = []
    settings = Settings.model_validate({**GIVEN, "delivery": "user_data", **more})
    return {one.name: one for one in doctor(settings, lambda: there)}


def open_cloud() -> FakeCloud:
    cloud: Any = FakeCloud()
    cloud.authorize = mock.Mock(return_value="token")
    cloud.close = mock.Mock()
    return cloud


def test_a_cloud_that_has_everything() -> None:
    cloud = open_cloud()
    found = looked(cloud)
    assert all(one.ok for one in found.values()), found
    assert found["quota of servers"].found == "unlimited"
    assert {"network inside", "image debian", "flavor small", "compute (nova)"} <= found.keys()
    assert cloud.close.called


def test_who_is_not_let_in_is_told_so_and_nothing_else() -> None:
    cloud: Any = open_cloud()
    cloud.authorize.side_effect = identity.Unauthorized("no")
    (found,) = looked(cloud).values()
    assert not found.ok
    assert "refuses the credentials" in found.found
    assert "clouds.yaml" in str(found.hint)


def test_names_that_are_not_there_and_quotas_that_are_too_small() -> None:
    found = looked(open_cloud(), instances=10, used=5, flavor="smal")
    lacking = {name: one for name, one in found.items() if not one.ok}
    assert lacking.keys() == {"flavor smal", "quota of servers"}
    assert "did you mean small?" in str(lacking["flavor smal"].hint)
    assert lacking["quota of servers"].found == "8 needed, 5 of 10 free"


def test_a_service_that_does_not_answer_is_named() -> None:
    cloud = open_cloud()
    cloud.image.images.side_effect = identity.EndpointNotFound("image endpoint not found")
    found = looked(cloud)
    assert not found["image (glance)"].ok
    assert "network inside" not in found, "there is no use in looking on"


def test_quotas_that_the_cloud_does_not_show_stop_nothing() -> None:
    cloud = open_cloud()
    unregistered = looked(cloud, instances=0)["quota of servers"]
    cloud.compute.get.side_effect = ForbiddenException("Policy does not allow it")
    hidden = looked(cloud)["quotas of nova"]
    assert (unregistered.ok, unregistered.advice, hidden.ok, hidden.advice) == (True,) * 4


EXAMPLE = (Path(__file__).parents[3] / "examples/openstack.yaml").read_text()
DEFAULT_QUOTAS = {
    **dict.fromkeys(("instances", "server_groups", "server_group_members"), 10),
    **dict.fromkeys(("volumes", "security_group"), 10),
    "cores": 20,
    "ram": 51200,
    "gigabytes": 1000,
    "port": 500,
    "security_group_rule": 100,
}
"""Those of nova, cinder and neutron."""


@pytest.mark.parametrize(
    ("text", "lacking"),
    [
        (stack_text("openstack", "shop"), set()),
        (EXAMPLE, set()),
        (EXAMPLE.replace("m1.large", "m1.xlarge"), {"quota of cores", "quota of memory in MiB"}),
    ],
    ids=["init", "example", "larger"],
)
def test_the_first_stacks_fit_the_default_quotas(
    text: str, lacking: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud = open_cloud()
    cloud.set_quotas(**DEFAULT_QUOTAS)
    cloud.compute.flavors.return_value = [
        Flavor(id=size, name=f"m1.{size}", vcpus=cores, ram=2048 * cores, disk=20 * cores)
        for size, cores in {"small": 1, "medium": 2, "large": 4, "xlarge": 8}.items()
    ]
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setattr(connection, "_connect", lambda _: cloud)
    for key, name in {"image": "debian", "network": "inside", "key_pair": "mine"}.items():
        text = re.sub(rf"(?m)^  {key}: .*", f"  {key}: {name}", text)
    (tmp_path / "stack.yaml").write_text(text)
    findings = operation.doctor(None, tmp_path / "stack.yaml", fix=False, say=print)
    assert {finding.name for finding in findings if not finding.ok} == lacking, findings
    quotas = [finding.found for finding in findings if finding.name.startswith("quota of")]
    assert (len(quotas), quotas[0]) == (len(DEFAULT_QUOTAS), f"{SERVERS} needed, 10 of 10 free")
