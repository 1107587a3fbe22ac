"""Incidents are found in a range, across members, and a time without samples is never idle."""

import random
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from io import StringIO
from pathlib import Path

import pytest
from rich.console import Console

from pgstead.agent.activity.periods import HOUR, MINUTE, SLOT, Blocking, Period, Usage, joined_key
from pgstead.agent.activity.sessions import head_of_queue
from pgstead.agent.activity.store import WEEK, Store
from pgstead.agent.activity.totals import Totals, added_totals
from pgstead.agent.timeline.entries import Entry
from pgstead.cli.inspection import with_subcommand
from pgstead.cli.inspection_load_view import show_load
from pgstead.clusters.inspection.load import Load, Span, span_of
from pgstead.console import view
from pgstead.console.facts import Facts
from pgstead.console.inside import ChosenRange, Past
from pgstead.errors import SpecError
from support.activity import CLIENT, load_of, slot_of

START = 1_800_000_000
LOCKED, BURST, FAILOVER = (START + minutes * MINUTE + 10 for minutes in (70, 78, 150))
END = START + 3 * HOUR
FACTS = Facts("shop", Path("shop.yaml"), datetime(2026, 5, 1, tzinfo=UTC))


def sampled(start: int, chance: random.Random, *, primary: bool) -> Period:
    """A primary always has about four sessions with the waits to which an incident adds one."""
    sessions = {("select usual", "CPU"): chance.randint(12, 18)} if primary else {}
    if primary:
        sessions["update hot", "Lock:transactionid"] = chance.randint(4, 8)
    if primary and LOCKED <= start < LOCKED + 35:
        sessions["select victim", "Lock:relation"] = SLOT
    if primary and BURST <= start < BURST + 15:
        sessions["select report", "CPU"] = SLOT
    period = slot_of(start, sessions, primary=primary)
    if "Lock:relation" in period.waits:
        blocking = Blocking(42, start, start + 4, SLOT, SLOT, 1, {"select victim": SLOT})
        period.blockers[joined_key("idle in transaction", "lock orders", CLIENT)] = blocking
    return period


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """`old` leads until it dies, and then `new` does."""
    folder = tmp_path_factory.mktemp("samples")
    chance = random.Random(1)
    for machine, end in (("old", FAILOVER), ("new", END)):
        with closing(Store(str(folder / machine), writes=True)) as store:
            for start in range(START, end, SLOT):
                primary = machine == "old" or start >= FAILOVER
                store.add(start - start % MINUTE, sampled(start, chance, primary=primary))
    return {machine: folder / machine for machine in ("old", "new")}


def printed(load: Load) -> str:
    output = StringIO()
    show_load(load, Console(file=output, width=200))
    return output.getvalue()


@pytest.mark.parametrize(
    "span", [span_of(END, at=LOCKED + 10 * MINUTE), Span(END - WEEK, END)], ids=["at", "week"]
)
def test_short_incidents_stand_out_from_a_higher_usual_load(
    files: dict[str, Path], span: Span
) -> None:
    load = load_of(span, **files)
    lock, burst = (peak for peak in load.peaks if peak.machine == "old")
    assert (lock.since.timestamp(), lock.until.timestamp()) == (LOCKED, LOCKED + 35)
    assert (lock.wait, lock.statement.statement) == ("Lock:relation", "select victim")
    assert (lock.blocker.pid, lock.blocker.client.seconds) == (42, 35)
    assert (burst.since.timestamp(), burst.statement.statement) == (BURST, "select report")
    assert burst.blocker is None
    assert "session 42, idle in transaction, app@shop web: blocked 1 session" in printed(load)


@pytest.mark.parametrize("since", [START, START - 12 * HOUR], ids=["minutes", "night"])
def test_two_locks_in_minutes_that_follow_each_other_are_two_peaks(
    tmp_path: Path, since: int
) -> None:
    holders = {START + 2 * MINUTE + 30: 41, START + 3 * MINUTE + 30: 42}
    with closing(Store(str(tmp_path / "db"), writes=True)) as store:
        for start in range(START, START + 10 * MINUTE, SLOT):
            pid = next((pid for at, pid in holders.items() if at <= start < at + 20), 0)
            period = slot_of(start, {("select victim", "Lock:relation"): SLOT} if pid else {})
            if pid:
                victims, is_new = {"select victim": SLOT}, start in holders
                blocking = Blocking(pid, start, start + 4, SLOT, SLOT, 1, victims, int(is_new))
                period.blockers[joined_key("active", "lock orders", CLIENT)] = blocking
            store.add(start - start % MINUTE, period)
    load = load_of(Span(since, START + 10 * MINUTE), db=tmp_path / "db")
    assert {peak.since.timestamp(): peak.blocker.pid for peak in load.peaks} == holders
    assert "session 41, active, app@shop web: blocked 1 session for 20 s\n" in printed(load)
    both = "2 transactions, the last in session 42, active, app@shop web"
    assert f"{both}: blocked 1 session for 40 s in all" in printed(load)


def test_a_blocker_has_the_state_of_most_of_its_time(tmp_path: Path) -> None:
    later = {joined_key("idle in transaction", "select ?"): 30}
    blocking = Blocking(7, START, START + 34, 35, 70, 2, {"alter": 35}, 1, later, {"alter": 35})
    with closing(Store(str(tmp_path / "db"), writes=True)) as store:
        store.add(START, Period(blockers={joined_key("active", "update a", CLIENT): blocking}))
    load = load_of(Span(START, START + MINUTE), db=tmp_path / "db")
    (blocker,) = load.blockers
    assert (blocker.state, blocker.statement) == ("idle in transaction", "select ?")
    assert blocker.other_statements == ("update a",)
    assert "waited for it, and held up others: alter" in printed(load)
    page = view.load_page(FACTS, ChosenRange(), Past(load))
    assert "one of its statements:" in page
    assert "<code>alter</code>" in page


def test_a_wait_that_slows_many_statements_a_little_is_a_peak(tmp_path: Path) -> None:
    with closing(Store(str(tmp_path / "db"), writes=True)) as store:
        for start in range(START, START + 5 * MINUTE, SLOT):
            count = 20 if start // MINUTE == START // MINUTE + 2 else 0
            sessions = {(f"select c{start}_{n}", "IO:DataFileRead"): 1 for n in range(count)}
            store.add(start - start % MINUTE, slot_of(start, sessions))
    (peak,) = load_of(Span(START, START + 5 * MINUTE), db=tmp_path / "db").peaks
    assert (peak.wait, peak.sessions) == ("IO:DataFileRead", 4)


def test_a_statement_that_the_server_has_cut_is_listed_once(tmp_path: Path) -> None:
    whole = "select a from t where b in (?, ...) order by c"
    cuts = {"a": "select a from t where b in (? ...", "b": f"{whole[:-5]} ..."}
    for machine, cut in cuts.items():
        with closing(Store(str(tmp_path / machine), writes=True)) as store:
            store.add(START, slot_of(START, {(cut, "CPU"): 3}))
            if machine == "a":
                store.add(START, Period(statements={whole: Usage(calls=2, microseconds=10**6)}))
    (listed,) = load_of(Span(START, START + MINUTE), a=tmp_path / "a", b=tmp_path / "b").statements
    assert (listed.statement, listed.seconds, listed.calls) == (whole, 6, 2)
    assert listed.machines == ("a", "b")


def test_a_steady_load_has_no_peak(files: dict[str, Path]) -> None:
    assert "No peak stands out." in printed(load_of(Span(START, START + HOUR), **files))


def test_hours_and_minutes_add_up_to_the_same(files: dict[str, Path]) -> None:
    parts = (Span(START + MINUTE, START + 2 * HOUR), Span(START + 2 * HOUR, END - MINUTE))
    whole = load_of(Span(START + MINUTE, END - MINUTE), **files)
    assert whole.waits[0].seconds == sum(load_of(span, **files).waits[0].seconds for span in parts)


def test_the_load_goes_on_across_a_failover_and_the_dead_member_is_named(
    files: dict[str, Path],
) -> None:
    load = load_of(span_of(END, at=FAILOVER), **files)
    assert load.statements[0].machines == ("old", "new")
    assert all(2 < point.sessions["CPU"] < 4 for point in load.curve)
    assert (load.curve[0].missing, load.curve[-1].missing) == ((), ("old",))
    old, new = load.members
    assert ([gap.since.timestamp() for gap in old.gaps], new.gaps) == ([FAILOVER], ())
    assert "no samples from" in printed(load)
    assert 'class="incomplete"' in view.load_page(FACTS, ChosenRange(), Past(load))


def test_a_time_without_samples_is_unknown(files: dict[str, Path]) -> None:
    load = load_of(Span(START - HOUR, START), **files)
    assert {point.sessions for point in load.curve} == {None}
    assert {member.sessions for member in load.members} == {None}
    for text in (printed(load), view.load_page(FACTS, ChosenRange(), Past(load))):
        assert "its load is unknown" in text
        assert "No session was active" not in text


def test_what_a_client_has_named_stays_text_in_the_console_and_the_terminal(tmp_path: Path) -> None:
    markup = '"><img src=x>[/bold]\x1b[2J'
    client = joined_key(markup, markup, markup)
    period = slot_of(START, {(markup, f"Lock:{markup}"): 5})
    period.statements[markup].clients = period.clients = {client: 5}
    period.blockers[joined_key(markup, markup, client)] = Blocking(
        1, START, START, 1, 1, 1, {markup: 1}
    )
    period.slots |= {start: replace(period.slots[START], waits={}) for start in (START + 5,)}
    with closing(Store(str(tmp_path / "db"), writes=True)) as store:
        store.add(START, period)
    load = load_of(Span(START, START + MINUTE), db=tmp_path / "db")
    parts = view.load_parts(FACTS, ChosenRange(), Past(load, (Entry(load.since, markup, markup),)))
    assert not any("<img" in html for html in parts.values())
    assert all("&lt;img" in html for name, html in parts.items() if name != "load-machines")
    assert "[/bold]\\x1b[2J" in printed(load)
    assert "\x1b" not in printed(load)


@pytest.mark.parametrize(
    ("moments", "message"),
    [
        ({"at": START, "since": START}, "cannot be given with"),
        ({"at": END + 1}, "in the future"),
        ({"since": START + 1, "until": START}, "would begin at"),
        ({"since": -1}, "before 1970"),
    ],
)
def test_a_range_that_is_none_is_refused(moments: dict[str, int], message: str) -> None:
    with pytest.raises(SpecError, match=message):
        span_of(END, **moments)


@pytest.mark.parametrize(
    "query", ["last=x", "last=-1", "since=5", "last=5&until=6", "last=" + "9" * 11]
)
def test_the_console_refuses_an_address_without_a_range(query: str) -> None:
    with pytest.raises(SpecError, match="in seconds"):
        ChosenRange.from_query(query)


def test_a_time_needs_no_subcommand() -> None:
    assert with_subcommand(["a.yaml", "--at=1h"]) == ["load", "a.yaml", "--at=1h"]
    for arguments in ([], ["--help"], ["load", "--at", "1h"], ["queries", "--since", "1h"]):
        assert with_subcommand(arguments) == arguments


def test_the_blocker_is_the_head_of_the_queue() -> None:
    assert head_of_queue("select", {"select": ["alter"], "alter": ["idle"]}) == "idle"
    assert head_of_queue("a", {"a": ["b"], "b": ["a"]}) == "b"


def test_totals_that_were_reset_count_from_zero() -> None:
    before = {"grown": Totals(5, 50, 5), "reset": Totals(9, 90, 9), "same": Totals(1, 1, 1)}
    now = {**before, "grown": Totals(7, 80, 6), "reset": Totals(2, 20, 2), "new": Totals(1, 5, 0)}
    assert added_totals(before, now) == {"grown": (2, 30, 1), "reset": (2, 20, 2), "new": (1, 5, 0)}
