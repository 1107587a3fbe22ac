"""`doctor` calls only those systems tested on which pgstead was run."""

import pytest

from pgstead.platforms.hosts import doctor


@pytest.mark.parametrize(
    ("release", "expected"),
    [
        ("debian 12", (True, "System", None)),
        ("ubuntu 24.04", (True, "System (not tested)", None)),
        ("fedora 41", (False, "System", "pgstead is tested on debian 12, debian 13")),
    ],
)
def test_a_hosts_system(release: str, expected: tuple[bool, str, str | None]) -> None:
    findings = doctor._own("db1", doctor.Host(release, "System", 0, 0, "UTC", 0.0), "/srv")
    (system,) = (one for one in findings if one.name == "db1: system")
    assert (system.ok, system.found, system.hint) == expected
