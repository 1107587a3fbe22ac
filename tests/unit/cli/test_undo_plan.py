"""What `undo` shows before it asks."""

import pytest

from pgstead.cli.undo import asking
from pgstead.clusters.undo.repair import RowChange, TableRepair
from pgstead.clusters.undo.steps import CHANGED_AGAIN
from pgstead.operations.undo.result import Undone


@pytest.mark.parametrize(("total", "is_offered"), [("0", True), ("5", False)])
def test_a_column_that_alone_makes_a_conflict_is_named(
    capsys: pytest.CaptureFixture[str], total: str, *, is_offered: bool
) -> None:
    before, after, now = (
        {"id": "3", "total": value, "updated_at": time}
        for value, time in (("4", "13:00"), ("0", "14:00"), (total, "15:00"))
    )
    sample = RowChange("orders", before, after, now, CHANGED_AGAIN)
    repair = TableRepair("orders", 0, 0, 0, 0, {CHANGED_AGAIN: 1}, (), (), (sample,))
    assert not asking(yes=False, dry_run=True)(Undone("shop", "before 915", "shop", (repair,)))
    assert ("--keep-column updated_at" in capsys.readouterr().err) == is_offered
