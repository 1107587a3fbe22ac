"""The damage of a round in which several faults begin and end at different times."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.fault import Damage
from pgstead.drills.faults.members import MemberFault
from pgstead.drills.faults.notes import Notes
from pgstead.drills.ledger import Action, Step
from pgstead.drills.setup import DrillSetup
from pgstead.drills.workload import Load
from pgstead.parallel import side_by_side


@dataclass(frozen=True, slots=True, eq=False)
class Injected:
    """A fault that a member has now."""

    fault: MemberFault
    member: str
    damage: Damage


@dataclass
class Overlap:
    """Implements `drills.fault.Damage`. Nothing is broken until the round runs the `script`.

    Unlike `Fault.strike`, a script can be interrupted, and sentinels act while it waits. Its
    threads may call all methods but `restore`.
    """

    cluster: DrilledCluster
    what: str
    script: Callable[[Overlap, DrillSetup, Load], None]
    at: float = field(default_factory=time.monotonic)
    hold: float = 0.0
    steps: list[Step] = field(default_factory=list)
    _injected: list[Injected] = field(default_factory=list)
    _telling: threading.Lock = field(default_factory=threading.Lock)

    def inject(self, setup: DrillSetup, fault: MemberFault, member: str) -> Injected:
        """Break a member. Raises `PgsteadError` if that fails."""
        with setup.step():
            injected = Injected(fault, member, fault.strike(self.cluster, member))
        self._injected.append(injected)
        self.record(setup, Action.INJECTED, fault.name, member, injected.damage.what)
        return injected

    def lift(self, setup: DrillSetup, injected: Injected) -> None:
        """End a fault. Raises `PgsteadError` if that fails; `restore` then tries again."""
        with setup.step():
            injected.damage.restore()
        self._injected.remove(injected)
        name, member = injected.fault.name, injected.member
        self.record(setup, Action.LIFTED, name, member, f"lifted {name} from {member}")

    def record(self, setup: DrillSetup, action: Action, name: str, member: str, text: str) -> None:
        """Add a step to the report, and show it."""
        with self._telling:
            step = Step(time.monotonic(), action, name, member, text)
            self.steps.append(step)
            setup.tell(f"at {step.at - self.at:.1f} s, {text}")

    def restore(self) -> None:
        """End all faults side by side, since a server may not start before another is back."""
        side_by_side(lambda injected: injected.damage.restore(), self._injected)
        self._injected.clear()
        # These are left by a fault that failed halfway, and could not be repaired then.
        notes = Notes(self.cluster.notes, self.cluster.share_notes)
        for undo in notes.all():
            undo.undo(self.cluster.platform)
            notes.remove([undo])
