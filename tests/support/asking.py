"""A user who says yes to everything, and watches in plain lines."""

from collections.abc import Iterator
from contextlib import contextmanager

from pgstead.cli.progress import PlainProgress
from pgstead.cli.terminal import err
from pgstead.operations.common.callbacks import Asking


@contextmanager
def _watching() -> Iterator[PlainProgress]:
    yield PlainProgress(err())


ASKING = Asking(lambda _: True, _watching)
