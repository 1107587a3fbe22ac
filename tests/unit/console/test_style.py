"""Texts can be read on their grounds, in the light and in the dark (WCAG 2.2, 1.4.3 and 1.4.11)."""

import re
from importlib import resources

import pytest

CSS = resources.files("pgstead.console").joinpath("static", "style.css").read_text("utf-8")
LIGHT, DARK = (dict(re.findall(r"--([\w-]+): (#\w+)", part)) for part in CSS.split("@media")[:2])

TEXTS = [
    *((text, "card") for text in ("ink", "faint", "accent", "bad", "good")),
    *((text, "ground") for text in ("ink", "faint", "accent", "bad")),
    ("accent", "tint"),
    ("ink", "tint"),
    ("faint", "tint"),
    ("on-accent", "accent"),
    *((text, "busy-tint") for text in ("busy", "ink", "faint")),
    *((text, "bad-tint") for text in ("bad", "ink", "faint")),
]
LINES = [(f"line-{number}", "card") for number in range(4)]


def luminance(colour: str) -> float:
    """As WCAG defines it."""
    digits = colour[1:] if len(colour) > 4 else "".join(one * 2 for one in colour[1:])
    shares = [int(digits[place : place + 2], 16) / 255 for place in (0, 2, 4)]
    parts = [one / 12.92 if one <= 0.04045 else ((one + 0.055) / 1.055) ** 2.4 for one in shares]
    return 0.2126 * parts[0] + 0.7152 * parts[1] + 0.0722 * parts[2]


def contrast(one: str, other: str) -> float:
    lighter, darker = sorted((luminance(one), luminance(other)), reverse=True)
    return (lighter + 0.05) / (darker + 0.05)


@pytest.mark.parametrize("scheme", [LIGHT, DARK], ids=["light", "dark"])
def test_contrast(scheme: dict[str, str]) -> None:
    least = {**dict.fromkeys(TEXTS, 4.5), **dict.fromkeys(LINES, 3.0)}
    found = {(one, on): round(contrast(scheme[one], scheme[on]), 2) for one, on in least}
    assert not {pair: ratio for pair, ratio in found.items() if ratio < least[pair]}


def test_black_on_white_is_the_most_there_can_be() -> None:
    assert contrast("#000", "#ffffff") == pytest.approx(21)
