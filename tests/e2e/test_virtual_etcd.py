"""An etcd that serves others, on a virtual machine that really boots: its snapshot comes back."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.image.cache import usual_image
from support.virtual import (
    EMULATED,
    LATE,
    PASSWORD,
    SLOW_ETCD,
    Lab,
    ground,
    lab,
    platform,
    why_not,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.timeout(3600),
]

REPOSITORY = "/var/lib/etcd-backup/repository"
"""A folder of the machine's own disk stands in for one that others reach."""


@pytest.fixture
def up(folder: Path) -> Iterator[Lab]:
    with ground() as daemon, lab(daemon, folder, "etcd") as made:
        root = {"bootstrap": True, "root_password": "${passwords.root}"}
        keys = {
            "source": "etcd-server",
            "name": "etcd-1",
            "ca": "ca",
            "etcd": {"client_cert_auth": False, "bcrypt_cost": 4, **SLOW_ETCD},
            "authentication_bootstrap": root,
            "cluster": {
                "initial_token": "keys",
                "initial_members": [{"name": "etcd-1", "ip": "${modules.etcd-1.ip}"}],
            },
            **EMULATED,
        }
        authority = {"certificate": made.authority.certificate, "key": made.authority.key}
        made.write(
            {
                "name": made.stack.name,
                "platform": platform(usual_image(say=print).image),
                "certificate_authorities": {"ca": authority},
                "passwords": {"root": {"value": f"{PASSWORD}-root"}},
                "backup": {"repository": {"folder": REPOSITORY}},
                "modules": {"etcd-1": keys},
            }
        )
        made.stack.up()
        yield made


def etcdctl(up: Lab, *words: str) -> str:
    done = up.etcdctl(f"--user=root:{PASSWORD}-root", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_deleted_key_comes_back(up: Lab) -> None:
    file = str(up.stack.file)
    etcdctl(up, "put", "/kept", "here")
    (found,) = up.stack.json("backup", file)
    assert found["taken"][-1]["revision"] > 1
    etcdctl(up, "del", "/kept")
    up.stack.run("etcd", "restore", file, "--latest", "--yes")
    assert etcdctl(up, "get", "/kept").split() == ["/kept", "here"]
    up.stack.becomes_whole(LATE)
    assert up.plan() == {}
