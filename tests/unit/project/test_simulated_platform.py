"""Code asks a platform what it can do (`has_servers`, `is_remote`), not whether it is simulated."""

import ast
import re
from pathlib import Path

import pytest

DEFINE_OR_CREATE_IT = {
    "_moved.py",
    "operations/common/platforms.py",
    "platforms/memory.py",
    "spec/__init__.py",
    "spec/settings.py",
    "spec/stack.py",
}


def mentions(source: str) -> list[int]:
    """The lines that name the platform `memory`. Elsewhere the word means RAM."""
    lines = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Name | ast.Attribute | ast.alias):
            if "MemoryPlatform" in ast.unparse(node):
                lines.add(node.lineno)
        elif isinstance(node, ast.Compare | ast.Tuple | ast.Set | ast.List):
            text = ast.unparse(node)
            is_about_platforms = re.search(r"platform|kind|'(local|hosts|libvirt|openstack)'", text)
            if "'memory'" in text and is_about_platforms:
                lines.add(node.lineno)
    return sorted(lines)


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ('real = session.platform.kind != "memory"', [1]),
        ('HERE = ("local", "memory")', [1]),
        ("isinstance(settings, spec.MemoryPlatform)", [1]),
        ('is_size = key in ("memory", "vcpus")', []),
    ],
)
def test_a_mention_is_found(source: str, lines: list[int]) -> None:
    assert mentions(source) == lines


def test_only_the_code_that_defines_or_creates_it_names_it(project: Path) -> None:
    package = project / "src" / "pgstead"
    texts = {str(file.relative_to(package)): file.read_text() for file in package.rglob("*.py")}
    places = [
        f"{name}:{line}"
        for name, text in texts.items()
        if name not in DEFINE_OR_CREATE_IT and re.search('"memory"|MemoryPlatform', text)
        for line in mentions(text)
    ]
    assert not places
