"""The agent's task that samples its server's sessions, for `pgstead inspect load`."""

from __future__ import annotations

from pgstead.agent.activity.task import ACTIVITY_TASK
from pgstead.machine import Software, path
from pgstead.membership import AGENT, PatroniMember, StandaloneServer
from pgstead.modules.agent.alerts import checks_settings, watched_by
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.parts.programs import installed_program
from pgstead.modules.parts.scripts import AGENT_NOTES, FOLDER

SAMPLER = f"{FOLDER}/activity.py"
SAMPLES = f"{AGENT_NOTES}/activity.sqlite"


def activity_task(site: Site) -> Task | None:
    """Nobody could read the samples of a machine that pgstead cannot reach."""
    if not site.variables.agent.activity or site.context.unreachable or site.context.in_user_data:
        return None
    member = site.machine.membership
    assert isinstance(member, PatroniMember | StandaloneServer)  # noqa: S101 - by its variables
    with_totals = (
        database.name
        for database in member.access.databases
        if "pg_stat_statements" in database.extensions and not database.drop
    )
    settings = {
        "program": path(SAMPLER),
        "file": path(SAMPLES),
        "databases": list(dict.fromkeys(("postgres", *with_totals)))[:2],
        "poolers": checks_settings(site.machine, site.machines)["poolers"],
        "peers": {
            other.name: other.peer_address
            for other in watched_by(site.machine, site.machines)
            if isinstance(other.membership, PatroniMember) and other.name != site.machine.name
        },
    }
    files = installed_program(site.context, SAMPLER, "activity/sampler.py", service=AGENT)
    return Task(ACTIVITY_TASK, "activity/task.py", settings, Software(files=files))
