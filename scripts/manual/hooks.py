"""MkDocs hooks that make the site from pages that are written for a git host.

Pages keep their paths in the repository, so the same relative links work in both places.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

PROJECT = Path(__file__).resolve().parents[2]
PARSER = MarkdownIt("commonmark").enable("table")
IMAGES = (".png", ".svg")
LIST_MARKER = re.compile(r" *([-*+]|\d+[.)]) +")
SEARCH = {
    "CHANGELOG.md": {"boost": 0.2},
    "ARCHITECTURE.md": {"boost": 0.2},
    "CONTRIBUTING.md": {"boost": 0.2},
    "docs/index.md": {"boost": 0.2},
    "docs/faq.md": {"boost": 0.3},
    "docs/stack-file.md": {"boost": 0.5},
    "docs/modules.md": {"boost": 0.3},
    "docs/terraform.md": {"boost": 0.3},
    "docs/tested.md": {"boost": 0.3},
}
"""These pages mention nearly every subject. The page that explains it should be found first."""


class ProjectPage(File):
    """A file or folder outside docs/ that a page links to, shown as a page of the site."""

    def __init__(self, path: Path, config: MkDocsConfig) -> None:
        name = path.relative_to(PROJECT).as_posix()
        super().__init__(
            name,
            None,
            config.site_dir,
            use_directory_urls=False,
            dest_uri=f"project/{name.removesuffix('.md')}.html",
            inclusion=InclusionLevel.NOT_IN_NAV,
        )
        self.content_string = path.read_text("utf-8") if path.suffix == ".md" else _listing(path)

    def is_documentation_page(self) -> bool:
        """MkDocs would decide by the suffix."""
        return True


def _listing(path: Path) -> str:
    """A page with the text of a file, or of each file in a folder."""
    parts = [f"# {path.relative_to(PROJECT)}"]
    for file in sorted(path.iterdir()) if path.is_dir() else [path]:
        if file.is_file():
            parts += [f"## {file.name}"] if path.is_dir() else []
            parts += [f"````{file.suffix[1:]}\n{file.read_text('utf-8')}````"]
    return "\n\n".join(parts)


def _linked(page: File) -> Iterator[Path]:
    """What a page links to in the repository. MkDocs reports the targets that do not exist."""
    for block in PARSER.parse(page.content_string):
        for token in block.children or ():
            url = urlsplit(str(token.attrs.get("href") or token.attrs.get("src") or ""))
            target = ((PROJECT / page.src_uri).parent / url.path).resolve()
            if url.path and not url.scheme and target.is_relative_to(PROJECT) and target.exists():
                yield target


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Name each file by its path in the repository, and add all that the pages link to."""
    for file in [file for file in files if file.src_dir == config.docs_dir]:
        files.remove(file)
        name, place = f"docs/{file.src_uri}", file.dest_uri
        files.append(
            File(name, str(PROJECT), config.site_dir, use_directory_urls=False, dest_uri=place)
        )
    unread = list(files.documentation_pages())
    while unread:
        for path in _linked(unread.pop()):
            name = path.relative_to(PROJECT).as_posix()
            if files.get_file_from_path(name):
                continue
            if path.suffix in IMAGES:
                files.append(File(name, str(PROJECT), config.site_dir, use_directory_urls=False))
            else:
                unread.append(ProjectPage(path, config))
                files.append(unread[-1])
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, **_: object) -> str:
    """Give a page the anchors and the lists that it has on a git host."""
    config.mdx_configs["toc"]["slugify"] = _anchors()
    in_navigation = page.parent is not None or page.is_homepage
    page.meta["search"] = SEARCH.get(page.file.src_uri, {"exclude": not in_navigation})
    return with_wide_lists(markdown)


def _anchors() -> Callable[[str, str], str]:
    """GitHub's rule for the headings of one page: a repeated one gets -1, -2 and so on."""
    seen: Counter[str] = Counter()

    def anchor(heading: str, _separator: str) -> str:
        plain = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        seen[plain] += 1
        return f"{plain}-{seen[plain] - 1}" if seen[plain] > 1 else plain

    return anchor


def with_wide_lists(markdown: str) -> str:
    """CommonMark's lists as Python-Markdown needs them.

    It wants four spaces for each level, and empty lines around items, tables and code.
    """
    lines = markdown.split("\n")
    shifts = [0] * len(lines)
    after_a_gap: set[int] = set()
    outer_widths = [0]
    for token in PARSER.parse(markdown):
        if token.type == "list_item_close":
            outer_widths.pop()
        if token.map is None:
            continue
        first, end = token.map
        if token.type == "list_item_open":
            marker = LIST_MARKER.match(lines[first])
            width = marker.end() if marker else outer_widths[-1] + 4
            for number in range(first + 1, end):
                shifts[number] += 4 - (width - outer_widths[-1])
            outer_widths.append(width)
        if token.type in ("list_item_open", "table_open", "fence"):
            after_a_gap |= {first, end}
    return "\n".join(
        "\n" * (number in after_a_gap) + " " * (shift if line else 0) + line
        for number, (line, shift) in enumerate(zip(lines, shifts, strict=True))
    )
