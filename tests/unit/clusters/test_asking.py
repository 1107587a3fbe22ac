from __future__ import annotations

from pgstead.clusters import asking


def test_asked_side_by_side() -> None:
    assert asking.together(lambda text: text.upper(), {"a": "x", "b": "y"}) == {
        "a": "X",
        "b": "Y",
    }
    assert asking.together(str, {}) == {}


def test_the_first_is_asked_alone_and_all_others_only_if_it_says_nothing() -> None:
    asked: list[str] = []

    def ask(value: str) -> str | None:
        asked.append(value)
        return value if value in "bc" else None

    assert asking.first_answer(ask, {"x": "b", "y": "c"}) == "b"
    assert asked == ["b"]
    assert asking.first_answer(ask, {"x": "a", "y": "c", "z": "d"}) == "c"
    assert asking.first_answer(ask, {"x": "a"}) is None
    assert asking.first_answer(ask, {}) is None
