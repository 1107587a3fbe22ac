"""The state on several keepers: the real keeper.sh, each in a folder of its own."""

from __future__ import annotations

import random
import secrets
import shutil
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import pytest

from pgstead import agent, deadline
from pgstead.engine.resource import Recorded
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state import export, keepers, sharing
from pgstead.engine.state.command_lock import CommandLock, long_commands
from pgstead.engine.state.copies import Label, Serial, Version, new_lineage, read_copy
from pgstead.engine.state.keepers import Send
from pgstead.engine.state.lock import Lock, check_held, force_unlock, holder_of, lock
from pgstead.engine.state.sharing import Sharing
from pgstead.engine.state.store import State, open_state
from pgstead.errors import NeedsPassphrase, PgsteadError, StateError, Unreachable
from pgstead.operations.status.state_copies import lagging_copies
from pgstead.run import run
from support.namespaces import holding

pytestmark = pytest.mark.slow

PASSPHRASE = "correct horse battery"
RELEASED = Path(__file__).with_name("copy-format-1")


@dataclass
class Site:
    """Three keepers, and the folders of the people who use them."""

    folder: Path
    names: tuple[str, ...] = ("db1", "db2", "db3")
    down: set[str] = field(default_factory=set)
    come_and_go: bool = False
    has_read_labels: bool = False
    disk: Path | None = None

    def place(self, name: str) -> Path:
        return (self.disk or self.folder) / name / "state" / "shop"

    def _send(self, name: str, words: Sequence[str], text: str) -> str:
        if name in self.down:
            raise Unreachable(f"{name} is down")
        return run(
            agent.command("state/keeper.sh", str(self.place(name)), *words), stdin=text
        ).stdout

    def find(self, state: State, _: tuple[str, ...]) -> Mapping[str, Send]:
        return self.of(state)

    def of(self, _: State) -> Mapping[str, Send]:
        return {name: partial(self._send, name) for name in self.names}

    def leaving(self, _: State) -> Mapping[str, Send]:
        return {}

    def label(self) -> None:
        return None

    def announce(self, *_: object) -> None:
        raise AssertionError

    @contextmanager
    def opened(self, who: str, *given: str, emergency: bool = False) -> Iterator[Sharing]:
        url = f"sqlite:///{self.folder}/{who}/shop.db"
        with closing(open_state(url, "shop", create=True)) as state:
            state.locking = shared = Sharing(state, self, given, emergency=emergency)
            yield shared

    @contextmanager
    def changing(self, who: str, *, emergency: bool = False) -> Iterator[tuple[State, Lock]]:
        with (
            self.opened(who, PASSPHRASE, emergency=emergency) as one,
            lock(one.state, "up") as held,
        ):
            yield one.state, held

    def add(self, who: str, name: str, *, emergency: bool = False) -> None:
        with self.changing(who, emergency=emergency) as (state, _):
            state.record(Recorded(name, "machine", {}))

    def seen_by(self, who: str, passphrase: str = PASSPHRASE) -> set[str]:
        with self.opened(who, passphrase) as shared:
            shared.look()
            shared.refresh()
            return set(shared.state.recorded())


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setitem(export._SCRYPT, "n", 16)
    sharing._warn.cache_clear()
    made = Site(tmp_path)
    with made.changing("first") as (state, _):
        Vault(state).save({"password/recovery": f'{{"password": "{PASSPHRASE}"}}'.encode()})
        state.record(Recorded("a", "machine", {}))
    return made


def test_a_copy_opens_only_with_the_passphrase(site: Site) -> None:
    text = (site.place("db2") / "state").read_text()
    assert PASSPHRASE not in text
    with pytest.raises(NeedsPassphrase, match="does not open"):
        site.seen_by("guesser", "another passphrase")
    assert site.seen_by("second") == {"a"}
    site.add("first", "b")
    assert site.seen_by("second", "is not needed again") == {"a", "b"}


def test_a_copy_of_the_first_format_opens() -> None:
    copy = read_copy(RELEASED.read_text())
    assert copy is not None
    content = copy.opened([PASSPHRASE])
    assert content is not None
    assert [one["address"] for one in content["resources"]] == ["a"]


def test_another_computer_repairs_during_a_long_step_and_nothing_is_lost(site: Site) -> None:
    with site.opened("first") as first:
        state, held = first.state, CommandLock(first.state, "import")
        held.take()
        apply = state.begin_apply("import")
        step = state.step_started(apply, "shop", "copy")
        with held.unlocked():
            site.down = {"db1"}
            with site.opened("second", PASSPHRASE) as second:
                repair = CommandLock(second.state, "up")
                repair.take()
                assert [other.holder.command for other in repair.others] == ["import"]
                second.state.end_apply(second.state.begin_apply("up"), "done")
                second.state.record(Recorded("repaired", "machine", {}))
                repair.release()
        state.step_ended(step)
        state.step_ended(state.step_started(apply, "shop", "compare"))
        state.note("import", "copied")
        state.end_apply(apply, "done")
        held.release()
    with site.opened("second") as second:
        second.look()
        second.refresh()
        state = second.state
        assert (set(state.recorded()), state.journal()) == ({"a", "repaired"}, {"import": "copied"})
        _, imported = state.history()
        assert (imported.command, imported.outcome) == ("import", "done")
        assert [bool(one.ended) for one in state.steps(imported.id)] == [True, True]
        assert state.is_idle()


def test_a_long_command_whose_lock_was_removed_writes_nothing(site: Site) -> None:
    with site.opened("first") as first:
        held = CommandLock(first.state, "import")
        held.take()
        with pytest.raises(StateError, match="lost the lock"), held.unlocked():  # noqa: PT012
            for command in ("state unlock", "destroy"):
                with site.opened("second", PASSPHRASE) as second:
                    other = CommandLock(second.state, command)
                    other.take()
                    for one in long_commands(second.state):
                        one.locking.force()
                    other.release()
        with pytest.raises(StateError, match="lost the lock"):
            first.state.record(Recorded("late", "machine", {}))
        held.release()
    assert site.seen_by("first") == {"a"}


def test_what_is_recorded_is_on_a_quorum_before_the_next_step(site: Site) -> None:
    with site.changing("first") as (state, held):
        state.record(Recorded("b", "machine", {}))
        check_held(held)
        assert site.seen_by("second") == {"a", "b"}
        state.note("restore", {"to": "now"})
        with site.opened("second") as other:
            other.look()
            other.refresh()
            assert other.state.journal() == {"restore": {"to": "now"}}


@pytest.mark.parametrize("down", [set(), {"db1"}, {"db3"}])
def test_the_second_command_is_refused_and_told_by_whom(site: Site, down: set[str]) -> None:
    site.down = down
    with site.changing("first"), pytest.raises(StateError, match=r"`up` \(pid"):
        site.add("second", "b")
    site.add("second", "b")
    assert site.seen_by("first") == {"a", "b"}


def test_of_many_at_once_no_two_have_the_lock(site: Site) -> None:
    done: list[str] = []

    def add(who: str) -> None:
        with suppress(StateError):
            site.add(who, who)
            done.append(who)

    people = [f"person-{number}" for number in range(4)]
    for who in people:
        site.seen_by(who)
    threads = [threading.Thread(target=add, args=(who,)) for who in people]
    for one in threads:
        one.start()
    for one in threads:
        one.join()
    assert done
    assert site.seen_by("first") == {"a", *done}


@pytest.mark.parametrize("seed", range(2))
def test_no_write_is_lost_whichever_keeper_is_down(site: Site, seed: int) -> None:
    chance, written = random.Random(seed), {"a"}
    for number in range(6):
        site.down = {chance.choice(site.names)}
        site.add(chance.choice(("first", "second", "third")), str(number))
        written.add(str(number))
    site.down = {chance.choice(site.names)}
    assert site.seen_by("new") == written


def test_a_newcomers_status_does_not_spend_its_deadline_on_keepers_that_hang(
    site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    released, send = threading.Event(), Site._send

    def hanging(self: Site, name: str, words: Sequence[str], text: str) -> str:
        if name == "db3":
            return send(self, name, words, text)
        released.wait()
        raise Unreachable(f"{name} is down")

    monkeypatch.setattr(Site, "_send", hanging)
    monkeypatch.setattr(keepers, "GRACE_SECONDS", 0)
    try:
        with deadline.within(60):
            assert site.seen_by("new") == {"a"}
            assert deadline.left() > 1
    finally:
        released.set()
    assert "may be out of date" in caplog.text


def test_without_a_quorum_only_emergencies_go_on_and_never_outrank_a_quorum(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    site.down = {"db1"}
    site.add("first", "b")
    site.down = {"db2", "db3"}
    assert site.seen_by("second") == {"a"}
    assert "may be out of date" in caplog.text
    with pytest.raises(StateError, match="too few of the machines"):
        site.add("second", "refused")
    for name in "xyz":
        site.add("second", name, emergency=True)
    site.down = set()
    assert site.seen_by("second") == {"a", "b"}


def test_an_old_copy_and_an_empty_keeper_are_no_quorum(site: Site) -> None:
    site.down = {"db1"}
    site.add("first", "b")
    shutil.rmtree(site.place("db2"))
    site.down = {"db3"}
    with pytest.raises(StateError, match="too few of the machines"):
        site.add("second", "c")
    site.names = ("db1", "db2", "db4")  # given up, and what only it had is in the working copy
    site.add("first", "c")
    assert site.seen_by("second") == {"a", "b", "c"}


def test_a_damaged_copy_is_passed_over_and_replaced(site: Site) -> None:
    file = site.place("db1") / "state"
    file.write_text(file.read_text()[:-200])
    assert site.seen_by("second") == {"a"}
    site.add("second", "b")
    assert read_copy(file.read_text()) is not None


def test_no_step_follows_the_loss_of_the_quorum(site: Site) -> None:
    with site.changing("first") as (state, held):
        site.down = {"db1", "db2"}
        state.record(Recorded("b", "machine", {}))
        for _ in range(2):
            with pytest.raises(StateError, match="too few of the machines"):
                check_held(held)
        site.down = set()
        check_held(held)
    assert site.seen_by("second") == {"a", "b"}


def test_a_holder_whose_lock_was_removed_cannot_write(site: Site) -> None:
    with site.changing("first") as (state, held):
        with site.opened("second", PASSPHRASE) as other:
            other.look()
            assert holder_of(other.state) == force_unlock(other.state) is not None
        site.add("second", "b")
        state.record(Recorded("too late", "machine", {}))
        with pytest.raises(StateError, match="lost the lock"):
            check_held(held)
    assert site.seen_by("first") == {"a", "b"}


def killed(site: Site, who: str) -> None:
    """A command whose release reaches no keeper."""
    with site.changing(who):
        site.down = set(site.names)
    site.down = set()


def test_the_lock_of_a_killed_command_is_taken_over_in_its_own_folder_only(site: Site) -> None:
    killed(site, "first")
    shutil.copytree(site.folder / "first", site.folder / "copied")
    for who in ("second", "copied"):
        with pytest.raises(StateError, match="another command"):
            site.add(who, "b")
    site.add("first", "b")


def test_the_lock_of_a_killed_command_expires(site: Site) -> None:
    killed(site, "first")
    for name in site.names:
        file = site.place(name) / "lock"
        epoch, token, boot, until, holder = file.read_text().split(" ", 4)
        file.write_text(f"{epoch} {token} {boot} {int(until) - keepers.LEASE_SECONDS} {holder}")
    site.add("second", "b")


def test_a_keeper_that_missed_the_release_keeps_nobody_out(site: Site) -> None:
    with site.changing("first"):
        site.down = {"db1"}
    site.down = set()
    site.add("second", "b")


def test_a_working_copy_never_replaces_another_stack_of_its_name(site: Site) -> None:
    with site.opened("first") as shared, lock(shared.state, "destroy"):
        site.seen_by("second")
        shared.withdraw(for_good=False)
    assert not site.place("db1").parent.exists()
    with site.changing("third") as (state, _):
        Vault(state).save({"password/recovery": b'{"password": "the new passphrase"}'})
        state.record(Recorded("new", "machine", {}))
    with pytest.raises(NeedsPassphrase):
        site.add("second", "b")
    assert site.seen_by("second", "the new passphrase") == {"new"}
    assert (site.folder / "second/shop.db.former").exists()


def test_a_stack_is_not_taken_for_new_while_most_keepers_are_down(site: Site) -> None:
    shutil.rmtree(site.place("db3"))
    site.down = {"db1", "db2"}
    for attempt in (partial(site.seen_by, "second"), partial(site.add, "second", "b")):
        with pytest.raises(PgsteadError, match="db1 is down"):
            attempt()


def test_a_label_fits_into_the_metadata_of_openstack() -> None:
    version = Version(new_lineage(), Serial(10**6, 10**4, 100))
    text = str(Label.of(version, "s" * 32, PASSPHRASE))
    label = Label.parse(text)
    assert len(text) <= 255
    assert label is not None
    assert (label.version, label.secret(["wrong", PASSPHRASE])) == (version, "s" * 32)


@contextmanager
def on_small_disks(site: Site) -> Iterator[Site]:
    """The keepers on a disk in a namespace of its own, as a release without spares left them."""
    (disk := site.folder / "small").mkdir()
    mount = f"mount -t tmpfs -o size=8m,nr_inodes=60 tmpfs {disk}"
    words = ["unshare", "--mount", "sh", "-c", f"{mount} && echo there && exec sleep 600"]
    with holding(words) as pid:
        small = replace(site, disk=Path(f"/proc/{pid}/root{disk}"))
        for name in site.names:
            shutil.copytree(site.place(name), small.place(name), ignore=lambda *_: ["state.spare"])
        yield small


def fill(disk: Path) -> None:
    """Take every block and every inode."""
    with suppress(OSError), (disk / "blocks").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
    with pytest.raises(OSError, match="No space left"):  # noqa: PT012 - until it does
        while True:
            (disk / secrets.token_hex(4)).touch()


def test_full_disks_keep_the_lock_and_a_state_that_grows_and_shrinks(site: Site) -> None:
    large = secrets.token_hex(50_000)
    with on_small_disks(site) as small:
        small.add("first", "b")
        fill(small.disk)
        with small.changing("first") as (state, held):
            with pytest.raises(StateError, match=r"`up` \(pid"):
                small.add("second", "lost")
            state.record(Recorded("c", "machine", {"text": large}))
            check_held(held)
            state.record(Recorded("c", "machine", {}))
        fill(small.disk)
        small.add("second", large)
        assert small.seen_by("third") == {"a", "b", "c", large}


def test_a_full_disk_without_a_spare_file_still_locks_and_the_others_store(site: Site) -> None:
    with on_small_disks(site) as small:
        small.down = {"db1"}
        small.add("first", "b")
        fill(small.disk)
        small.down = set()
        with small.changing("first") as (state, _):
            assert (small.place("db1") / "lock").read_text().split()[3] != "0"
            state.record(Recorded("c", "machine", {}))
        assert small.seen_by("second") == {"a", "b", "c"}


def test_the_lock_is_made_so_that_btrfs_overwrites_it_in_place(tmp_path: Path) -> None:
    """btrfs stores files of up to 2048 bytes with the metadata, whatever their attributes."""
    chattr = 'chattr() { echo "$* $(ls)" > ../asked; }\n'
    text = chattr + agent.source("state/keeper.sh")
    for verb in ("lock", "renew"):
        words = ["sh", "-c", text, "keeper", tmp_path / "state", verb, "mine", "1", "60", "me"]
        assert subprocess.check_output(words, text=True) == "1 mine held me\n"
    assert (tmp_path / "asked").read_text() == "+C . \n"
    assert (tmp_path / "state/lock").stat().st_size > 2048


def test_a_copy_whose_writer_was_killed_between_its_renames_is_kept(site: Site) -> None:
    for name in site.names:
        (site.place(name) / "state").rename(site.place(name) / "state.former")
    assert site.seen_by("second") == {"a"}


def test_a_release_does_not_wait_for_a_keeper_that_was_frozen_all_along(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    thawed, send = threading.Event(), Site._send

    def frozen(self: Site, name: str, words: Sequence[str], text: str) -> str:
        if name != "db3":
            return send(self, name, words, text)
        thawed.wait(60)
        thawed.set()
        raise Unreachable("db3 is frozen")

    monkeypatch.setattr(keepers, "RELEASE_SECONDS", 120)
    monkeypatch.setattr(Site, "_send", frozen)
    try:
        site.add("first", "b")
        assert not thawed.is_set()
    finally:
        thawed.set()
    site.add("second", "c")
    assert site.seen_by("third") == {"a", "b", "c"}


def test_status_names_the_keepers_that_lack_the_newest_copy(site: Site) -> None:
    def lagging() -> list[str]:
        with site.opened("reader", PASSPHRASE) as shared:
            shared.look()
            shared.refresh()
            return [finding.text for finding in lagging_copies(shared, "shop.yaml")]

    assert lagging() == []
    site.down = {"db3"}
    site.add("first", "b")
    assert lagging() == []
    site.down = set()
    shutil.rmtree(site.place("db2"))
    assert lagging() == [
        "db2 has no intact copy of the state",
        "db3 has an outdated copy of the state",
    ]
    assert not site.place("db2").exists()
    with site.changing("first"):
        assert lagging() == []
    assert lagging() == []
