"""Accept texts for numbers and booleans: in quotes, from the environment, a file or an output.

Where a number or a boolean is expected, a text that is one is converted. Any other text stays as it
is, to be refused with its value. So does every text where text is allowed, such as `version: "15"`
or a password of digits. Where only text is expected, a number is the text that was written.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from types import UnionType
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin

from pydantic import BaseModel

from pgstead.spec import scalars

__all__ = ["Expected", "as_fields", "converted", "expected"]

_OUTSIDE = re.compile(r"\$\{\s*((?:env|file):[^{}]*?)\s*\}")


class Expected(NamedTuple):
    """What a field accepts: types of scalars, single values, and what its items are, if any."""

    types: frozenset[type]
    values: frozenset[object]
    items: Expected | None

    def takes(self, *kinds: type) -> bool:
        """Whether a value of one of those types can stand there."""
        return any(one in kinds for one in (*self.types, *map(type, self.values)))


def expected(annotation: Any) -> Expected:
    """What a field of that annotation takes, models aside: they look at their own fields."""
    types: set[type] = set()
    values: set[object] = set()
    items: Expected | None = None
    for one in _members(annotation):
        origin = get_origin(one)
        if origin is Literal:
            values.update(get_args(one))
        elif isinstance(origin, type) and issubclass(origin, Mapping | list | tuple):
            items = expected([each for each in get_args(one) if each is not ...][-1])
        elif one in (int, float, bool):
            types.add(one)
        elif isinstance(one, type) and one is not type(None) and not issubclass(one, BaseModel):
            types.add(str)  # and a secret, a path, whatever else is written as text
    return Expected(frozenset(types), frozenset(values), items)


def _members(annotation: Any) -> Iterator[Any]:
    """The members of a union, of unions within it, and of what only adds checks."""
    if get_origin(annotation) is Annotated:
        yield from _members(get_args(annotation)[0])
    elif get_origin(annotation) in _UNIONS:
        for one in get_args(annotation):
            yield from _members(one)
    else:
        yield annotation


_UNIONS = (Union, UnionType)
"""Of what only typing knows, and of types."""


def converted(value: Any, wanted: Expected, outside: Mapping[str, str]) -> Any:
    """The value with numbers and booleans for texts that are such, in a list's items too.

    A number becomes text where no number can stand.
    `outside` is what `${env:...}` and `${file:...}` stand for, by their inner text.
    """
    if isinstance(value, str):
        return _of_text(value, wanted, outside)
    if scalars.is_number(value):
        single = wanted if wanted.types or wanted.values else wanted.items  # `member_of: 2026`
        is_text = single is not None and single.types == {str} and value not in single.values
        return str(value) if is_text else value
    if wanted.items is None:
        return value
    if isinstance(value, dict):
        return {key: converted(below, wanted.items, outside) for key, below in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(converted(below, wanted.items, outside) for below in value)
    return value


def _of_text(text: str, wanted: Expected, outside: Mapping[str, str]) -> Any:
    if isinstance(text, scalars.Numeral) and wanted.types == {str, int}:
        return scalars.resolve(text)  # a count, or a text with a unit
    if str in wanted.types or text in wanted.values or not (wanted.types or wanted.values):
        return text
    return _scalar(_OUTSIDE.sub(lambda found: outside.get(found[1], found[0]), text), wanted)


def as_fields(value: Any, annotation: Any) -> Any:
    """`converted`, also below models, for values that are used before a model has checked them."""
    models = (one for one in _members(annotation) if isinstance(one, type))
    model = next((one for one in models if issubclass(one, BaseModel)), None)
    if model is None or not isinstance(value, dict):
        return converted(value, expected(annotation), {})
    fields = model.model_fields
    return {
        key: as_fields(below, fields[key].annotation) if key in fields else below
        for key, below in value.items()
    }


def _scalar(text: str, wanted: Expected) -> Any:
    stripped = text.strip()
    if stripped in wanted.values:
        return stripped
    found = scalars.resolve(stripped)
    kinds = (bool,) if isinstance(found, bool) else (int, float)
    return found if isinstance(found, kinds) and wanted.takes(*kinds) else text
