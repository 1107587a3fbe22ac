"""What PostgreSQL runs with is compared by value, and what it did not take has a name."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pgstead.clients.postgres import Configuration, Line, Parameter
from pgstead.clusters.postgres import content
from pgstead.clusters.postgres import parameters as in_effect

MEMORY = Parameter("4096", "4MB", "integer", "kB")
BLOCKS = Parameter("32768", "256MB", "integer", "8kB")
SWITCH = Parameter("on", "on", "bool")
CHOICE = Parameter("try", "try", "enum")
TEXT = Parameter("Etc/UTC", "Etc/UTC", "string")


@pytest.mark.parametrize(
    ("wanted", "there", "same"),
    [
        ("4MB", MEMORY, True),
        ("4096", MEMORY, True),
        ("4096kB", MEMORY, True),
        ("64M", MEMORY, False),
        ("4mb", MEMORY, False),
        ("262144kB", BLOCKS, True),
        ("0.25GB", BLOCKS, True),
        ("1GB", BLOCKS, False),
        ("0.90", Parameter("0.9", "0.9", "real"), True),
        ("1500us", Parameter("1.5", "1.5ms", "real", "ms"), True),
        ("4GB", Parameter("4096", "4GB", "integer", "MB"), True),
        ("0640", Parameter("0640", "0640", "integer"), True),
        ("True", SWITCH, True),
        ("yes", SWITCH, True),
        ("off", SWITCH, False),
        ("Try", CHOICE, True),
        ("on", CHOICE, False),
        ("Etc/UTC", TEXT, True),
    ],
)
def test_another_spelling_is_the_same_value(wanted: str, there: Parameter, *, same: bool) -> None:
    assert in_effect.alike(wanted, there.value, there) is same


def differences(name: str, wanted: str, seen: Configuration, *, waiting: bool = True) -> list[str]:
    return [str(one) for one in in_effect.differences({name: wanted}, seen, waiting=waiting)]


def test_what_patroni_dropped() -> None:
    assert differences("work_mem", "64M", Configuration({"work_mem": MEMORY})) == [
        "work_mem is 4MB, not 64M"
    ]
    assert differences("jot", "1", Configuration({})) == ["jot is unknown, not 1"]


def test_what_postgresql_refused() -> None:
    line = Line("Europe/Berln", "setting could not be applied")
    seen = Configuration({"timezone": TEXT}, {"timezone": line})
    assert differences("timezone", "Europe/Berln", seen) == [
        "timezone is Etc/UTC, not Europe/Berln (PostgreSQL refuses it)"
    ]
    assert list(in_effect.refused(seen, {"timezone"})) == []
    assert list(in_effect.refused(seen, ())) == [
        "timezone = Europe/Berln: setting could not be applied"
    ]


def test_what_the_command_line_gives_no_file_replaces() -> None:
    """As in an image of PostgreSQL: its own file says 100, which a running server cannot take."""
    given = Parameter("33", "33", "integer", source="command line")
    line = Line("100", "setting could not be applied")
    seen = Configuration({"max_connections": given}, {"max_connections": line})
    assert list(in_effect.refused(seen, ())) == []


def test_what_waits_for_a_restart_is_told_apart() -> None:
    seen = Configuration(
        {"shared_buffers": replace(BLOCKS, pending_restart=True)},
        {"shared_buffers": Line("1GB", "setting could not be applied")},
    )
    assert differences("shared_buffers", "1GB", seen) == [
        "shared_buffers is 256MB, not 1GB (it waits for a restart)"
    ]
    assert differences("shared_buffers", "1GB", seen, waiting=False) == []
    assert list(in_effect.refused(seen, ())) == []


@pytest.mark.parametrize(
    ("name", "wanted", "there"),
    [
        # The one who asks has a value of its own.
        ("statement_timeout", "60s", Parameter("30000", "30s", "integer", "ms", "client")),
        # The server keeps another spelling, or chooses the value by itself.
        ("datestyle", "iso, dmy", Parameter("ISO, DMY", "ISO, DMY", "string")),
        ("wal_buffers", "-1", Parameter("512", "4MB", "integer", "8kB")),
        # An extension that is not loaded has no parameters yet.
        ("pg_stat_statements.track", "all", None),
    ],
)
def test_the_servers_file_tells_where_the_value_does_not(
    name: str, wanted: str, there: Parameter | None
) -> None:
    parameters = {name: there} if there else {}
    assert differences(name, wanted, Configuration(parameters, {name: Line(wanted)})) == []
    refused = Configuration(parameters, {name: Line(wanted, "setting could not be applied")})
    assert len(differences(name, wanted, refused)) == 1
    assert len(differences(name, wanted, Configuration(parameters))) == 1


def test_what_alter_system_set_is_told_as_that() -> None:
    seen = Configuration({"work_mem": MEMORY}, overrides={"work_mem": "4MB"})
    assert differences("work_mem", "8MB", seen) == []


def test_lines_of_pg_hba_that_are_refused() -> None:
    seen = Configuration({}, errors=("x.conf, line 3: syntax error",), access=("line 2: no such",))
    assert list(in_effect.refused(seen, ())) == [
        "x.conf, line 3: syntax error",
        "pg_hba.conf, line 2: no such",
    ]


SERVERS = {
    "pg-1": Configuration({"work_mem": MEMORY}),
    "pg-2": Configuration({"work_mem": replace(MEMORY, value="65536", shown="64MB")}),
}


def test_a_plan_names_who_runs_otherwise() -> None:
    wanted = {"work_mem": "64MB"}
    seen = dict(content.in_use(SERVERS, wanted, {"work_mem": "65536kB"}))
    assert seen == {"runs:work_mem": "4MB on pg-1", "refused": "none"}
    nothing = {"runs:work_mem": "64MB", "refused": "none"}
    assert dict(content.in_use({}, wanted, {"work_mem": "64MB"})) == nothing
    yet_to_be_given = content.in_use(SERVERS, wanted, {"work_mem": "4MB"})
    assert dict(yet_to_be_given) == nothing, "Patroni's settings change first, and tell of it"


def test_a_server_of_its_own_is_judged_by_its_files() -> None:
    (seen,) = (replace(SERVERS["pg-1"], lines={"work_mem": Line("64MB")}),)
    assert dict(content.in_use({"db": seen}, {"work_mem": "64MB"}, None)) == {
        "runs:work_mem": "4MB on db",
        "refused": "none",
    }
    assert content.is_in_use("runs:work_mem")
    assert content.is_by_hand(content.REFUSED)
