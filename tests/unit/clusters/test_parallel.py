from __future__ import annotations

from pgstead import parallel


def test_asked_side_by_side() -> None:
    assert parallel.together(lambda text: text.upper(), {"a": "x", "b": "y"}) == {
        "a": "X",
        "b": "Y",
    }
    assert parallel.together(str, {}) == {}


def test_the_first_is_asked_alone_and_all_others_only_if_it_says_nothing() -> None:
    asked: list[str] = []

    def ask(value: str) -> str | None:
        asked.append(value)
        return value if value in "bc" else None

    assert parallel.first_answer(ask, {"x": "b", "y": "c"}) == "b"
    assert asked == ["b"]
    assert parallel.first_answer(ask, {"x": "a", "y": "c", "z": "d"}) == "c"
    assert parallel.first_answer(ask, {"x": "a"}) is None
    assert parallel.first_answer(ask, {}) is None
