"""PostgreSQL's repository among a machine's sources, with the real apt in folders of the test's."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from pgstead.agent.common.urls import parse_url
from pgstead.agent.packages import postgresql_repository as program
from pgstead.agent.packages.postgresql_repository import FORMER, LOGIN, SOURCE, Sources
from pgstead.modules.parts.postgresql import mirror_settings
from pgstead.render import render
from pgstead.run import run
from pgstead.spec.postgresql_mirror import PostgresqlMirror
from support.apt_repository import Repository, repository

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("apt-get") and shutil.which("gpg")), reason="needs apt-get and gpg"
    ),
]

ORIGINAL = (program.URL, program.KEY)
ADDRESS = "127.99.0.18"
STANZA = "Types: deb\nURIs: {url}\nSuites: trixie-pgdg\nComponents: main\nSigned-By: {key}"
AS_ITS_SCRIPT = STANZA + ".gpg\n"
AS_EARLIER_RELEASES = STANZA + ".asc\n"


@dataclass(frozen=True)
class System:
    etc: Path
    url: str
    key: str

    def write(self, name: str, text: str) -> None:
        secure = self.url.replace("http:", "https:")
        (self.etc / name).write_text(text.format(url=self.url, secure=secure, key=self.key))

    def sources(self, codename: str = "trixie", **mirror: str) -> Sources:
        named = PostgresqlMirror(**mirror) if mirror else None
        return Sources(self.etc, codename, mirror_settings(named))

    @property
    def files(self) -> set[str]:
        return {str(one.relative_to(self.etc)) for one in self.etc.glob("*.d/*")}

    @property
    def apt_works(self) -> bool:
        return run(["apt-get", "indextargets", "--no-release-info"], check=False).code == 0


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Repository, str]]:
    with repository(tmp_path_factory.mktemp("original")) as made, made.served(ADDRESS) as url:
        made.add_empty("postgresql-18", "18.1")
        made.add_empty("postgresql-18-jit", "18.1")
        made.publish("bookworm-pgdg", "trixie-pgdg")
        yield made, url


@pytest.fixture
def system(
    original: tuple[Repository, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> System:
    made = System(tmp_path / "etc", original[1], f"{original[0].folder}/key")
    for folder in ("etc/sources.list.d", "etc/apt.conf.d", "etc/preferences.d", "lists/partial"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "apt.conf").write_text(
        f'Dir::Etc "{made.etc}"; Dir::State "{tmp_path}"; Dir::Cache "{tmp_path}";\n'
        'Dir::State::Status "/dev/null"; APT::Sandbox::User ""; Acquire::http::Proxy "DIRECT";\n'
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    monkeypatch.setattr(program, "URL", made.url)
    monkeypatch.setattr(program, "KEY", made.key)
    return made


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pgdg.sources", AS_ITS_SCRIPT),
        ("postgresql.sources", AS_ITS_SCRIPT),
        ("pgdg.list", "deb [signed-by=/etc/apt/keyrings/own.gpg] {secure}/ trixie-pgdg main\n"),
        ("pgdg.list", "deb {url} trixie-pgdg main 19\n"),
        ("mirror.list", "deb http://a:b@mirror.example.org/pg trixie-pgdg main\n"),
    ],
)
def test_a_source_that_is_there_is_used(system: System, name: str, text: str) -> None:
    system.write(f"sources.list.d/{name}", text)
    system.sources().add()
    assert system.files == {f"sources.list.d/{name}"}
    system.sources().check()


@pytest.mark.parametrize(
    ("name", "text", "in_use"),
    [
        ("pgdg.sources", AS_ITS_SCRIPT + "Enabled: no\n", AS_ITS_SCRIPT),
        ("pgdg.sources", AS_ITS_SCRIPT.replace("trixie", "bookworm"), AS_ITS_SCRIPT),
        ("pgdg.list", "deb-src [signed-by={key}.gpg,{key}.asc] {url} trixie-pgdg main\n", None),
    ],
)
def test_one_is_added_beside_a_source_without_these_packages(
    system: System, name: str, text: str, in_use: str | None
) -> None:
    system.write(f"sources.list.d/{name}", text)
    system.sources().add()
    assert "Candidate: 18.1" in run(["apt-cache", "policy", "postgresql-18"]).stdout
    system.write(f"sources.list.d/{name}", in_use or text)
    assert system.apt_works


@pytest.mark.parametrize("verb", ["add", "repair"])
def test_apt_is_repaired_where_an_earlier_release_broke_it(system: System, verb: str) -> None:
    system.write(FORMER, AS_EARLIER_RELEASES)
    system.sources().repair()
    assert system.files == {FORMER}
    system.write("sources.list.d/pgdg.sources", AS_ITS_SCRIPT)
    assert not system.apt_works
    getattr(system.sources(), verb)()
    assert system.apt_works
    assert system.files == {"sources.list.d/pgdg.sources"}


def test_a_fault_of_another_source_is_named_and_left_alone(system: System) -> None:
    system.sources().add()
    system.write("sources.list.d/own.list", "dep nothing\n")
    system.sources().repair()
    system.sources().check()
    with pytest.raises(SystemExit, match="Type 'dep' is not known"):
        system.sources().add()
    assert system.files == {SOURCE, "sources.list.d/own.list"}


def test_the_suite_follows_the_release(system: System) -> None:
    system.sources("bookworm").add()
    system.sources("bookworm").check()
    with pytest.raises(SystemExit, match="trixie-pgdg"):
        system.sources().check()
    system.sources().add()
    system.sources().check()
    with pytest.raises(SystemExit, match="cannot be used for unknown-pgdg"):
        system.sources("unknown").add()
    assert "Suites: trixie-pgdg" in (system.etc / SOURCE).read_text()


def test_a_mirror_needs_its_key_and_its_password(system: System, tmp_path: Path) -> None:
    login = "shop:se%22c%40r%25et%23"
    header = parse_url(f"http://{login}@a").basic_authorization
    with (
        repository(tmp_path / "mirror") as mirror,
        mirror.served(ADDRESS, authorization=header) as plain,
    ):
        mirror.publish("trixie-pgdg")
        url = plain.replace("//", f"//{login}@")
        for wrong, words in (
            ({"url": plain, "key": mirror.key}, "401"),
            ({"url": url}, "NO_PUBKEY|Missing key"),
        ):
            with pytest.raises(SystemExit, match=words):
                system.sources(**wrong).add()
            assert system.files == set()
        system.sources(url=url, key=f"Its key:\r\n{mirror.key}").add()
        run(["apt-get", "-oAPT::Update::Error-Mode=any", "update"])
    assert "shop" not in (system.etc / SOURCE).read_text()
    assert (system.etc / LOGIN).stat().st_mode & 0o777 == 0o600
    system.sources().add()
    assert system.files == {SOURCE}


@pytest.mark.parametrize(
    ("own", "is_added"),
    [
        ("", True),
        (AS_ITS_SCRIPT, False),
        (f"{AS_ITS_SCRIPT}Enabled: no\n", True),
        (AS_ITS_SCRIPT.replace("trixie", "bookworm"), True),
    ],
    ids=["none", "with another key", "disabled", "of another release"],
)
def test_the_script_for_user_data_keeps_an_images_own_source(
    system: System, tmp_path: Path, own: str, *, is_added: bool
) -> None:
    system.write(FORMER, own)
    (tmp_path / "os-release").write_text("VERSION_CODENAME=trixie\n")
    template = "packages/install-from-postgresql-short.sh.j2"
    script = render("pgstead.agent", template, word=shlex.quote, done=str(tmp_path / "done"))
    for there, here in (
        ("/etc/apt", str(system.etc)),
        ("/etc/os-release", f"{tmp_path}/os-release"),
        *zip(ORIGINAL, (system.url, system.key), strict=True),
        ("apt-get install", "apt-get --simulate install"),
    ):
        assert there in script
        script = script.replace(there, here)
    said = run(["sh", "-c", script, "install", "postgresql-18"]).stdout
    assert "Inst postgresql-18 " in said
    assert "Inst postgresql-18-jit " in said
    assert system.files == ({FORMER, SOURCE} if is_added else {FORMER})
    assert system.apt_works
