"""No literal and no comment of a statement survives, however it is written or cut off."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pgstead.agent.activity.literals import LONGEST_STATEMENT, whole_texts, without_literals

SECRET = "§"
"""Only literals and comments have it, and only numbers have a 7."""

PIECES = (SECRET, SECRET, "'", '"', "\\", "$", "$$", "$a$", "--", "/*", "*/", "\n", " ", ";", "e")
contents = st.lists(st.sampled_from(PIECES), max_size=8).map("".join)


def escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("'", "\\'")


def doubled(text: str) -> str:
    return text.replace("'", "''")


@st.composite
def statements(draw: st.DrawFn) -> str:
    """One that the server reads with `standard_conforming_strings` either on or off."""
    plain = doubled if draw(st.booleans()) else escaped
    parts = []
    for text in draw(st.lists(contents, min_size=1, max_size=6)):
        inner = text.replace("/", "").replace("*", "")
        forms = [
            f"'{plain(text)}'",
            f"date'{plain(text)}'",
            f"N'{plain(text)}'",
            f"E'{escaped(text)}'",
            f"e'{doubled(text.replace(chr(92), chr(92) * 2))}'",
            f"E'{SECRET}'\n'{escaped(text)}'",
            f"U&'{doubled(text)}' UESCAPE '!'",
            f"$tag${text}$tag$",
            f"$é${text}$è${SECRET}$é$",
            f"$\ufffd${text}$\ufffd${SECRET}$\ufffd$",  # two tags in another encoding
            f"$${text.replace('$', '')}$$",
            f"/*{inner}/*{inner}*/{inner}*/",
            f"--{text.replace(chr(10), '')}\n",
            *("7", "-7.7", ".7e-7", "7.E+7", "0x7F7", "7_777", "B'7'"),
            *('"it\'s"', '"a""--"', "a$$b", "t1.c2", "$1", "x::text", "*"),
        ]
        parts += [draw(st.sampled_from(forms)), draw(st.sampled_from([" ", ",", "=", "+", "("]))]
    return "select " + "".join(parts)


@settings(max_examples=500, deadline=None)
@given(statements())
def test_no_literal_survives_wherever_the_server_cuts_the_text(statement: str) -> None:
    for length in range(len(statement) + 1):
        for is_cut in (False, True):
            text = without_literals(statement[:length], is_cut=is_cut)
            assert not {SECRET, "7"} & set(text), statement[:length]


@pytest.mark.parametrize(
    ("statement", "stored"),
    [
        (
            "SELECT a1\n FROM t2 WHERE b = 'x''y' AND c > -1.5e3;",
            "SELECT a1 FROM t2 WHERE b = ? AND c > ?",
        ),
        ('select "Order 66", a$1 from t /* user 5 */ -- bob', 'select "Order 66", a$1 from t'),
        ("insert into t values (1, 'a'), (2, 'b'), (3, 'c')", "insert into t values (?, ...), ..."),
        (
            "update t set a = b, ill = true where a in (1,2)",
            "update t set a = b, ill = ? where a in (?, ...)",
        ),
        ("do $body$ begin perform 1; end $body$", "do ?"),
        ("select 'C:\\', 'x' from t", "select ? ..."),
        ("select 'a\\.b' from t", "select ? from t"),
        ("ALTER ROLE r PASSWORD 'hunter2' LOGIN", "ALTER ROLE r PASSWORD ?"),
        ('create user r with password "hunter2"', "create user r with password ?"),
        ("begin; SET LOCAL app.token TO hunter2", "begin; SET LOCAL app.token TO ?"),
        ("alter system set app.key=hunter2", "alter system set app.key= ?"),
        (
            "create subscription s connection 'password=x' publication p",
            "create subscription s connection ? publication p",
        ),
    ],
)
def test_the_rest_of_a_statement_stays(statement: str, stored: str) -> None:
    assert without_literals(statement) == stored


def test_a_sample_and_the_totals_give_the_same_text() -> None:
    sampled = "UPDATE a SET b = b + -4711 WHERE c IN (1, -2, 3) AND d = false;"
    counted = "UPDATE a SET b = b + $1 WHERE c IN ($2, $3) AND d = $4"
    assert without_literals(sampled) == without_literals(counted)


@pytest.mark.parametrize(
    "statement",
    [
        "select a from t where b in (1, -2, 3.5e-1, 4) and c = true order by d",
        "insert into t values (1, 'a'), (2, E'b\\n'), (-3, U&'c') returning id",
        'update "My Table" set "a b" = $x$ text $x$ /* why */ where t.c >= $1 -- who\n and d',
    ],
)
def test_a_statement_is_recognized_wherever_the_server_cuts_it(statement: str) -> None:
    whole = without_literals(statement)
    for length in range(len("select a"), len(statement) + 1):
        cut = without_literals(statement[:length], is_cut=True)
        assert whole_texts([cut, whole, "commit"]) == {cut: whole}, statement[:length]


def test_a_text_stays_alone_if_it_is_whole_or_could_be_one_of_several() -> None:
    assert whole_texts(["select a", "select a, b", "select ?, ...", "select ?, ... from t"]) == {}
    assert whole_texts(["select ? ...", "select ? from a", "select ? from b"]) == {}
    assert whole_texts([without_literals("/* a long", is_cut=True), "commit"]) == {}


def test_a_long_statement_is_cut() -> None:
    assert len(without_literals("select " + "a, " * 2000)) == LONGEST_STATEMENT + len("...")
