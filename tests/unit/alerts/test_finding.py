"""A finding's fields, and the subjects by which earlier releases and receivers know it."""

import copy
from importlib import import_module

import pytest

from pgstead.agent.backups.repository_names import FIRST, SECOND
from pgstead.agent.health.backups import backup_finding
from pgstead.agent.health.checks import checks_failed, sorts_differently
from pgstead.agent.health.clusters import leaderless_problem
from pgstead.agent.health.facts import NO_ANSWER, Facts, MachineFacts
from pgstead.agent.health.finding import NOTICE, Finding, stored_finding
from pgstead.agent.health.problems import (
    IS_PAUSED,
    Disk,
    disk_warning,
    lost_slot,
    rollback_problem,
)
from pgstead.agent.health.rules import findings, takeover_problem
from pgstead.operations.common.results import Status

OF_A_PLACE = {
    "db": findings(Facts((MachineFacts("db", answer=NO_ANSWER),)))[0],
    "db backups": backup_finding("db", FIRST, "cannot be listed"),
    "db backups-second late": backup_finding("db", SECOND, "the last one is old", "late"),
    "db disk /srv/my data filling": disk_warning(Disk("/srv/my data", 100, 5), "fills").on("db"),
    "db slot cdc": lost_slot("db", "cdc", "a restore"),
    "db takeover": takeover_problem("db", ["no watchdog"]),
}
IN_A_SERVER = {
    "db checks": checks_failed("db", "timeout", "FILE"),
    "db checks collations": sorts_differently("db", "FILE"),
}
OTHERS = {
    "leader": leaderless_problem([]),
    "shop way back": rollback_problem("16", "its time is over", "shop"),
    "Patroni is paused: no failover will happen": IS_PAUSED,
}


@pytest.mark.parametrize(("subject", "finding"), (OF_A_PLACE | IN_A_SERVER | OTHERS).items())
def test_subjects_are_those_of_earlier_releases(subject: str, finding: Finding) -> None:
    stored = stored_finding(subject, str(finding))
    assert (finding.subject, stored.subject, stored) == (subject, subject, finding)
    assert finding.in_server == stored.in_server == (subject in IN_A_SERVER)
    if subject in OF_A_PLACE:
        assert (stored.machine, stored.check) == ("db", finding.check)


def test_a_finding_is_its_sentence_and_survives_a_copy() -> None:
    found = Finding("it is slow", "speed", "wait", severity=NOTICE).on("a", "b")
    for finding in (found, copy.deepcopy(found)):
        assert finding == "a, b: it is slow; wait"
        assert (finding.check, finding.machine, finding.severity) == ("speed", "a", NOTICE)
        assert (finding.text, finding.hint) == ("a, b: it is slow", "wait")


def test_programs_for_earlier_releases_may_give_problems_and_sentences() -> None:
    released = import_module("pgstead.clusters.condition")
    problem = released.Problem("there is no leader", "leader")
    assert problem.about == released.about(problem) == "leader"
    status = Status("shop", "local", (), (problem, "a sentence"), notices=("a note",))
    assert status.leaderless
    assert [finding.severity for finding in status.findings] == ["problem", "problem", "notice"]
