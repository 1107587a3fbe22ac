"""The machines' IP addresses: from the stack file, from the state, or newly allocated."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping

from pgstead.errors import PlatformError, SpecError

Allocate = Callable[[Iterable[str], Mapping[str, str]], Mapping[str, str]]
"""`allocate(machines, taken)` gives each of those machines a free address."""


class Addresses:
    """The address of each machine.

    No two machines have the same, unless they share `hosts`: those are all the addresses there are
    then, and a machine whose host is gone gets another one.
    """

    def __init__(
        self, stored: Mapping[str, str], allocate: Allocate, hosts: Collection[str] = ()
    ) -> None:
        self._known = {
            name: address for name, address in stored.items() if not hosts or address in hosts
        }
        self._allocate, self._hosts = allocate, hosts
        self._given: dict[str, str] = {}
        """The machine that asked for each address in this run."""

    def get(self, machine: str, wanted: str | None) -> str:
        """Raises `SpecError` if `wanted` is the address of another machine of this run."""
        if wanted is not None:
            self._known[machine] = wanted
        if machine not in self._known:
            self.reserve([machine])
        address = self._known[machine]
        owner = self._given.setdefault(address, machine)
        if owner != machine and not self._hosts:
            raise SpecError(
                f"machines {owner!r} and {machine!r} both have the address {address}",
                hint="change the `ip` of one of them, or remove it to have one chosen",
            ).about("ip", value=address)
        return address

    def reserve(self, machines: Iterable[str], besides: Iterable[str] = ()) -> None:
        """Allocate addresses for machines without one; those in `besides` are taken.

        Raises `PlatformError` if there are none.
        """
        missing = sorted(set(machines) - self._known.keys())
        if not missing:
            return
        found = self._allocate(missing, {**self._known, **{one: one for one in besides}})
        for machine in missing:
            if machine not in found:
                raise PlatformError(f"there is no free address for machine {machine!r}")
            self._known[machine] = found[machine]

    def release(self, machine: str) -> None:
        address = self._known.pop(machine, None)
        if address is not None and self._given.get(address) == machine:
            del self._given[address]
