"""The dump and the restore of an import end only if nothing works on them."""

from __future__ import annotations

import threading
from itertools import count
from unittest.mock import MagicMock, Mock

import pytest

from pgstead import waiting
from pgstead.agent.postgres.work import Work
from pgstead.clusters.imports.sides import ServerError
from pgstead.errors import NotReady
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.progress import _of
from pgstead.reach import work


@pytest.mark.parametrize("working", ["programs", "target", "source", "nothing"])
def test_any_work_counts(monkeypatch: pytest.MonkeyPatch, working: str) -> None:
    ended, readings = threading.Event(), count()

    def amount(of: str) -> int:
        reading = next(readings)
        if reading >= 15 and working != "nothing":
            ended.set()
        return reading if of == working else 0

    ends = MagicMock(_beside_data=lambda *_: "/data.import")
    monkeypatch.setattr(work, "read_work", lambda *_, **__: Work(ticks=amount("programs")))
    monkeypatch.setattr(waiting, "WORDS_EVERY", 0)
    target, source = (one.database().__enter__() for one in (ends.target, ends.source))
    target.rows = lambda _: [(7, amount("target"))]
    source.value = lambda _: working == "source"
    if working == "programs":
        ends.source.database.side_effect = ServerError("it is frozen")

    def call() -> bool:
        progress = Ends._progress(ends, "shop", "copy")
        return work.call_patiently(ended.wait, progress, what="the dump", patience=0.01)

    if working == "nothing":
        with pytest.raises(NotReady, match="no progress"):
            call()
        ended.set()
    else:
        assert call()


def test_a_table_that_refuses_updates_is_a_problem() -> None:
    ends = MagicMock()
    ends.source.database().__enter__().column.return_value = ["public.orders"]
    (said,) = _of(ends, Mock(rows=lambda _: []), Mock(source="shop"))
    assert "refuse updates and deletes in the source: public.orders" in said
