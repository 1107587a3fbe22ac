"""A cluster with the locale of a language: `conftest.py` builds it with icu:de."""

import psycopg
import pytest

from support.contents import WORDS
from support.stack import Stack
from support.stack_edits import edit

pytestmark = pytest.mark.real


def test_a_languages_order(stack: Stack) -> None:
    order = "SELECT array_agg(word ORDER BY word), lower('Ä') FROM unnest(%s::text[]) word"
    with psycopg.connect(stack.dsn()) as connection:
        row = connection.execute(order, (WORDS,)).fetchone()
    assert row == (["apfel", "Ärger", "Ofen", "Zebra", "zoo"], "ä")
    edit(stack, postgres={"locale": "icu:sv"})
    done = stack.run("up", str(stack.file), "--yes", code=1)
    assert "was made with the locale icu:de" in done.stdout + done.stderr
    edit(stack, postgres={"locale": "icu:de"})
