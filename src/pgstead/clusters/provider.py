"""The base of providers for cluster resources, which live inside machines and go with them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping

from pgstead.clusters.groups import was_made
from pgstead.engine.resource import Data, Observed, Recorded, Resource, Steps
from pgstead.machine import OnChange


class ClusterProvider(ABC):
    """The common part of `engine.resource.Provider` for all of them.

    `recorded` is what the state holds, by address.
    """

    def __init__(self, recorded: Mapping[str, Recorded]) -> None:
        self.recorded = recorded

    def observe(self, targets: Mapping[str, Resource | Recorded]) -> Mapping[str, Observed]:
        """Look at each by itself."""
        return {address: self._observe(address) for address in targets}

    @abstractmethod
    def _observe(self, address: str) -> Observed:
        """What is there of one resource."""

    def _was_made(self, address: str) -> bool:
        """Whether it existed once: if it cannot be seen now, it is unknown, not absent."""
        return was_made(self.recorded.get(address))

    def create(self, resource: Resource, *, recorded: Recorded | None) -> Steps:
        """By default, an update of all its attributes."""
        del recorded
        yield from self.update(resource, dict.fromkeys(resource.attributes, OnChange.RELOAD))

    @abstractmethod
    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Steps that correct it; each looks at what is there before it acts."""

    def replace(self, resource: Resource, recorded: Recorded) -> Steps:
        """There is nothing to replace, so this is `create`."""
        yield from self.create(resource, recorded=recorded)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Nothing to do: it goes with its machines."""
        del recorded, data
        yield from ()
