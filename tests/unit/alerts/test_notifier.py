"""Messages that are not accepted are sent again, and a restart forgets nothing."""

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from pgstead.agent.alerts.news import Alert
from pgstead.agent.alerts.notifier import FIRST_RETRY, Notes, Teller
from pgstead.agent.health.finding import Finding
from pgstead.alerts.sender import Recipient
from pgstead.errors import NotReady

DOWN = Finding("postgres-2: does not answer", "postgres-2")


@dataclass
class World:
    """A clock, and a recipient that may be broken."""

    file: Path
    now: float = 1000.0
    broken: bool = False
    turn: bool | None = True
    tries: int = 0
    accepted: list[str] = field(default_factory=list)

    def teller(self) -> Teller:
        return Teller(
            "shop",
            Recipient("cat"),
            self.file,
            turn=lambda: self.turn,
            send=self.send,
            clock=lambda: self.now,
        )

    def send(self, _: Recipient, stack: str, message: Alert) -> None:
        self.tries += 1
        if self.broken:
            raise NotReady("the command failed with exit code 1: no route")
        self.accepted.append(f"{stack} {message.kind}")


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path / "notes.json")


def look(world: World, teller: Teller, seconds: float, *problems: str) -> None:
    """Look every five seconds for so long."""
    end = world.now + seconds
    while world.now < end:
        teller.tell(problems)
        world.now += 5


def test_a_restart_tells_nothing_again(world: World) -> None:
    look(world, world.teller(), 100, DOWN)
    assert world.accepted == ["shop problem"]
    again = world.teller()
    assert again.lasting == (DOWN,)
    look(world, again, 100, DOWN)
    look(world, again, 100)
    assert world.accepted == ["shop problem", "shop over"]
    assert world.teller().lasting == ()


def test_a_broken_recipient_is_tried_again_less_and_less_often(world: World) -> None:
    teller = world.teller()
    world.broken = True
    look(world, teller, 60 + 1000, DOWN)
    assert 5 <= world.tries <= 8
    notes = Notes.parse(world.file.read_text())
    assert notes.failure.endswith("no route")
    assert notes.failing == 1060
    world.broken = False
    look(world, teller, 700, DOWN)
    assert world.accepted == ["shop problem"]
    assert Notes.parse(world.file.read_text()).failure == ""


def test_the_failure_of_an_alertmanager_is_forgotten_with_it(world: World) -> None:
    teller, world.broken = world.teller(), True
    teller.recipient = Recipient(alertmanagers=["http://alerts.example.org"])
    look(world, teller, 10)
    assert teller.notes.failure.endswith("no route")
    look(world, world.teller(), 5)
    assert Notes.parse(world.file.read_text()) == Notes(tried=1000)


def test_what_nobody_could_be_told_of_is_told_when_it_is_over(world: World) -> None:
    teller = world.teller()
    world.broken = True
    look(world, teller, 100, DOWN)
    look(world, teller, 100)
    world.broken = False
    look(world, teller, 10 * FIRST_RETRY)
    assert world.accepted == ["shop over"]


def test_only_the_one_whose_turn_it_is_sends(world: World) -> None:
    """Another one that takes over tells nothing again; nothing is lost while nobody can tell."""
    teller = world.teller()
    world.turn = False
    look(world, teller, 100, DOWN)
    world.turn = True
    look(world, teller, 100, DOWN)
    assert world.accepted == []
    other = Finding("etcd-1: unhealthy", "etcd-1")
    world.turn = None
    look(world, teller, 100, DOWN, other)
    assert world.accepted == []
    world.turn = True
    look(world, teller, 5, DOWN, other)
    assert world.accepted == ["shop problem"]


def test_a_full_disk_keeps_nothing_from_being_told(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    world.file = world.file.parent / "missing" / "notes.json"
    look(world, world.teller(), 100, DOWN)
    assert world.accepted == ["shop problem"]
    assert "cannot write" in capsys.readouterr().err
