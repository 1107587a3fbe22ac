from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from psycopg import pq

from pgstead.clients import scram
from pgstead.clients.postgres import matching

# The example of RFC 7677: password "pencil", 4096 iterations.
SALT = "W22ZaJ0SNY7soEsUEjb6gQ=="


def test_known_password() -> None:
    text = str(scram.make("pencil", b"[m\x99h\x9d\x125\x8e\xec\xa0K\x14\x126\xfa\x81"))
    assert text == (
        f"SCRAM-SHA-256$4096:{SALT}$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
        ":wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    )


@pytest.mark.parametrize(
    "text", ["", "md5abc", "SCRAM-SHA-256$4096:!$a:b", "SCRAM-SHA-256$x:y$z:w"]
)
def test_what_is_no_verifier(text: str) -> None:
    assert scram.parse(text) is None


ODD = "aA1 u\u0308ü\xa0\xad\u200b\u2168\u0340\u05d0\u0627\u1100\u1161\U0002f868\t\u2028\ue000🐘"
"""Characters that SASLprep maps, drops, composes or prohibits, and some of either direction."""


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.text(ODD, min_size=1, max_size=3) | st.text(min_size=1).filter(lambda t: "\0" not in t))
def test_a_password_is_prepared_as_libpq_does(password: str) -> None:
    unconnected = pq.PGconn.connect_start(b"no option")
    made = unconnected.encrypt_password(password.encode(), b"role", b"scram-sha-256")
    unconnected.finish()
    verifier = scram.parse(made.decode())
    assert verifier is not None
    assert verifier.matches(password)


@settings(max_examples=20)
@given(st.text("abc", min_size=1, max_size=4), st.text("abc", min_size=1, max_size=4))
def test_a_verifier_matches_its_password_alone(password: str, other: str) -> None:
    verifier = scram.parse(str(scram.make(password, b"0123456789abcdef", 2)))
    assert verifier is not None
    assert verifier.matches(password)
    assert verifier.matches(other) is (password == other)


def test_which_password_it_was() -> None:
    verifier = scram.make("old", b"salt", 2)
    assert matching(verifier, {"wanted": "new", "last": "old"}) == "last"
    assert matching(verifier, {"wanted": "new", "last": None}) is None
    assert matching(None, {"wanted": "new"}) is None
