"""What two stacks arrange with each other, whichever of them leads."""

import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict

from pgstead.connection import Target
from pgstead.drivers import Driver
from pgstead.errors import Refused, SpecError
from pgstead.membership import SITE_SLOT, PatroniMember
from pgstead.operations.connect.client_files import write_client_files
from pgstead.operations.connect.strings import dsn
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan
from pgstead.operations.session import Session, open_session
from pgstead.operations.sites import discovery, other_site
from support.asking import ASKING

pytestmark = pytest.mark.slow

FOLLOW = {"stack": "../east/stack.yaml"}
Lead = Callable[[str], None]


def write(file: Path, passwords: object = None, **postgres: object) -> Path:
    one = {"members": 1}
    cluster = {"etcd": one, "load_balancer": one, "postgres": {"members": 2, **postgres}}
    document = {"name": file.parent.name, "platform": {"kind": "memory"}, "cluster": cluster}
    file.parent.mkdir(exist_ok=True)
    file.write_text(yaml.safe_dump(document | {"passwords": passwords or {}}))
    return file


def member(file: Path) -> PatroniMember:
    with open_session(file) as session:
        return discovery.scope_of(session).first


def passwords(file: Path) -> dict[str, str]:
    return {role.name: role.password for role in member(file).access.roles}


def pending(file: Path) -> list[str]:
    with open_session(file) as session:
        made = other_site.with_other_site(session, plan.make(session))
        assert "not brought up to date" not in "".join(session.warnings)
    return [one.address for one in made.pending]


@pytest.fixture
def lead(monkeypatch: pytest.MonkeyPatch) -> Lead:
    """Says which site leads: simulated machines have no Patroni to ask."""

    def let(name: str) -> None:
        def follows(session: Session) -> bool | None:
            return None if discovery.is_new(session) else session.stack.name != name

        monkeypatch.setattr(discovery, "_follows", follows)

    let("east")
    return let


@pytest.fixture
def east(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lead: Lead) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    lead("east")
    file = write(tmp_path / "east" / "stack.yaml", roles={"ada": {}})
    up(file, ASKING)
    return file


@pytest.fixture
def west(east: Path) -> Path:
    file = write(east.parents[1] / "west" / "stack.yaml", follow=FOLLOW, roles={"ada": {}})
    assert "site.east" in up(file, ASKING).changed
    return file


def test_both_sites_are_ready_to_follow_each_other(east: Path, west: Path) -> None:
    for one, other in ((member(east), member(west)), (member(west), member(east))):
        assert one.other_site is not None
        assert one.other_site.ca == other.operator.ca != one.operator.ca
        assert one.other_site.hosts[0] == other.address
        assert SITE_SLOT in one.settings["slots"]
        assert "standby_cluster" not in one.settings
        assert one.name != other.name
    assert passwords(east) == passwords(west)
    assert pending(east) == pending(west) == []


def test_passwords_are_those_of_the_site_that_leads(east: Path, west: Path, lead: Lead) -> None:
    before = passwords(east)
    write(west, {"application": {"generation": 2}}, follow=FOLLOW, roles={"ada": {}})
    up(west, ASKING)
    assert passwords(west) == passwords(east) == before
    lead("west")
    assert pending(east) == pending(west) == []
    write(west, {"application": {"generation": 3}}, follow=FOLLOW, roles={"ada": {}})
    up(west, ASKING)
    assert passwords(east) == passwords(west) == before | {"app": passwords(west)["app"]} != before
    lead("east")
    assert pending(east) == pending(west) == []


def test_one_up_brings_new_passwords_and_limits_to_both(east: Path, west: Path) -> None:
    renewed = {"replication": {"generation": 2}}
    write(east, renewed, roles={"ada": {"generation": 2}}, parameters={"max_connections": 150})
    up(east, ASKING)
    assert passwords(east) == passwords(west)
    assert member(west).settings["postgresql"]["parameters"]["max_connections"] == "150"
    assert pending(east) == pending(west) == []


def test_changes_that_wait_at_the_other_site_are_left_to_it(east: Path, west: Path) -> None:
    write(west, follow=FOLLOW, roles={"ada": {}}, members=3)
    write(east, {"application": {"generation": 2}}, roles={"ada": {}})
    assert "site.west" not in up(east, ASKING).changed
    assert "machine.postgres-3" in pending(west)
    assert passwords(east) != passwords(west)
    up(west, ASKING)
    assert passwords(east) == passwords(west)
    known = member(east).other_site
    assert known is not None
    assert len(known.hosts) == 3


def test_a_promoted_site_keeps_passwords_that_it_was_not_told(
    east: Path, west: Path, lead: Lead
) -> None:
    write(west, follow=FOLLOW, roles={"ada": {}}, members=3)
    up(write(east, {"application": {"generation": 2}}, roles={"ada": {}}), ASKING)
    lead("west")
    with open_session(west, command="promote") as session:
        assert discovery.take_over_passwords(session) == ("app",)
        assert discovery.take_over_passwords(session) == ()
    renewed = passwords(east)
    shutil.rmtree(east.parent)
    up(west, ASKING)
    assert passwords(west) == renewed
    with open_session(west) as session:
        assert discovery.take_over_passwords(session) == ()


def test_a_drop_warns_while_the_other_file_would_undo_it(east: Path, west: Path) -> None:
    def warnings() -> str:
        with open_session(east) as session:
            plan.make(session)
            return "".join(session.warnings)

    write(east, roles={"ada": {"drop": True}})
    assert "the file of west still lists role ada" in warnings()
    write(west, follow=FOLLOW, roles={"ada": {"drop": True}})
    assert "role ada" not in warnings()
    west.unlink()
    assert "the file of west may still list role ada" in warnings()


def test_a_site_whose_folder_is_lost_can_be_forgotten(east: Path, west: Path) -> None:
    shutil.rmtree(west.parent)
    assert pending(east) == []
    up(write(east, follow=False, roles={"ada": {}}), ASKING)
    assert member(east).other_site is None
    assert "slots" not in member(east).settings


def test_a_site_that_parts_keeps_its_names_and_passwords(east: Path, west: Path) -> None:
    name = member(west).name
    up(write(west, roles={"ada": {}}), ASKING)
    assert member(east).other_site is member(west).other_site is None
    assert (member(west).name, passwords(west)) == (name, passwords(east))
    assert pending(east) == pending(west) == []


def test_destroying_a_site_frees_the_other(east: Path, west: Path) -> None:
    destroy(west, ASKING, delete_data=True)
    assert "slots" not in member(east).settings
    assert pending(east) == []


def test_a_cluster_with_data_cannot_begin_to_follow(east: Path) -> None:
    file = write(east.parents[1] / "west" / "stack.yaml")
    up(file, ASKING)
    with pytest.raises(Refused, match=r"stack\.yaml:\d+: .*west has data of its own"):
        pending(write(file, follow=FOLLOW))


def test_two_new_stacks_cannot_follow_each_other(east: Path) -> None:
    write(east.parents[1] / "north" / "stack.yaml", follow={"stack": "../south/stack.yaml"})
    south = write(east.parents[1] / "south" / "stack.yaml", follow={"stack": "../north/stack.yaml"})
    with pytest.raises(SpecError) as raised:
        pending(south)
    assert "has `follow`, too" in str(raised.value.hint)


def test_one_string_names_both_sites_and_trusts_both(east: Path, west: Path) -> None:
    def given(file: Path, *, both_sites: bool = False) -> dict[str, Any]:
        uri = dsn(file, Target.PRIMARY, admin=False, with_password=True, both_sites=both_sites)
        return conninfo_to_dict(uri)

    both = given(west, both_sites=True)
    assert both["host"] == f"{given(west)['host']},{given(east)['host']}"
    assert both["target_session_attrs"] == "primary"
    authorities = member(west).operator.ca + member(east).operator.ca
    assert Path(both["sslrootcert"]).read_text() == authorities
    write_client_files(west, west.parent / "app", both_sites=True)
    assert (west.parent / "app/ca.crt").read_text() == authorities


def test_a_direct_string_names_the_members_of_both_sites(east: Path, west: Path) -> None:
    direct = partial(dsn, target=Target.PRIMARY, admin=False, with_password=False, direct=True)
    own, other, both = (
        conninfo_to_dict(uri)["host"]
        for uri in (direct(west), direct(east), direct(west, both_sites=True))
    )
    assert both == f"{own},{other}"
    assert member(east).address in str(other).split(",")


def test_no_string_for_both_sites(east: Path, west: Path) -> None:
    asked = partial(dsn, east, Target.PRIMARY, admin=False, with_password=False, both_sites=True)
    with pytest.raises(SpecError, match="only one host"):
        asked(driver=Driver.NODE)
    west.unlink()
    with pytest.raises(SpecError, match="the addresses of west are not known"):
        asked()


def test_a_third_site_is_refused(west: Path) -> None:
    with pytest.raises(SpecError, match="east has another site already, west"):
        pending(write(west.parents[1] / "north" / "stack.yaml", follow=FOLLOW))


@pytest.mark.parametrize(
    ("postgres", "words"),
    [
        ({"follow": {"stack": "nowhere.yaml"}}, "no such file"),
        ({"follow": {"stack": "stack.yaml"}}, "names this file"),
        ({"follow": {"stack": "../east"}}, "is a folder"),
        ({"follow": {"stack": "postgresql://me:hunter2@db"}}, "for a URL"),
        ({"follow": "postgresql://me:hunter2@db"}, "expected {stack: PATH}.* given text$"),
        ({"follow": {}}, "needs either stack or url"),
        ({"follow": FOLLOW, "locale": "C"}, "leave it out"),
    ],
)
def test_what_cannot_be_followed_is_named(
    east: Path, postgres: dict[str, object], words: str
) -> None:
    with pytest.raises(SpecError, match=words):
        pending(write(east.parents[1] / "west" / "stack.yaml", **postgres))
