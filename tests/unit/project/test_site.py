"""The manual as a site: it builds strictly, and reads as it does on a git host."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from pgstead.waiting import wait
from support import chromium

BLOCK = re.compile(r"<(h[1-6]|li|pre|tr)[ >]")
SEARCH = """(() => {
  const input = document.querySelector(".md-search__input");
  input.value = WORDS;
  input.dispatchEvent(new KeyboardEvent("keyup"));
})()"""
FOUND = """[...document.querySelectorAll(".md-search-result__item > a:first-child")]
  .map((link) => link.pathname.split("/").pop())"""
SAMPLE = """\
# `up` & "down": 2.6 s

## Limits

1. A step, and a list at once:
   - an item
     ```
     code

     more code
     ```
2. A table:

   | a |
   | --- |
   | [b](../CHANGELOG.md#the-first) |

## Limits

See [an example](../examples/a.yaml), [all of them](../examples) and [the limits](#limits-1).
"""


def build(project: Path, site: Path) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(site)]
    return subprocess.run(argv, cwd=project, capture_output=True, text=True, check=False)


def assert_same_blocks(source: Path, built: Path) -> None:
    expected = MarkdownIt("commonmark").enable("table").render(source.read_text())
    article = built.read_text().partition("<article")[2].partition("</article>")[0]
    assert BLOCK.findall(article) == BLOCK.findall(expected), source.name


@pytest.fixture(scope="module")
def site(project: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    done = build(project, folder)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.fixture(scope="module")
def search(site: Path) -> Iterator[chromium.Page]:
    """The search of a page that was opened as a file, without a server."""
    with chromium.chromium() as browser:
        page = browser.page()
        page.open(f"{(site / 'index.html').as_uri()}?q=pgstead")
        page.shows(".md-search-result__meta", "matching documents")
        yield page
        assert page.errors == []


@pytest.fixture
def sample(project: Path, tmp_path: Path) -> Path:
    """A project of one page, with the manual's configuration."""
    shutil.copytree(project / "scripts/manual", tmp_path / "scripts/manual")
    settings = (project / "mkdocs.yml").read_text().partition("\nnav:")[0]
    for name, text in {
        "mkdocs.yml": f"{settings}\nnav: [docs/index.md]\n",
        "docs/index.md": SAMPLE,
        "CHANGELOG.md": "# The first\n\n[Back](docs/index.md#up--down-26-s)\n",
        "examples/a.yaml": "name: shop\n",
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def test_every_page_has_the_headings_lists_tables_and_code_of_its_source(
    project: Path, site: Path
) -> None:
    for page in project.glob("docs/*.md"):
        assert_same_blocks(page, site / f"{page.stem}.html")


def test_no_page_loads_anything_from_the_internet(site: Path) -> None:
    for page in site.rglob("*.html"):
        assert not re.findall(r'<(?:script|link|img)[^>]*="(?:https?:)?//.*?>', page.read_text())


@pytest.mark.slow
@pytest.mark.skipif(chromium.PROGRAM is None, reason=chromium.MISSING)
@pytest.mark.parametrize(
    ("words", "page"),
    [
        ("PITR", "restore.html"),
        ("RPO", "guarantees.html"),
        ("witness", "layout.html"),
        ("bloat", "inspect.html"),
        ("CDC", "logical-replication.html"),
        ("--show-completion", "command-reference.html"),
    ],
)
def test_the_search_finds_the_page_of_a_term(search: chromium.Page, words: str, page: str) -> None:
    def shows_first(query: str, pages: list[str]) -> None:
        search.ask(SEARCH.replace("WORDS", repr(query)))
        wait(
            lambda: search.ask(FOUND)[:1] == pages,
            deadline=chromium.SECONDS,
            what=f"a search for {query!r} to find {pages} first",
            error=lambda: str(search.ask(FOUND)),
        )

    shows_first("", [])
    shows_first(words, [page])


def test_anchors_lists_and_links_out_of_docs_are_those_of_a_git_host(sample: Path) -> None:
    done = build(sample, sample / "site")
    assert done.returncode == 0, done.stderr
    assert_same_blocks(sample / "docs/index.md", sample / "site/index.html")
    links = re.findall(r'href="(project/[^"#]*)', (sample / "site/index.html").read_text())
    assert ["shop" in (sample / "site" / link).read_text() for link in links] == [False, True, True]


def test_broken_links_and_a_page_outside_the_navigation_fail_the_build(sample: Path) -> None:
    (sample / "docs/stray.md").write_text("[a](../missing.md) [b](../CHANGELOG.md#the-second)\n")
    done = build(sample, sample / "site")
    assert done.returncode == 1
    for warning in ('not included in the "nav"', "'../missing.md'", "'#the-second'"):
        assert re.search(f"^WARNING.*{warning}", done.stderr, re.MULTILINE), done.stderr
