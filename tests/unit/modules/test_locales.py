"""Data keeps the locale that it was made with."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import pytest

from pgstead.errors import MissingSoftware
from pgstead.machine import Machine
from pgstead.modules.base import Context, Facts
from pgstead.modules.parts.locales import Locale, chosen_locale
from pgstead.modules.parts.postgresql import Data
from support.materials import FakeMaterials

Tree = dict[str, Any]
Make = Callable[..., Machine]

DATA = Data("patroni.main", "postgres-1", "/data")
NOTE = "/etc/patroni/locale"
MADE: Mapping[str, str] = {"patroni.main": "ready"}


def chosen(
    wanted: str | None,
    materials: FakeMaterials,
    *,
    made: Mapping[str, str] = MADE,
    files: Mapping[str, str] | None = None,
    major: str | None = "15",
    lacks: tuple[str, str] | None = None,
) -> Locale:
    context = Context(
        Facts("local", lacks_locale=lambda _locale, _major: lacks),
        materials,
        look=lambda _machine, path: (files or {}).get(path),
        recorded=made.get,
    )
    return chosen_locale(context, wanted, DATA, major, NOTE)


@pytest.mark.parametrize(
    ("wanted", "major", "options"),
    [
        (None, "13", {"locale": "C", "lc-ctype": "C.UTF-8"}),
        (None, None, {"locale": "C", "lc-ctype": "C.UTF-8"}),
        ("C", "17", {"locale": "C"}),
        ("de_DE.UTF-8", "18", dict.fromkeys(("lc-collate", "lc-ctype"), "de_DE.UTF-8")),
        ("icu:de", "15", {"lc-ctype": "C.UTF-8", "locale-provider": "icu", "icu-locale": "de"}),
        (None, "17", {"locale-provider": "builtin", "builtin-locale": "C.UTF-8"}),
    ],
)
def test_a_new_cluster_gets_what_is_asked_for(
    wanted: str | None, major: str | None, options: dict[str, str]
) -> None:
    made = chosen(wanted, FakeMaterials(), made={}, major=major)
    assert options.items() <= made.options.items()
    assert made.options["locale"] == "C", "messages stay English"


def test_a_cluster_from_before_there_was_a_choice_stays_as_it_is() -> None:
    materials = FakeMaterials()
    for _ in range(2):
        found = chosen(None, materials)
        assert (found.options, found.refused) == ({"locale": "C"}, ())


def test_another_one_than_the_data_has_is_refused() -> None:
    materials = FakeMaterials()
    chosen("icu:de", materials, made={})
    assert chosen("icu:de", materials).refused == ()
    reason, way = chosen("icu:sv", materials).refused
    assert "made with the locale icu:de, which cannot become icu:sv" in reason
    assert "go back to locale icu:de" in way
    assert chosen(None, materials).name == "icu:de"


def test_it_can_be_corrected_until_there_is_data() -> None:
    materials = FakeMaterials()
    begun = {"patroni.main": "creating"}
    chosen("de_AT.UTF-8", materials, made=begun)
    assert chosen("de_DE.UTF-8", materials, made=begun).name == "de_DE.UTF-8"
    there = {"/data/PG_VERSION": "15\n"}
    assert chosen("de_AT.UTF-8", materials, made=begun, files=there).refused


def test_after_a_lost_state_the_machine_tells() -> None:
    there = {"/data/PG_VERSION": "15\n"}
    assert chosen(None, FakeMaterials(), made={}, files=there).name == "C"
    there[NOTE] = "de_DE.UTF-8\n"
    assert chosen(None, FakeMaterials(), made={}, files=there).name == "de_DE.UTF-8"


def test_what_the_machine_lacks_is_refused_before_anything_is_made() -> None:
    lacks = ("this machine does not have it", "Run locale-gen.")
    with pytest.raises(
        MissingSoftware, match=r"^locale: de_DE\.UTF-8 cannot be used: this m"
    ) as told:
        chosen("de_DE.UTF-8", FakeMaterials(), made={}, lacks=lacks)
    assert told.value.hint == "Run locale-gen."
    assert chosen("de_DE.UTF-8", FakeMaterials(), lacks=lacks).refused
    with pytest.raises(MissingSoftware, match="icu:de needs PostgreSQL 15 or newer, and 14"):
        chosen("icu:de", FakeMaterials(), made={}, major="14")


def test_a_guest_makes_the_locale_before_postgresql_starts(make: Make, patroni: Tree) -> None:
    patroni["postgres"]["locale"] = "de_DE.utf8"
    software = make(patroni, platform="libvirt").software
    assert "locales" in {package.name for package in software.packages}
    script = next(one for one in software.files if one.path.endswith("/make-locale"))
    assert "locale=de_DE.UTF-8\n" in script.content
    assert "make-locale" in {command.name for command in software.setup}
    paths = [folder.path for folder in software.directories]
    assert len(paths) == len(set(paths))
    here = make(patroni).software
    assert not {"make-locale"} & {command.name for command in here.setup}
