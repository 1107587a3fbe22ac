"""Links between the README and the docs lead somewhere."""

import re
import tomllib
from pathlib import Path

CODE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """What GitHub calls the page's headings."""
    headings = re.findall(r"^#+ (.*)$", CODE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", one.lower()).replace(" ", "-") for one in headings}


def test_links_lead_somewhere(project: Path) -> None:
    broken = []
    for page in (*project.glob("*.md"), *project.glob("docs/*.md")):
        for link in re.findall(r"\]\(([^)\s]+)\)", CODE.sub("", page.read_text())):
            file, _, anchor = link.partition("#")
            target = page.parent / file if file else page
            if "://" not in link and not (
                target.exists() and (not anchor or anchor in anchors(target))
            ):
                broken.append(f"{page.name}: {link}")
    assert not broken


def test_the_index_lists_every_page(project: Path) -> None:
    """On a git host, it takes the place of the site's navigation."""
    index = (project / "docs/index.md").read_text()
    pages = {page.name for page in project.glob("docs/*.md")}
    assert {page for page in pages if f"({page})" not in index} == {"index.md"}


def test_the_index_names_the_current_version(project: Path) -> None:
    version = tomllib.loads((project / "pyproject.toml").read_text())["project"]["version"]
    assert f"version {version}." in (project / "docs/index.md").read_text()
