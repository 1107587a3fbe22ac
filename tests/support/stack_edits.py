"""Edits of a shared cluster's stack file, which leave what other tests have written there."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import yaml

from support.stack import Stack

CLUSTER_KEYS = ("postgres", "etcd", "load_balancer", "timings")


def edit(stack: Stack, **changes: Any) -> bool:
    """Merge the changes into the stack file, and say whether it differs now.

    They are keys of the top level or of `cluster`. Mappings are merged, and None removes a key.
    """
    before = yaml.safe_load(stack.file.read_text())
    cluster = {key: changes.pop(key) for key in CLUSTER_KEYS if key in changes}
    after = _merged(before, {**changes, "cluster": cluster} if cluster else changes)
    if after != before:
        stack.file.write_text(yaml.safe_dump(after, sort_keys=False))
    return after != before


def require(stack: Stack, **changes: Any) -> None:
    """Edit the stack file and apply it, unless it has those values already."""
    if edit(stack, **changes):
        stack.up()
        stack.becomes_whole(120)


def _merged(document: Any, changes: Any) -> Any:
    """As a JSON merge patch (RFC 7386)."""
    if not isinstance(changes, Mapping):
        return changes
    merged = dict(document) if isinstance(document, Mapping) else {}
    for key, value in changes.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = _merged(merged.get(key), value)
    return merged
