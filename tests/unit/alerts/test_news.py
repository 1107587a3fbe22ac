"""What is told when: not what passes soon, once at the beginning, once a day, once at the end."""

from pgstead.agent.alerts.news import (
    ALERT_DELAY,
    LEADERLESS,
    URGENT_DELAY,
    AlertKind,
    Remembered,
    after_telling,
    due_alerts,
    problem_key,
    remembered,
)
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.limits import A_DAY
from pgstead.agent.health.problems import IS_PAUSED, NO_STANDBY

DOWN = Finding("postgres-2: does not answer", "postgres-2")
LEADERLESS = Finding("Patroni has no leader", LEADERLESS)
FULL = Finding("postgres-2: the disk at /srv is full", "postgres-2 disk /srv")


def after(looks: list[tuple[float, list[Finding]]], memory: Remembered | None = None) -> Remembered:
    """The memory after looks at those times."""
    known = dict(memory or {})
    for at, problems in looks:
        known = remembered(known, problems, at)
    return known


def lines(memory: Remembered, now: float) -> list[str]:
    return [line for one in due_alerts("shop", memory, now) for line in one.text.splitlines()]


def all_told(memory: Remembered, now: float) -> Remembered:
    for message in due_alerts("shop", memory, now):
        memory = after_telling(memory, message, now)
    return memory


def test_what_passes_soon_is_never_told() -> None:
    memory = after([(1000, [DOWN]), (1000 + ALERT_DELAY - 1, [DOWN])])
    assert lines(memory, 1000 + ALERT_DELAY - 1) == []
    assert after([(1000 + ALERT_DELAY + 5, [])], memory) == {}


def test_a_missing_leader_is_told_sooner() -> None:
    memory = after([(1000, [DOWN, LEADERLESS]), (1000 + URGENT_DELAY, [DOWN, LEADERLESS])])
    assert lines(memory, 1020) == ["shop: Patroni has no leader (since 1970-01-01 00:16:40 UTC)"]
    assert len(lines(after([(1000 + ALERT_DELAY, [DOWN, LEADERLESS])], memory), 1100)) == 2


def test_what_is_over_says_from_when_to_when() -> None:
    memory = after([(1000, [DOWN]), (1060, [DOWN]), (1065, [])])
    (line,) = lines(memory, 5000)
    assert line.startswith("shop: over: postgres-2: does not answer (from 1970-01-01 00:16:40 UTC")
    assert line.endswith(" to 1970-01-01 00:17:45 UTC)")


def test_it_is_told_once_then_daily_and_when_it_is_over() -> None:
    start = 1000 + ALERT_DELAY
    memory = all_told(after([(1000, [DOWN]), (start, [DOWN])]), start)
    assert lines(memory, start + A_DAY - 1) == []
    (reminder,) = due_alerts("shop", memory, start + A_DAY)
    assert reminder.kind is AlertKind.REMINDER
    assert reminder.text.startswith("shop: still: postgres-2: does not answer")
    memory = after([(start + 100, [])], memory)
    assert lines(memory, start + 100) == []
    (over,) = due_alerts("shop", memory, start + 100 + ALERT_DELAY)
    assert over.kind is AlertKind.OVER
    assert after_telling(memory, over, start + 200) == {}


def test_a_problem_that_comes_and_goes_is_one() -> None:
    memory = all_told(after([(1000, [DOWN]), (1100, [DOWN])]), 1100)
    for at in range(1110, 2000, 20):
        memory = after([(at, []), (at + 10, [DOWN])], memory)
        assert lines(memory, at + 10) == []


def test_other_figures_are_no_other_problem() -> None:
    first = Finding("the disk at /srv is nearly full: 9 MB are free", "db disk /srv")
    later = Finding("the disk at /srv is full: 3 MB are free", "db disk /srv")
    memory = all_told(after([(1000, [first]), (1100, [first])]), 1100)
    memory = after([(1200, [later])], memory)
    assert lines(memory, 1300) == []
    assert lines(memory, 1100 + A_DAY) == [f"shop: still: {later} (since 1970-01-01 00:16:40 UTC)"]
    assert lines(after([(1300, [])], memory), 1400)[0].startswith(f"shop: over: {first} (from")


def test_a_key_stays_while_the_words_change() -> None:
    memory, keys = after([(1000, [FULL]), (1100, [FULL])]), []
    reworded = Finding("postgres-2: the disk at /srv is nearly full", FULL.subject)
    for now, problems in ((1100, [FULL]), (A_DAY * 2, [reworded]), (A_DAY * 3, [])):
        memory = after([(now, problems)], memory)
        (message,) = due_alerts("shop", memory, now + ALERT_DELAY)
        keys += [(message.kind, incident.key) for incident in message.incidents]
        memory = after_telling(memory, message, now)
    assert keys == [(kind, "shop:postgres-2:disk:/srv") for kind in ("problem", "reminder", "over")]


def test_keys_are_short_words_that_tell_problems_apart() -> None:
    assert problem_key("shop", "shop", "leader") == problem_key("shop", "", "leader")
    assert problem_key("shop", "orders", "leader") == "shop/orders:leader"
    assert problem_key("shop", "", IS_PAUSED) == "shop:paused"
    assert problem_key("shop", "", NO_STANDBY) == "shop:synchronous-standby"
    keys = {problem_key("shop", "", name) for name in ("a b", "a:b", "ä" * 99, "ä" * 99 + "b")}
    assert (len(keys), max(map(len, keys))) == (4, 200)


def test_what_cannot_be_seen_is_not_over() -> None:
    """Nobody can look at the disk of a machine that is down."""
    memory = all_told(after([(1000, [FULL]), (1100, [FULL])]), 1100)
    memory = after([(1200, [DOWN]), (2000, [DOWN])], memory)
    assert lines(memory, 2000) == [
        "shop: postgres-2: does not answer (since 1970-01-01 00:20:00 UTC)"
    ]


def test_one_message_tells_everything_of_its_kind() -> None:
    memory = after([(1000, [DOWN, FULL]), (1100, [DOWN, FULL])])
    (message,) = due_alerts("shop", memory, 1100)
    assert (message.kind, len(message.text.splitlines())) == (AlertKind.PROBLEM, 2)
    assert message.subjects == ("postgres-2", "postgres-2 disk /srv")
