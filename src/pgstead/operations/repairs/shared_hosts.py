"""Work that affects a whole host takes the other stacks there along, or refuses and names them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from pgstead.agent.common.units import some
from pgstead.errors import Refused, SpecError
from pgstead.operations.session import Session, open_session
from pgstead.parallel import for_each
from pgstead.platforms.hosts.platform import HostsPlatform


@dataclass(frozen=True, slots=True)
class OtherStacks:
    """The stacks of these `files` take part. Those that are `ignored`, by name, do not."""

    files: Sequence[Path] = ()
    ignored: Sequence[str] = ()

    @property
    def options(self) -> str:
        """As on the command line, each after a space."""
        taken = (f" --with {file}" for file in self.files)
        return "".join((*taken, *(f" --ignore {name}" for name in self.ignored)))


NO_OTHERS = OtherStacks()


@contextmanager
def open_sessions(file: Path, others: OtherStacks, command: str) -> Iterator[list[Session]]:
    """That of the file comes first. All are locked before any work begins."""
    files: dict[Path, Path] = {}
    for given in (file, *others.files):
        files.setdefault(given.resolve(), given)
    with ExitStack() as opened:
        sessions = [
            opened.enter_context(open_session(given, command=command)) for given in files.values()
        ]
        for session in sessions:
            session.must_exist()
            if sessions[1:] and not isinstance(session.platform, HostsPlatform):
                raise SpecError(
                    f"--with is for stacks that share hosts, but {session.file} has platform.kind"
                    f" {session.platform.kind}",
                    hint="run the command for each stack by itself",
                )
        yield sessions


def hosts_at(session: Session) -> dict[str, str]:
    """The hosts that have its machines, by address: stack files may call them differently."""
    platform = session.platform
    if not isinstance(platform, HostsPlatform):
        return {}
    used = filter(platform.machines_on, platform.hosts)
    return {platform.deployment.address_of(host): host for host in used}


def refuse_strangers(
    sessions: Sequence[Session], others: OtherStacks, hosts: Iterable[str], effect: str
) -> None:
    """Raise `Refused` if a stack that was not named runs on one of the first stack's `hosts`.

    `effect` says what the work would do to it. Raises `Unreachable` if a host does not answer.
    """
    platform = sessions[0].platform
    if not isinstance(platform, HostsPlatform):
        return
    named = {*others.ignored, *(session.stack.name for session in sessions)}
    seen = for_each(platform.stacks_beside, hosts)
    there = {name for names in seen.values() for name in names}
    found = [host for host, names in seen.items() if not named.issuperset(names)]
    if names := sorted(there - named):
        subject = (
            f"the stack {names[0]} runs"
            if len(names) == 1
            else f"the stacks {', '.join(names)} run"
        )
        unknown = [name for name in others.ignored if name not in there]
        typo = f"; no stack called {some(unknown)} runs there" if unknown else ""
        raise Refused(
            f"{subject} on {some(found)} too, and {effect}{typo}",
            hint="take each along with `--with FILE`, or go on regardless with"
            f" `{' '.join(f'--ignore {name}' for name in names)}`",
        )
