"""What extensions need besides CREATE EXTENSION."""

from __future__ import annotations

import pytest

from pgstead.errors import MissingSoftware
from pgstead.modules.base import Context, Facts
from pgstead.modules.parts.extensions import extension_packages, wanted_extensions, with_libraries
from pgstead.spec.databases import DeclaredDatabase
from support.materials import FakeMaterials

DATABASES = {
    "shop": DeclaredDatabase(extensions=("vector", "pg_cron", "pg_trgm")),
    "old": DeclaredDatabase(extensions=("postgis",), drop=True),
}


def context(platform: str, *, lacks: bool = False) -> Context:
    facts = Facts(platform, lacks_extension=lambda _name, _major: lacks)
    return Context(facts, FakeMaterials())


def packages(platform: str, major: str | None, *names: str) -> list[str]:
    found = extension_packages(context(platform), wanted_extensions(names, {}), major)
    return [one.name for one in found]


def test_packages_are_those_of_the_version() -> None:
    names = wanted_extensions(["plpython3u", "vector"], DATABASES)
    assert packages("hosts", "17", *names) == [
        "postgresql-plpython3-17",
        "postgresql-17-pgvector",
        "postgresql-17-cron",
    ]
    assert packages("local", "17", *names) == []
    with pytest.raises(MissingSoftware, match="none is chosen"):
        packages("libvirt", None, "vector")
    with pytest.raises(MissingSoftware, match="no extension vector") as error:
        extension_packages(context("local", lacks=True), {"vector": ()}, "15")
    assert "postgresql-15-pgvector" in str(error.value.hint)


def test_libraries_are_loaded_beside_those_that_are_given() -> None:
    given = {"shared_preload_libraries": "auto_explain, pgaudit", "work_mem": "4MB"}
    names = ["pg_cron", "pgaudit", "vector"]
    assert with_libraries(given, names, DATABASES) == {
        "shared_preload_libraries": "auto_explain, pgaudit, pg_cron",
        "work_mem": "4MB",
        "cron.database_name": "shop",
        "cron.use_background_workers": "on",
    }
    assert "cron.use_background_workers" not in with_libraries({"cron.host": ""}, names, {})
    assert with_libraries({}, ["pg_stat_kcache"], {}) == {
        "shared_preload_libraries": "pg_stat_statements, pg_stat_kcache"
    }
    assert with_libraries(given, ["vector"], DATABASES) == given
