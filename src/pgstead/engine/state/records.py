"""Typed values from the JSON that the state keeps of them. Nothing is guessed or left out."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from typing import Any

from pydantic import ConfigDict, TypeAdapter, ValidationError

_PROBLEMS = {
    "missing": "the field {field} is missing",
    "unexpected_keyword_argument": "the field {field} is unknown",
}
"""By pydantic's type of error. None quotes a value."""


def decode(model: Any, content: object, *, defaults: bool = False) -> Any:
    """The value of that type. Raises `ValueError`, which says what does not fit.

    A field may be missing only with `defaults`: for a type that had fewer in an earlier release.
    """
    if isinstance(content, str):  # as `State.journal` gives it
        raise ValueError("it is not valid JSON")  # noqa: TRY004 - one error for all bad content
    adapter = _adapter(model)
    try:
        (value,) = adapter.validate_json(json.dumps([content]))
    except ValidationError as error:
        first = error.errors()[0]
        field = ".".join(map(str, first["loc"][1:]))
        if first["type"] == "value_error":  # of a `decode` within
            raise ValueError(str(first["ctx"]["error"])) from None
        problem = _PROBLEMS.get(first["type"], "the field {field} has an unexpected value")
        raise ValueError(problem.format(field=field) if field else "its form is unknown") from None
    (whole,) = adapter.dump_python((value,), mode="json")
    if not defaults and (field := next(_missing(whole, content), "")):
        raise ValueError(_PROBLEMS["missing"].format(field=field))
    return value


@cache
def _adapter(model: Any) -> TypeAdapter[Any]:
    """A dataclass takes pydantic's settings only from a type around it, hence the tuple."""
    return TypeAdapter(tuple[model], config=ConfigDict(extra="forbid", strict=True))


def _missing(whole: Any, content: Any) -> Iterator[str]:
    """The paths of the fields that `whole` has and `content` lacks."""
    if isinstance(whole, dict):
        yield from whole.keys() - content.keys()
    if isinstance(whole, dict | list):
        for key in whole if isinstance(whole, dict) else range(len(whole)):
            yield from (f"{key}.{field}" for field in _missing(whole[key], content[key]))
