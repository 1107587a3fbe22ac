"""The file with a member's own parameters, which Patroni prefers to the cluster's."""

from __future__ import annotations

import json
from collections.abc import Mapping

from pgstead.machine import File, OnChange

FILE = "/etc/patroni/sized.yml"
_HEAD = "# Managed by pgstead: this member has more memory than others.\n"


def file_of(parameters: Mapping[str, str]) -> File:
    """Only a new machine gets it as its file: changes are the cluster's (`clusters.patroni`)."""
    text = json.dumps({"postgresql": {"parameters": dict(parameters)}}, indent=2)
    return File(
        FILE, f"{_HEAD}{text}\n", mode=0o640, owner="postgres", on_change=OnChange.CREATE_ONLY
    )


def parameters_in(text: str) -> dict[str, str]:
    """The parameters in such a file; none if somebody has made something else of it."""
    try:
        found = json.loads(text.removeprefix(_HEAD))["postgresql"]["parameters"]
        return {name: str(value) for name, value in found.items() if name.isidentifier()}
    except ValueError, KeyError, TypeError, AttributeError:
        return {}
