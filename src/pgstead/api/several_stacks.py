"""What the library does for several stacks at once.

Annotations are evaluated here, since `public` checks the arguments against them.
"""

from pathlib import Path

from pgstead.api.calls import Duration, path_of, public, seconds_of
from pgstead.errors import SpecError
from pgstead.operations.status.overview import Summary, summaries


@public
def overview(*files: str | Path, wait: Duration = 0) -> tuple[Summary, ...]:
    """A summary of each file's stack: now, or as soon as it is healthy within `wait`.

    The stacks are asked in parallel. A wrong file, or a stack that cannot be asked, raises nothing:
    its summary has the `error`.
    """
    if not files:
        raise SpecError("no stack file was given")
    return summaries([path_of(file).absolute() for file in files], seconds_of(wait))
