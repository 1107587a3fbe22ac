"""The only tests that CI may skip, and the only ones that it repeats after a failure."""

from __future__ import annotations

import re

SKIPS: dict[str, str] = {
    r"contract/.*\[memory\]": "everything can be seen there",
    r"contract/.*\[openstack\]": "its guests are stand-ins",
    r"contract/.*\[hosts\]": "a machine has the address of its host",
}
"""A pattern for the test's id, and one for the reason that it gives."""

FLAKY: dict[str, str] = {}
"""A test's id, and what is known of the cause. Each entry is a bug, in the test or the product."""


def may_be_skipped(test: str, reason: str) -> bool:
    return any(re.search(name, test) and re.search(why, reason) for name, why in SKIPS.items())
