"""The page about the database."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pgstead.clusters.inspection.activity import Activity, Backend, Clients, ServerActivity
from pgstead.clusters.inspection.queries import Queries, Statement
from pgstead.clusters.inspection.servers import Unanswered
from pgstead.clusters.inspection.tables import DatabaseSize, Table, Tables, UnusedIndex
from pgstead.console import view
from pgstead.console.facts import Facts
from pgstead.console.inside import Inside, Rates
from pgstead.errors import NotReady
from pgstead.operations.common.results import Status
from pgstead.operations.status.poller import Look

NOW = datetime(2026, 5, 1, tzinfo=UTC)
FACTS = Facts("shop", Path("shop.yaml"), NOW)
MARKUP = '"><img src=x>'
SERVER = ServerActivity("db", "leader", NOW, 2, 97, 0)


def test_all_that_a_server_says_stays_text() -> None:
    x = MARKUP
    first = Backend("db", 1, role=x, database=x, application=x, state="idle", statement=x)
    second = replace(first, pid=2, blocked_by=(1,), lock=x)
    server = replace(SERVER, sessions=(first, second), clients=(Clients(x, x, x, x, x, 2, 1),))
    inside = Inside(
        Activity((server,), (Unanswered("other", x),)),
        Queries((Statement("db", x, x, "1", x, 1, 1, 1, 1, 1, 0, 0, 0, 0),), 1, notes=(x,)),
        Tables(
            NOW,
            (DatabaseSize("db", x, None, closed=x),),
            (Table("db", x, x, 1, 1, 1, 1, 1),),
            (UnusedIndex("db", x, x, x, 1),),
            wal={"db": 0},
        ),
    )
    assert "<img" not in view.database_page(FACTS, inside)
    parts = view.database_parts(FACTS, inside)
    assert all("&lt;img" in parts[name] for name in ("sessions", "queries", "tables"))
    assert "pgstead inspect activity shop.yaml --machine db --terminate 1" in parts["sessions"]


def test_what_cannot_be_shown_says_why() -> None:
    parts = view.database_parts(FACTS, Inside(queries=NotReady("not recorded", hint="set `it`")))
    assert "Not recorded." in parts["queries"]
    assert "<code>it</code>" in parts["queries"]
    assert "Asking the servers" in parts["tables"]


def test_notices_are_shown_and_are_no_problems() -> None:
    status = Status("shop", "local", (), notices=(f"db: index {MARKUP} is invalid",))
    parts = view.parts(replace(FACTS, look=Look(1, NOW, status)))
    assert "&lt;img src=x&gt; is invalid" in parts["aside"]
    assert "Everything works" in parts["headline"]


def test_no_rate_is_taken_across_a_reset_or_a_pause() -> None:
    rates = Rates()
    for second, count in ((0, 100), (2, 120), (4, 5), (6, 45), (600, 9000), (602, 9060)):
        at = NOW + timedelta(seconds=second)
        rates.notice(Activity((replace(SERVER, at=at, transactions=count),)), second)
    assert rates.figures == {"db": ((2, 10), (6, 20), (602, 30))}
