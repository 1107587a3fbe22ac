"""The Python examples of docs/library.md, by the tests that run them."""

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "library.md"

FIXTURE = "Test your application against a failover"


def examples() -> dict[str, str]:
    """The code of each section that has some, by its heading."""
    sections = re.split(r"^#+ (.*)\n", PAGE.read_text(), flags=re.MULTILINE)[1:]
    code = (re.findall(r"```python\n(.*?)```", text, re.DOTALL) for text in sections[1::2])
    return {
        title: "".join(blocks) for title, blocks in zip(sections[::2], code, strict=True) if blocks
    }


def program() -> str:
    """All examples but the fixture, one after the other."""
    return "".join(code for title, code in examples().items() if title != FIXTURE)
