"""PostgreSQL on a virtual machine that really boots: what was dropped comes back."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("libvirt")
pytest.importorskip("pycdlib")

from pgstead.image.cache import usual_image
from pgstead.waiting import wait
from support.virtual import EMULATED, PASSWORD, Lab, ground, lab, platform, why_not

pytestmark = [
    pytest.mark.real,
    pytest.mark.exhaustive,
    pytest.mark.virtual,
    pytest.mark.skipif(why_not() is not None, reason=str(why_not())),
    pytest.mark.timeout(3600),
]

REPOSITORY = "/var/lib/postgresql/backups"
"""A folder of the machine's own disk stands in for one that others reach."""

BACKUP_SECONDS = 600
"""For a backup, and for a status that lists it. Under emulation, one check can take minutes."""


@pytest.fixture
def up(folder: Path) -> Iterator[Lab]:
    with ground() as daemon, lab(daemon, folder, "backup") as made:
        server = {
            "source": "postgres-server",
            "name": "single",
            "ca": "ca",
            "postgres_user": "owner",
            "postgres_password": "${passwords.single}",
            "postgres_params": "-c 'shared_buffers=32MB'",
            **EMULATED,
        }
        authority = {"certificate": made.authority.certificate, "key": made.authority.key}
        made.write(
            {
                "name": made.stack.name,
                "platform": platform(usual_image(say=print).image),
                "certificate_authorities": {"ca": authority},
                "passwords": {"single": {"value": f"{PASSWORD}-single"}},
                "backup": {"repository": {"folder": REPOSITORY}, "verify": False},
                "modules": {"single": server},
            }
        )
        made.stack.up()
        yield made


def test_a_dropped_table_comes_back(up: Lab) -> None:
    file, owner = str(up.stack.file), ("single", "owner", "single")
    wait(
        lambda: bool(up.stack.json("backups", file)[0]["taken"]),
        deadline=BACKUP_SECONDS,
        what="a backup",
    )
    up.query(*owner, "CREATE TABLE dropped AS SELECT 5 AS n")
    up.stack.run("restore-point", file, "before")
    up.query(*owner, "DROP TABLE dropped")
    up.stack.run("restore", file, "--to-point", "before", "--yes")
    assert up.query(*owner, "SELECT n FROM dropped") == [(5,)]
    up.stack.becomes_whole(BACKUP_SECONDS)
    assert up.plan() == {}
