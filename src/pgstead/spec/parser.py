"""Parse a tree of a stack file into a frozen model, and report all problems at once."""

from __future__ import annotations

from collections.abc import Callable

from pydantic import BaseModel, ValidationError

from pgstead.errors import SpecError
from pgstead.spec.models import RESOLVED
from pgstead.spec.source import SourceMap, Tree, TreePath


def parse[M: BaseModel](
    model: type[M], tree: Tree, source: SourceMap, path: TreePath = (), *, resolved: bool = False
) -> M:
    """The tree at `path` of a stack file as a `model`.

    Raises one `SpecError` with all problems, one per line, each beginning with file, line and
    field. It contains no secret values. `resolved` says that its references were replaced.
    """
    before = RESOLVED.set(resolved)
    try:
        context = {"folder": source.folder, "outside": source.outside}
        return model.model_validate(tree, context=context)
    except ValidationError as error:
        from pgstead.spec.problems import problems  # noqa: PLC0415 - needed for errors only

        found = [(path + place, words) for place, words in problems(error, model, tree)]
        found.sort(key=lambda one: source.mark(one[0]).line)
        lines = [source.line(place, words) for place, words in found]
        raise SpecError("\n".join(dict.fromkeys(lines))) from None
    finally:
        RESOLVED.reset(before)


class Collected:
    """The problems of parts that do not depend on each other."""

    def __init__(self, source: SourceMap) -> None:
        self._source = source
        self._lines: dict[str, None] = {}
        self._hint: str | None = None

    def attempt[T](self, part: Callable[[], T]) -> T | None:
        """The result of `part`; None if it raised a `SpecError`, whose lines are collected."""
        try:
            return part()
        except SpecError as error:
            self._lines.update(dict.fromkeys(error.message.splitlines()))
            self._hint = self._hint or error.hint
        return None

    @property
    def any(self) -> bool:
        """Whether there are problems so far."""
        return bool(self._lines)

    def tell(self) -> None:
        """Raise one `SpecError` with all problems, in the file's order, if there are any."""
        if self._lines:
            raise SpecError("\n".join(sorted(self._lines, key=self._number)), hint=self._hint)

    def _number(self, line: str) -> int:
        """The number after the file's name; 0 for what has none."""
        number = line.removeprefix(f"{self._source.name}:").partition(":")[0]
        return int(number) if number.isdigit() else 0
