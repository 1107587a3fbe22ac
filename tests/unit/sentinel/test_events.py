"""The sentinel's log says as data what it saw, also when an earlier release has written it."""

import json
from pathlib import Path
from typing import Any

import pytest

from pgstead.errors import Interrupted
from pgstead.sentinel.events import Log, Situation, parse
from pgstead.sentinel.fencing import Fencer
from pgstead.sentinel.loop import _for_ever
from support.sentinel_world import World


def test_events_have_the_same_situations_in_logs_of_every_release(tmp_path: Path) -> None:
    world: Any = World()
    log = Log(tmp_path / "log")
    changes = [{"quorum": False}, {"quorum": True, "paused": True}]
    changes += [{"paused": False, "held": "`pgstead up`"}, {"held": ""}]

    def sleep(_: float) -> None:
        if not changes:
            raise Interrupted("the end")
        vars(world).update(changes.pop(0))

    with pytest.raises(Interrupted):
        _for_ever(world, Fencer(world, world, world, log), "me", log, sleep)
    lines = (tmp_path / "log").read_text().splitlines()
    events = parse(lines)
    assert [event.situation for event in events] == [*Situation, Situation.LEADS]
    assert events[1].text == f"etcd has no quorum: {events[1].detail}"
    assert events[3].detail == "`pgstead up`"
    earlier = ({key: json.loads(line)[key] for key in ("at", "kind", "text")} for line in lines)
    assert parse(map(json.dumps, earlier)) == events
