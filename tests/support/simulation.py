"""The simulated platform with abilities that only other platforms have."""

import pytest

from pgstead.platforms import memory


def give_abilities(monkeypatch: pytest.MonkeyPatch, **members: object) -> None:
    """Until the test ends, stacks on `memory` get a subclass with these members.

    A patch of the class itself would outlive the test: `isinstance` remembers for good that a class
    has fitted a protocol.
    """
    subclass = type("MemoryPlatform", (memory.MemoryPlatform,), members)
    monkeypatch.setattr(memory, "MemoryPlatform", subclass)
