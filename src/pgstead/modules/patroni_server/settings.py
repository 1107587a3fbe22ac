"""Settings of the entire Patroni cluster: its dynamic configuration and its roles."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pgstead.agent.postgres.log_settings import SILENT
from pgstead.membership import POOLER, SITE_SLOT, Database, OtherSite, PostgresAccess, Role
from pgstead.modules.backups.pgbackrest import ARCHIVING
from pgstead.modules.base import Context
from pgstead.modules.parts.databases import declared_slots, with_declared
from pgstead.modules.parts.extensions import counts_statements, wanted_extensions, with_libraries
from pgstead.modules.parts.model import reveal
from pgstead.modules.patroni_server.variables import Patroni, PatroniServer, Postgres, Synchronous
from pgstead.modules.upgrades import LOGICAL

REQUIRED_PARAMETERS = {"password_encryption": "scram-sha-256"}
"""pg_hba.conf requires it."""

_SILENCED_BY_PATRONI = {"log_statement", "log_min_duration_statement"}
"""Patroni sends the passwords of its roles in clear, and turns off only some of the logging for
that (patroni.postgresql.bootstrap, `create_or_update_role`)."""

NO_LAG_LIMIT = 1 << 50
"""More bytes than any cluster writes. Patroni applies `maximum_lag_on_failover`, by default 1 MiB,
to synchronous standbys as well (patroni.ha, `is_lagging`): under load no standby would take over,
although it has every confirmed write."""


def dynamic(
    variables: PatroniServer, *, archives: bool = False, other: OtherSite | None = None
) -> dict[str, Any]:
    """The dynamic configuration, in Patroni's own shape."""
    patroni = variables.patroni
    return {
        "ttl": patroni.ttl,
        "loop_wait": patroni.loop_wait,
        "retry_timeout": patroni.retry_timeout,
        "primary_start_timeout": patroni.master_start_timeout,
        "primary_stop_timeout": patroni.master_stop_timeout,
        "failsafe_mode": patroni.failsafe_mode,
        **_replication(patroni),
        **_slots(variables.postgres, other),
        "postgresql": {
            "use_pg_rewind": patroni.use_pg_rewind,
            "use_slots": True,
            "parameters": (ARCHIVING if archives else {}) | _parameters(variables.postgres),
        },
    }


def initial(variables: PatroniServer, *, archives: bool) -> dict[str, Any]:
    """The dynamic configuration that Patroni makes a new cluster with; `up` adds the rest later."""
    settings = dynamic(variables, archives=archives)
    # Slots come once the standbys are there: these have no WAL from before their first copy.
    settings.pop("slots", None)
    for name in SILENT.keys() - _SILENCED_BY_PATRONI:
        settings["postgresql"]["parameters"].pop(name, None)
    return settings


def _slots(postgres: Postgres, other: OtherSite | None) -> dict[str, Any]:
    """Patroni's permanent slots, which it copies to the standbys."""
    kept = {
        name: {"type": "logical", "database": slot.database, "plugin": slot.plugin}
        for name, slot in postgres.slots.items()
        if not slot.drop
    }
    if other is not None and other.stack_id:  # Patroni makes it only while this site leads
        kept[SITE_SLOT] = {"type": "physical", "cluster_type": "primary"}
    return {"slots": kept} if kept else {}


def is_logical(postgres: Postgres) -> bool:
    """Whether its parameters allow logical slots."""
    return str(_parameters(postgres).get("wal_level")).lower() == "logical"


def is_strict(patroni: Patroni) -> bool:
    """Whether every commit waits for a standby."""
    return patroni.is_synchronous and patroni.synchronous_settings.strict


def own_roles(postgres: Postgres) -> tuple[Role, ...]:
    """The roles that Patroni, the standbys and pgstead log in as; the superuser is the first."""
    word = reveal(postgres.superuser_password)
    found = [Role("postgres", word, superuser=True, managed_by_patroni=True)]
    word = reveal(postgres.replicator_password)
    found.append(Role("replicator", word, replication=True, managed_by_patroni=True))
    if postgres.rewind_password is not None:
        found.append(Role("rewind", reveal(postgres.rewind_password), managed_by_patroni=True))
    return tuple(found)


def access(variables: PatroniServer, context: Context) -> PostgresAccess:
    """The cluster's roles and databases."""
    postgres, application = variables.postgres, variables.postgres.application
    made = PostgresAccess(own_roles(postgres))
    if application is not None:
        role = Role(application.role, reveal(application.password))
        database = Database(application.database, application.role)
        made = PostgresAccess((*made.roles, role), (database,))
    if postgres.pooler_password is not None:
        role = Role(POOLER, reveal(postgres.pooler_password))
        made = replace(made, roles=(*made.roles, role), pooled=True)
    counts = postgres.is_tuned and counts_statements(_parameters(postgres))
    made = replace(made, slots=declared_slots(postgres.slots), counts_statements=counts)
    owner = f"postgres.{variables.patroni.scope}"
    return with_declared(made, postgres.roles, postgres.databases, context, owner)


def shared(variables: PatroniServer) -> tuple[str, dict[str, object]]:
    """The cluster a member belongs to, and what all of its members must agree on."""
    patroni, postgres = variables.patroni, variables.postgres
    own = {"ca_certificate", "server_certificate", "server_key", "params"}
    values: dict[str, object] = {
        f"patroni.{key}": value
        for key, value in patroni.model_dump(
            exclude={
                "name",
                "never_leads",
                "client_certificate",
                "client_key",
                "lower_retry_timeout",
                "raise_ttl",
                "watchdog_mode",
                "watchdog_safety_margin",
            }
        ).items()
    }
    values |= {f"postgres.{key}": value for key, value in postgres.model_dump(exclude=own).items()}
    values["postgres.params"] = _parameters(postgres)
    values |= {f"agent.{key}": value for key, value in variables.agent.model_dump().items()}
    values["etcd.endpoints"] = sorted(variables.etcd.endpoints)
    return f"Patroni scope {patroni.namespace.rstrip('/')}/{patroni.scope}", values


def _replication(patroni: Patroni) -> dict[str, Any]:
    if not patroni.is_synchronous:
        lag = patroni.asynchronous_settings.maximum_lag_on_failover
        return {"synchronous_mode": False, "maximum_lag_on_failover": lag}
    settings = patroni.synchronous_settings
    return {
        **_election(settings),
        "synchronous_mode_strict": settings.strict,
        "synchronous_node_count": settings.synchronous_node_count,
        "maximum_lag_on_failover": NO_LAG_LIMIT,
    }


def _election(settings: Synchronous) -> dict[str, Any]:
    """Which members may take over.

    By default Patroni compares positions in WAL, not timelines. In quorum mode, a former leader
    that was away may take part: what it wrote but never sent can reach further than the newest
    timeline, whose confirmed writes would then be lost. `check_timeline` prevents that.
    """
    if settings.mode == "quorum":
        return {"synchronous_mode": "quorum", "check_timeline": True}
    return {"synchronous_mode": True}


def _parameters(postgres: Postgres) -> dict[str, object]:
    given = postgres.given_parameters
    if postgres.slots:
        given.setdefault("wal_level", "logical")
    if postgres.upgrade.fallback:
        given = LOGICAL | given
    wanted = wanted_extensions(postgres.extensions, postgres.databases)
    given = with_libraries(given, wanted, postgres.databases)
    return dict(sorted((REQUIRED_PARAMETERS | given).items()))
