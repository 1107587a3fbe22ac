"""The table of old names, which keeps programs written against earlier releases working.

When a public name moves, add it here. pgstead itself uses none of these names. All names in the
table are below `pgstead`, and nothing is imported until a program asks for it. Old functions that
have no successor with the same arguments are in `_compat.py`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from operator import attrgetter
from types import ModuleType

MODULES = {
    "agent.alerts.backups": "agent.health.backups",
    "agent.alerts.problems": "agent.health.problems",
    "alerts.sending": "alerts.sender",
    "certificates.reading": "certificates.inspection",
    "cli.backup": "cli.backups",
    "cli.console_command": "cli.console",
    "cli.describe": "cli.stack_file",
    "cli.keep": "cli.state",
    "cli.moments": "operations.common.moments",
    "clusters.access": "clusters.postgres.hba",
    "clusters.asking": "parallel",
    "clusters.bootstrapping": "clusters.patroni.bootstrap",
    "clusters.collations": "clusters.postgres.collations",
    "clusters.deciding": "clusters.decisions",
    "clusters.etcd_defrag": "clusters.etcd.defrag",
    "clusters.etcd_machine": "clusters.etcd.member",
    "clusters.etcd_membership": "clusters.etcd.membership",
    "clusters.etcd_stopping": "clusters.etcd.stop",
    "clusters.etcd_view": "clusters.etcd.view",
    "clusters.extensions": "clusters.postgres.extensions",
    "clusters.full_wal": "clusters.backups.full_wal",
    "clusters.in_effect": "clusters.postgres.parameters",
    "clusters.lost_password": "clusters.postgres.lost_password",
    "clusters.patroni_machine": "clusters.patroni.member",
    "clusters.patroni_steps": "clusters.patroni.steps",
    "clusters.patroni_view": "clusters.patroni.view",
    "clusters.pausing": "clusters.pooler.pause",
    "clusters.postgres_content": "clusters.postgres.content",
    "clusters.postgres_problems": "clusters.postgres.problems",
    "clusters.rebuilding_steps": "clusters.patroni.rebuild_steps",
    "clusters.recovery": "clusters.backups.timelines",
    "clusters.rolling": "clusters.patroni.rolling_restart",
    "clusters.server_log": "clusters.postgres.server_log",
    "clusters.settings": "clusters.patroni.settings",
    "clusters.slots": "clusters.patroni.slots",
    "clusters.trial": "clusters.postgres.trial",
    "clusters.upgrading": "clusters.upgrades.order",
    "clusters.versions": "clusters.upgrades.versions",
    "clusters.way_back": "clusters.upgrades.fallback",
    "drills.faults.choosing": "drills.faults.selection",
    "drills.faults.freezing": "drills.faults.freeze",
    "drills.faults.striking": "drills.faults.damage",
    "drills.faults.undoing": "drills.faults.repair",
    "engine.advisory_lock": "engine.state.lock",
    "engine.authorities": "engine.secrets.authorities",
    "engine.crypto": "engine.secrets.crypto",
    "engine.database": "engine.state.database",
    "engine.export": "engine.state.export",
    "engine.history": "engine.state.history",
    "engine.home": "engine.state.home",
    "engine.keys": "engine.secrets.keys",
    "engine.lock": "engine.state.lock",
    "engine.materials": "engine.secrets.materials",
    "engine.reading_back": "engine.secrets.extraction",
    "engine.rows": "engine.secrets.rows",
    "engine.schema": "engine.state.tables",
    "engine.snapshot": "engine.state.snapshot",
    "engine.state_url": "engine.state.url",
    "engine.trust": "engine.secrets.trust",
    "engine.vault": "engine.secrets.vault",
    "modules.parts.bucket": "modules.backups.bucket",
    "modules.parts.exporter": "agent.metrics.exporter",
    "modules.parts.fluentbit": "modules.logs.fluentbit",
    "modules.parts.fluentbit_dynamic": "modules.logs.fluentbit_dynamic",
    "modules.parts.fluentbit_updater": "agent.logs.fluentbit_updater",
    "modules.parts.fluentd": "modules.logs.fluentd",
    "modules.parts.forward": "modules.logs.forward",
    "modules.parts.major_on_machine": "agent.upgrades.major",
    "modules.parts.monitoring": "modules.metrics",
    "modules.parts.pgbackrest": "modules.backups.pgbackrest",
    "modules.parts.pooler": "modules.pooler.pgbouncer",
    "modules.parts.sftp": "modules.backups.sftp",
    "modules.parts.upgrades": "modules.upgrades",
    "modules.parts.way_back_on_machine": "agent.upgrades.fallback",
    "modules.resolving": "modules.references",
    "operations.access": "operations.connect.access",
    "operations.adopt": "operations.state.adopt",
    "operations.agents": "operations.availability.agents",
    "operations.alerts": "operations.monitoring.alerts",
    "operations.asking": "operations.common.callbacks",
    "operations.callbacks": "operations.common.callbacks",
    "operations.certificate": "operations.connect.certificate",
    "operations.checking": "operations.planning.preflight",
    "operations.client_files": "operations.connect.client_files",
    "operations.client_impact": "operations.planning.client_impact",
    "operations.cluster_choice": "operations.availability.cluster_choice",
    "operations.command_records": "operations.timeline.command_records",
    "operations.content_check": "operations.planning.preflight",
    "operations.destroy": "operations.lifecycle.destroy",
    "operations.disks": "operations.repairs.disks",
    "operations.doctor": "operations.lifecycle.doctor",
    "operations.drill": "operations.availability.drill",
    "operations.drill_reports": "operations.availability.drill_reports",
    "operations.etcd_backup": "clusters.backups.etcd_snapshots",
    "operations.etcd_defrag": "operations.etcd.defrag",
    "operations.etcd_recovery": "operations.etcd.recovery",
    "operations.etcd_recreation": "operations.etcd.recreation",
    "operations.etcd_restore": "operations.backups.etcd_restore",
    "operations.expired_certificates": "operations.lifecycle.expired_certificates",
    "operations.failover": "operations.availability.failover",
    "operations.first_write": "operations.lifecycle.first_write",
    "operations.former": "operations.state.former_names",
    "operations.former_names": "operations.state.former_names",
    "operations.history": "operations.timeline.history",
    "operations.image": "operations.lifecycle.image",
    "operations.init": "operations.lifecycle.init",
    "operations.inspection": "operations.monitoring.inspection",
    "operations.interruption": "operations.common.interruption",
    "operations.journal": "operations.state.journal",
    "operations.logs": "operations.monitoring.logs",
    "operations.maintenance": "operations.repairs.maintenance",
    "operations.major_upgrade": "operations.upgrades.major",
    "operations.metrics": "operations.monitoring.metrics",
    "operations.module_inputs": "operations.planning.module_inputs",
    "operations.moments": "operations.common.moments",
    "operations.offline": "operations.planning.offline",
    "operations.other_site": "operations.sites.other_site",
    "operations.output": "operations.connect.output",
    "operations.package_sources": "operations.planning.package_sources",
    "operations.patroni_release": "operations.planning.patroni_release",
    "operations.placeholders": "operations.common.placeholders",
    "operations.plan": "operations.planning.plan",
    "operations.plan_report": "operations.planning.plan_report",
    "operations.platforms": "operations.common.platforms",
    "operations.poller": "operations.status.poller",
    "operations.pooler_release": "operations.planning.pooler_release",
    "operations.power": "operations.lifecycle.power",
    "operations.preflight": "operations.planning.preflight",
    "operations.preview": "operations.backups.preview",
    "operations.promote": "operations.sites.promote",
    "operations.rebuild": "operations.repairs.rebuild",
    "operations.recording": "operations.timeline.history",
    "operations.recovering": "operations.state.recover_secrets",
    "operations.reindex": "operations.repairs.reindex",
    "operations.rejoin": "operations.sites.rejoin",
    "operations.render": "operations.planning.render",
    "operations.restore": "operations.backups.restore",
    "operations.restore_elsewhere": "operations.backups.restore_elsewhere",
    "operations.results": "operations.common.results",
    "operations.sentinel": "operations.availability.sentinel",
    "operations.sentinel_events": "operations.status.sentinel_events",
    "operations.shared_hosts": "operations.repairs.shared_hosts",
    "operations.site_differences": "operations.sites.differences",
    "operations.site_pair": "operations.sites.pair",
    "operations.site_refusals": "operations.sites.refusals",
    "operations.source": "operations.sites.source",
    "operations.standing_in": "operations.common.placeholders",
    "operations.stopping": "operations.common.interruption",
    "operations.stored_state": "operations.state.stored_state",
    "operations.switchover": "operations.availability.switchover",
    "operations.timeline_sources": "operations.timeline.sources",
    "operations.timings": "operations.availability.timings",
    "operations.transfer": "operations.state.transfer",
    "operations.tuning": "operations.planning.tuning",
    "operations.up": "operations.lifecycle.up",
    "operations.upgrade": "operations.upgrades.packages",
    "operations.validate": "operations.planning.validate",
    "operations.watching": "operations.status.poller",
    "operations.way_back": "operations.upgrades.fallback",
    "platforms.breaking": "platforms.faults",
    "platforms.guests.breaking": "platforms.guests.faults",
    "platforms.guests.hiding": "platforms.guests.redaction",
    "platforms.guests.installing": "platforms.guests.installation",
    "platforms.guests.spreading": "platforms.guests.placement",
    "platforms.guests.updating": "platforms.guests.steps",
    "platforms.hosts.breaking": "platforms.hosts.faults",
    "platforms.hosts.checking": "platforms.hosts.preflight",
    "platforms.hosts.making": "platforms.hosts.steps",
    "platforms.hosts.placing": "platforms.hosts.placement",
    "platforms.hosts.pushing": "platforms.hosts.offline_packages",
    "platforms.libvirt.changing": "platforms.libvirt.steps",
    "platforms.libvirt.describing": "platforms.libvirt.definition",
    "platforms.libvirt.making": "platforms.libvirt.steps",
    "platforms.libvirt.naming": "platforms.libvirt.names",
    "platforms.libvirt.reaching": "platforms.libvirt.reach",
    "platforms.libvirt.removing": "platforms.libvirt.steps",
    "platforms.libvirt.showing": "platforms.libvirt.definition",
    "platforms.local.breaking": "platforms.local.faults",
    "platforms.openstack.changing": "platforms.openstack.steps",
    "platforms.openstack.making": "platforms.openstack.steps",
    "platforms.openstack.naming": "platforms.openstack.names",
    "platforms.openstack.removing": "platforms.openstack.steps",
    "platforms.openstack.setting_up": "platforms.openstack.steps",
    "sentinel.holding": "sentinel.lock",
    "sentinel.watching": "sentinel.loop",
    "spec.decoding": "spec.text_encoding",
    "spec.loading": "spec.loader",
    "spec.parsing": "spec.parser",
    "spec.writing": "spec.writer",
}
"""Modules that were renamed, or merged into another: both names give the same object."""

_REBUILD = {
    "agent.common.wal": "SEGMENT=WAL_FILE_NAME",
    "agent.rebuild.conditions": "BY_NAME=REBUILD_COMMAND DAMAGED=DAMAGE_WORDS"
    " Do=Rebuild Verdict=RebuildVerdict Timelines=LeaderWal Standby=RebuildCandidate"
    " decide=decide_rebuild damage_in holds_more",
}

NAMES = {
    "alerts.limits": {
        "agent.health.limits": "HOUR=AN_HOUR DAY=A_DAY WINDOW=GROWTH_WINDOW LEAST=LEAST_GROWTH"
        " SOON=FULL_SOON CALM=FULL_LATER ROOM=MUCH_ROOM ETCD_SHARE CERTIFICATE=CERTIFICATE_NOTICE",
        "agent.health.problems": "Filling",
    },
    "alerts.news": {
        "agent.alerts.news": "LEADER=LEADERLESS PATIENCE=ALERT_DELAY LEADERS_PATIENCE=URGENT_DELAY"
        " Kind=AlertKind Known Memory=Remembered Message=Alert remembered messages=due_alerts"
        " told=after_telling",
        "agent.health.limits": "DAY=A_DAY",
    },
    **{
        module: {
            "agent.alerts.notifier": "RETRY=FIRST_RETRY LONGEST_RETRY Notes Turn Teller",
            "operations.alerting": "log",
        }
        for module in ("alerts.notifier", "alerts.telling")
    },
    "alerts.sender": {"agent.alerts.delivery": "SECONDS=DELIVERY_SECONDS SHOWN=_SHOWN_ANSWER"},
    "clusters.condition": {
        "_compat": "Problem",
        "agent.health.finding": "about",
        "agent.health.limits": "LEAST_FREE LEAST_SHARE FILLING WAL_FILE LEAST_MEMORY",
    },
    "clusters.patroni.slots": {"agent.health.problems": "lost_words invalid_words"},
    "cli.arguments": {"cli.app": "Command"},
    "cli.change": {"cli.destroy": "destroy", "cli.plan": "PENDING plan", "cli.up": "up began"},
    "cli.connect": {"cli.switchover": "switchover"},
    "cli.console": {"cli.terminal": "WIDE Format out err say print_json warn stopping confirm"},
    "cli.machines": {
        "cli.doctor": "Purpose doctor",
        "cli.maintenance": "maintenance",
        "cli.power": "Words stop start",
        "cli.rebuild": "rebuild",
        "cli.reindex": "reindex",
        "cli.upgrades": "UP_TO_DATE upgrade",
    },
    "cli.observe": {
        "cli.history": "STYLES history",
        "cli.logs": "logs",
        "cli.output": "output",
        "cli.status": "status",
    },
    "clusters.etcd": {
        "clusters.etcd.users": "KIND AUTHENTICATION ADMINISTRATOR LET_IN DENIED OTHER"
        " HEALTHY_SECONDS Certificate resource_of passwords EtcdProvider converge"
        " reset_administrator_password"
    },
    "clusters.patroni.rebuild": _REBUILD,
    "clusters.patroni.rebuild_steps": {
        "agent.rebuild.conditions": "PASSING=PASSING_STATES FRESH=FRESH_DAMAGE"
    },
    "clusters.rebuilding": _REBUILD,
    "clusters.patroni": {
        "clusters.patroni.config": "KIND RESTARTS DAMAGED FULL UNKEPT NONE POSTMASTER UNFINISHED"
        " PAUSED resource_of PatroniProvider"
    },
    "clusters.pooler": {"clusters.pooler.auth": "is_ready make_ready databases"},
    "clusters.postgres": {
        "clusters.postgres.provider": "KIND SERVER_SECONDS RELOAD_SECONDS SETTINGS_SECONDS"
        " LOGIN_FILES CHANGE_SECONDS Target Looked targets of_scope of_machine resource_of"
        " given_parameters PostgresProvider earlier_passwords shut_out connected changing"
        " NotInEffect read_back disagreements find_primary wait_primary wait_answers"
    },
    "operations.connect": {
        "operations.connect.endpoints": "AUTHORITIES AUTHORITY by_name chosen connections"
        " for_first_write reachable refresh_files with_both_sites write_private",
        "operations.connect.psql_client": "psql",
        "operations.connect.strings": "Printed dsn dsn_with_advice",
    },
    "operations.sites": {
        "operations.sites.discovery": "OLDEST_PATRONI describe follow_of inherit is_new open_other"
        " other_file publish read_other resolved scope_of slot_left source_url stands_alone"
        " url_to_copy way_to"
    },
    "operations.imports.checks": {"operations.imports.logins": "new_roles"},
    "operations.imports.steps": {
        "operations.imports.copies": "AGAIN",
        "operations.imports.run": "CLOSED_SECONDS",
    },
    "operations.repairs.maintenance": {"computer": "BOOT_ID"},
    "operations.planning.preflight": {
        "operations.backups.pgbackrest_release": "check_sftp=check_pgbackrest"
    },
    "operations.sftp_check": {
        "operations.backups.pgbackrest_release": "check_sftp=check_pgbackrest"
    },
    "drills.fault": {"drills.cluster": "Scene=DrilledCluster"},
    "drills.ground": {
        "drills.setup": "AFTER Stop Ground=DrillSetup",
        "drills.table": "Rows=Table",
        "drills.workload": "Clients=Load",
    },
    "engine.state": {
        "engine.state.store": "State clear draft open_state recorded_row update_materials",
        "engine.state.url": "default_url url_of",
    },
    "clusters.backups.catalog": {
        "_compat": "call=call_backups",
        "agent.health.limits": "MANY=MANY_WAITING LATE=LATE_WAL SILENT=SILENT_SCHEDULE"
        " STALLED=STALLED_BACKUP",
    },
    "modules.backups.pgbackrest": {"_compat": "reading"},
    "operations.backups.etcd_restore": {"clusters.patroni.stale_keys": "NAMESPACE"},
    "operations.addresses": {"operations.session.addresses": "settle"},
    "operations.backup": {
        "clusters.backups.catalog": "MANY LATE LONGEST Verified Backups targets everything servers"
        " look glance",
        "_compat": "call=call_backups condition=backups_condition",
        "clusters.servers": "Target=Servers every_server leading login_to",
        "operations.backups.take": "T R POINTS only_target backup backups verify restore_point"
        " points",
    },
    "operations.backups.preview": {"_compat": "T"},
    "operations.backups.take": {"_compat": "T R"},
    "operations.common.interruption": {"_compat": "T"},
    "operations.status.poller": {"_compat": "T"},
    "operations.backups.inventory": {"agent.common.units": "size_in_words=format_size"},
    "operations.backups.restore": {
        "clusters.patroni.appointment": "FORGOTTEN=LEADER_KEYS forget=forget_leader",
        "operations.backups.restore": "FOLLOWS=LEADER_SECONDS"
        " REWINDS=REWIND_SECONDS STARTS=REPLAY_SECONDS come_from=prepare_source"
        " follow=start_standbys lead=start_leader note=record_plan",
        "operations.backups.restore_plan": "FLUSHED Wanted Restoring make_plan flush options"
        " source=machine_to_restore",
    },
    "operations.backups.restore_outcome": {
        "operations.backups.restore_outcome": "settle=converge_content survey=losses_ahead"
    },
    "operations.backups.restore_plan": {
        "operations.backups.restore_plan": "source=machine_to_restore"
    },
    "operations.backups.restore_source": {
        "operations.backups.restore_source": "about=source_notes holding=source_with_backup"
        " joined=merge_timelines"
    },
    "operations.drafting": {
        "operations.state.adopt": "Adoptee Adoption Chosen drafted=_drafted fill=_fill"
    },
    "operations.availability.drill": {"operations.session": "COMMAND=DRILL"},
    "operations.drill_ground": {
        "operations.availability.drill": "EVENTS DEEDS=ACTIONS NAMED=APPLICATION make=_setup"
        " scene=_cluster"
    },
    "operations.common.platforms": {
        "_compat": "providers check_renewed",
        "operations.lifecycle.destroy": "removers=_providers Inside=_Inside",
        "operations.planning.plan": "leaders",
    },
    "operations.availability.sentinel": {
        "_compat": "T machines=sentinel_machines new_platform standing_still",
        "operations.availability.sentinel": "FreshGround=ReconnectingPlatform",
        "operations.status.sentinel_events": "events",
        "operations.session": "SPARED=DRILL",
    },
    "operations.session": {
        "_compat": "ANYWHERE WHOLE FILLING",
        "clusters.servers": "Wanted=StackSummary StackView",
        "operations.state.journal": "BROKEN=DAMAGE_FILE",
        "operations.session.commands": "DESTROY STATE=STATE_PREFIX",
        "operations.session.ownership": "WHOSE=COPY_HINT",
    },
    "operations.status": {
        "operations.status.members": "PRIMARY SILENT SHUT_OUT STOPPED MAINTENANCE NO_DISK Clusters",
        "_compat": "NO_QUORUM alike checked",
        "agent.health.rules": "WHOLE",
        "agent.health.verdicts": "NO_SPACE NO_WRITES",
        "operations.status.report": "SHOWN_EVENTS",
        "operations.status.survey": "Seen",
        "operations.status.waits": "SERVING BETWEEN_LOOKS",
    },
    "operations.availability.switchover": {
        "clusters.patroni.handover": "DEADLINE=LEADER_SECONDS",
        "operations.availability.cluster_choice": "patroni_members",
    },
    "operations.state.stored_state": {"_compat": "fetch=fetch_state"},
    "operations.upgrades.major": {
        "operations.upgrades.checks": "WRITES_STOP",
        "operations.upgrades.members": "PART",
    },
    "spec.cluster": {"_compat": "Identifier"},
    "spec.collecting": {"spec.parser": "T Collected"},
    "spec.guests": {"spec.expansion": "Guests"},
    "spec.interpolation": {"_compat": "has_reference"},
    "spec.models": {"_compat": "milliseconds"},
    "spec.parser": {"_compat": "T M"},
    "spec.rules": {"_compat": "MANAGED PRIMARY_PORT refusals", "spec.cluster": "Finding risks"},
    "spec.timing_settings": {"_compat": "settings_of"},
    "spec.timing_target": {
        "spec.timings": "named_or_duration=_target seconds_of with_target=_with_target"
    },
    "timings.bounds": {"timings.worst_case": "Term Bound total until no_outage"},
    "timings.catalogue": {"timings.table": "Setting=Timing CATALOGUE=TABLE BY_KEY"},
}
"""Names that left a module, which may be gone: old module, new module, `name` or `old=new`."""

MEMBERS = {
    "agent.health.finding": {"Finding": "about=subject"},
    "operations.state.journal": {"Journal": "__call__=entry"},  # `Session.journal` was a method
    "platforms.base": {"Platform": "lower=resources_of"},
    "platforms.hosts.platform": {"HostsPlatform": "lower=resources_of"},
    "platforms.libvirt.platform": {"LibvirtPlatform": "lower=resources_of"},
    "platforms.local.platform": {"LocalPlatform": "lower=resources_of"},
    "platforms.memory": {"MemoryPlatform": "lower=resources_of"},
    "platforms.openstack.platform": {"OpenStackPlatform": "lower=resources_of"},
    "timings.table": {"Timing": "why=meaning"},
}
"""Methods and fields that were renamed: module, class, `old=new`."""

DELEGATES: dict[str, dict[str, dict[str, object]]] = {
    "operations.session": {
        "Session": {
            "restoring": property(attrgetter("journal.restoring")),
            "filling": property(attrgetter("journal.filling")),
            "restoring_etcd": property(attrgetter("journal.restoring_etcd")),
            "upgrading": property(attrgetter("journal.upgrading")),
            "importing": property(attrgetter("journal.importing")),
            "unfinished": property(attrgetter("journal.unfinished")),
            "spared": property(attrgetter("journal.spared")),
            "lost_slots": property(attrgetter("journal.lost_slots")),
            "shared_damage": property(attrgetter("journal.shared_damage")),
            "broken": property(attrgetter("journal.damage_file")),
            "left_broken": property(lambda self: self.journal.has_damage and self.is_idle),
            "must_be_finished": lambda self, command: self.journal.must_be_finished(command),
            "spare": lambda self, noted: self.journal.spare(noted),
            "sentinel_hold": property(attrgetter("holds.sentinel_lock")),
            "sentinels_held": lambda self, command: self.holds.sentinels(command),
            "agents_held": lambda self, command: self.holds.agents(command),
            "hold_agents": lambda self, command: self.holds.hold_agents(command),
            "original": property(attrgetter("ownership.original")),
            "of_another": property(attrgetter("ownership.copy_warnings")),
            "unadopted": property(attrgetter("ownership.lost_state_warnings")),
            "must_be_at_home": lambda self: self.ownership.must_be_original(),
            "must_have_state": lambda self: self.ownership.must_have_state(),
            "settle": lambda self: self.ownership.remember_home(),
            "ask_hosts_anew": lambda self: self.invalidate("platform"),
            "read_materials_anew": lambda self: self.invalidate("materials"),
            "begin_anew": lambda self: self.invalidate("addresses"),
            "build_anew": lambda self: self.invalidate("machines"),
        }
    }
}
"""Members that left a class for one of its parts: module, class, old name, replacement."""

ORDERS: dict[str, dict[str, tuple[int, Callable[..., bool], str]]] = {
    "machine": {"Machine": (9, lambda value: isinstance(value, tuple | list), "refused")},
    "membership": {
        "PatroniMember": (
            10,
            lambda value, then=None: isinstance(value, str) or isinstance(then, tuple | list),
            "sync_path client",
        )
    },
    "modules.build": {
        "Blueprint": (4, lambda value: isinstance(value, frozenset | set), "secrets")
    },
    "operations.session": {"Session": (6, lambda value: not isinstance(value, dict), "stand_ins")},
    "spec.stack": {
        "Stack": (
            6,
            lambda value, *_: not isinstance(value, Mapping),
            (
                "backup alerts certificate_authorities passwords modules cluster warnings source"
                " written"
            ),
        )
    },
}
"""Constructors whose positional arguments 0.1.0 and 0.2.0 order differently.

Each entry has the index of the first argument that differs, a test that recognises the other
release's values from there on, and that release's names for them.
"""

_ROOT = "pgstead."
_PARENTS = {old.rpartition(".")[0] for old in (*MODULES, *NAMES)}
_EXTENDED = {*_PARENTS, *NAMES, *MEMBERS, *DELEGATES, *ORDERS}


def install() -> None:
    """Let `import` find the old names."""
    sys.meta_path.insert(0, _Finder())


def names_of(module: str) -> dict[str, tuple[str, str]]:
    """The names that left a module, each with its new module and its new name."""
    return {
        old: (place, new)
        for place, names in NAMES.get(module, {}).items()
        for old, new in _pairs(names)
    }


def _pairs(names: str) -> list[tuple[str, str]]:
    return [(name.partition("=")[0], name.rpartition("=")[2]) for name in names.split()]


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: object = None
    ) -> ModuleSpec | None:
        if not name.startswith(_ROOT):
            return None
        module = name.removeprefix(_ROOT)
        if module not in MODULES and module not in _EXTENDED:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None:
            # importlib.abc, which has the loaders' base class, takes long to import.
            return ModuleSpec(name, _GoneLoader())  # type: ignore[arg-type]
        if isinstance(spec.loader, SourceFileLoader):
            spec.loader = _ExtendingLoader(name, spec.loader.path)
        return spec


class _GoneLoader:
    """Loads a module that has no file any more."""

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__.removeprefix(_ROOT)
        if old in MODULES:
            # `import` returns what it finds in sys.modules afterwards.
            sys.modules[module.__name__] = import_module(_ROOT + MODULES[old])
        else:
            vars(module).update(__getattr__=partial(_old_name, old), __all__=[*names_of(old)])


class _ExtendingLoader(SourceFileLoader):
    """Loads a module from its file, and adds its old names."""

    def exec_module(self, module: ModuleType) -> None:
        name = self.name.removeprefix(_ROOT)
        if name in NAMES or name in _PARENTS:
            vars(module)["__getattr__"] = partial(_old_name, name)
        super().exec_module(module)
        for class_name, members in MEMBERS.get(name, {}).items():
            cls = getattr(module, class_name)
            for old, new in _pairs(members):
                setattr(cls, old, getattr(cls, new))
        for class_name, delegates in DELEGATES.get(name, {}).items():
            for old, replacement in delegates.items():
                setattr(getattr(module, class_name), old, replacement)
        for class_name, order in ORDERS.get(name, {}).items():
            cls = getattr(module, class_name)
            cls.__init__ = _in_either_order(cls.__init__, *order)


def _old_name(module: str, name: str) -> object:
    if moved := names_of(module).get(name):
        return getattr(import_module(_ROOT + moved[0]), moved[1])
    child = f"{module}.{name}"
    # Importing a module that still has its file is left to `import`, as for any other module.
    if child in MODULES or (child in NAMES and _is_gone(module, child)):
        return import_module(_ROOT + child)
    raise AttributeError(f"module {_ROOT + module!r} has no attribute {name!r}")


def _is_gone(package: str, module: str) -> bool:
    return PathFinder.find_spec(_ROOT + module, sys.modules[_ROOT + package].__path__) is None


def _in_either_order(
    init: Callable[..., None], index: int, is_other: Callable[..., bool], names: str
) -> Callable[..., None]:
    @wraps(init)
    def either(self: object, *args: object, **kwargs: object) -> None:
        rest, other = args[index:], names.split()
        if rest and len(rest) <= len(other) and is_other(*rest):
            init(self, *args[:index], **dict(zip(other, rest, strict=False)), **kwargs)
        else:
            init(self, *args, **kwargs)

    return either
