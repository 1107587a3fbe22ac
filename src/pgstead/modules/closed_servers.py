"""New servers that wait for their data from a backup, and are closed to applications until then.

Their pg_hba.conf admits only pgstead's own roles. Applications may use the superuser too, so it has
a password that only pgstead and the machines know. They have no replication slots, and their stack
sends no heartbeat. All of this is in their files from the first start on.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from pydantic import SecretStr

from pgstead.machine import Machine
from pgstead.membership import PatroniMember, StandaloneServer
from pgstead.modules.base import Context
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.parts.model import reveal
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.modules.postgres_server.machine import superuser_password
from pgstead.modules.postgres_server.variables import PostgresServer
from pgstead.spec import Stack


def with_temporary_passwords(
    parsed: Mapping[str, Issuing], context: Context
) -> tuple[Mapping[str, Issuing], dict[str, str]]:
    """The modules' variables, and the superuser's real password of each closed server."""
    if not context.closed:
        return parsed, {}
    temporary = SecretStr(context.materials.password("restore/superuser"))
    changed, withheld = dict(parsed), {}
    for key, module in parsed.items():
        if isinstance(module, PatroniServer) and module.patroni.scope in context.closed:
            withheld[module.patroni.scope] = reveal(module.postgres.superuser_password)
            postgres = module.postgres.model_copy(update={"superuser_password": temporary})
            changed[key] = module.model_copy(update={"postgres": postgres})
        elif isinstance(module, PostgresServer) and module.name in context.closed:
            withheld[module.name] = superuser_password(module, replace(context, module=key))
            changed[key] = module.model_copy(update={"postgres_password": temporary})
    return changed, withheld


def without_slots(machine: Machine, closed: Collection[str]) -> Machine:
    """The parameters that slots need stay, so that opening needs no restart."""
    member = machine.membership
    if isinstance(member, PatroniMember) and member.scope in closed:
        settings = {key: value for key, value in member.settings.items() if key != "slots"}
        member = replace(member, settings=settings)
    elif not (isinstance(member, StandaloneServer) and member.name in closed):
        return machine
    return replace(machine, membership=replace(member, access=replace(member.access, slots=())))


def without_heartbeat(stack: Stack, closed: Collection[str]) -> Stack:
    if not closed or stack.alerts is None:
        return stack
    return replace(stack, alerts=stack.alerts.model_copy(update={"heartbeat": None}))
