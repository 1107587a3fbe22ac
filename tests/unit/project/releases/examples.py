"""The manual's examples up to 0.3.0, when the library was the submodules. They still run."""
# ruff: noqa: ANN001, ANN201, E402, T201

from pathlib import Path

from pgstead.operations.validate import validate

from pgstead import spec

file = Path("pgstead.yaml")
stack = spec.load(file)
checked = validate(file)
print(stack.name, checked.machines, checked.warnings)

from pgstead.operations import plan
from pgstead.operations.session import open_session

with open_session(file) as session:
    for change in plan.make(session).pending:
        print(change.address, change.action)

from contextlib import nullcontext

from pgstead.operations.callbacks import Asking
from pgstead.operations.up import up


class Progress:
    def change_started(self, change): ...

    def step_started(self, change, title):
        print(change.address, title)

    def change_ended(self, change, error): ...

    def stopping(self): ...


asking = Asking(accept=lambda _plan: True, watching=lambda: nullcontext(Progress()))
print(up(file, asking).summary)

from pgstead.operations.status import status

with open_session(file) as session:
    seen = status(session)
print("healthy" if seen.whole else seen.problems)
for member in seen.members:
    print(member.machine, member.role, member.state)

from pgstead.operations import inspection

with open_session(file) as session:
    for server in inspection.activity(session).servers:
        print([one.pid for one in server.sessions if one.blocked])
    for statement in inspection.queries(session, seconds=5, limit=3).statements:
        print(statement.seconds, statement.statement)
    print(inspection.tables(session, database="app").unused_indexes)
    inspection.terminate(session, 4711, machine="postgres-1", accept=lambda one: one.role == "app")

from pgstead.connection import Target
from pgstead.drivers import Driver
from pgstead.operations.connect import dsn

uri = dsn(file, Target.PRIMARY, admin=False, with_password=False, driver=Driver.LIBPQ)

from pgstead.operations.switchover import switchover

switchover(file, None, accept=lambda _leader, _candidates: True)

from pgstead.operations.failover import failover

failover(file, None, accept_loss=False, show=print, accept=lambda _plan: True)

from pgstead.operations import promote

promote.promote(file, promote.Wanted(accept_loss=False), accept=lambda _planned: True)

from pgstead.operations.imports import steps


def in_the_way(url: str) -> list[str]:
    return steps.check(file, url=url, databases=["shop"]).problems


from pgstead.operations.backups import take

take.backup(file, None, full=True, say=print)
take.restore_point(file, "before-migration", None)

from pgstead.operations.backups import restore

goal = restore.Wanted(point="before-migration")
restore.restore(file, goal, accept=lambda _planned: True, say=print)

from pgstead.operations import logs

for line in logs.logs(file, "postgres-1", "patroni", wanted=logs.Wanted(lines=20)):
    print(line)

from pgstead.operations.destroy import destroy

print(destroy(file, asking, delete_data=False).kept)

from pgstead.errors import PgsteadError

try:
    spec.load(Path("missing.yaml"))
except PgsteadError as error:
    print(error.message, error.hint)
