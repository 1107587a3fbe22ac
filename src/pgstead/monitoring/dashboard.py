"""A Grafana dashboard that holds for all stacks: the stack is one of its variables."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

WIDTH, HEIGHT = 8, 8
"""Of a panel: three of them fill a row."""

PANELS_A_ROW = 24 // WIDTH

DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}


@dataclass(frozen=True, slots=True)
class Panel:
    """A graph. `queries` are PromQL by the legend of their lines; `about` explains them."""

    title: str
    unit: str
    queries: dict[str, str]
    about: str = ""
    stacked: bool = False


STACK = '{stack="$stack"}'
PROXIES = '{stack="$stack",proxy=~"primary|read_only"}'
RECENT = f"{STACK}[$__rate_interval]"
"""These follow a metric's name: its series in the chosen stack, and their range for a rate."""

LEADS = f"and on (instance) pg_replication_is_replica{STACK} == 0"
"""Only numbers of the primary."""

ROWS: dict[str, tuple[Panel, ...]] = {
    "Writes": (
        Panel(
            "Leader",
            "none",
            {"{{instance}}": f"patroni_primary{STACK}"},
            "1 for the member that takes writes.",
        ),
        Panel(
            "Transactions",
            "ops",
            {
                "commits": f"sum(rate(pg_stat_database_xact_commit{RECENT}) {LEADS})",
                "rollbacks": f"sum(rate(pg_stat_database_xact_rollback{RECENT}) {LEADS})",
            },
            "On the primary, per second.",
        ),
        Panel(
            "Synchronous standbys",
            "none",
            {"{{instance}}": f"pgstead_synchronous_standbys{STACK} {LEADS}"},
            "If the cluster is synchronous and this is 0, writes wait.",
        ),
    ),
    "Replication": (
        Panel(
            "Replication lag",
            "bytes",
            {"{{application_name}}": f"pg_stat_replication_pg_wal_lsn_diff{STACK} {LEADS}"},
        ),
        Panel(
            "Replication lag, in time",
            "s",
            {"{{instance}}": f"pg_replication_lag_seconds{STACK}"},
            "0 while a standby has replayed all that it has received, also if it receives nothing.",
        ),
        Panel(
            "WAL kept for slots",
            "bytes",
            {"{{slot_name}}": f"pg_replication_slots_pg_wal_lsn_diff{STACK} {LEADS}"},
            "An inactive slot eventually fills the disk.",
        ),
    ),
    "PostgreSQL": (
        Panel(
            "Connections",
            "none",
            {
                "{{instance}}": f"sum by (instance) (pg_stat_database_numbackends{STACK})",
                "limit on {{instance}}": f"pg_settings_max_connections{STACK}",
            },
        ),
        Panel(
            "Sessions on the primary",
            "none",
            {"{{state}}": f"sum by (state) (pg_stat_activity_count{STACK} {LEADS})"},
            stacked=True,
        ),
        Panel(
            "Longest transaction",
            "s",
            {"{{instance}}": f"max by (instance) (pg_stat_activity_max_tx_duration{STACK})"},
        ),
        Panel(
            "Cache hit ratio",
            "percentunit",
            {
                "{{instance}}": f"sum by (instance) (rate(pg_stat_database_blks_hit{RECENT}))"
                f" / (sum by (instance) (rate(pg_stat_database_blks_hit{RECENT}))"
                f" + sum by (instance) (rate(pg_stat_database_blks_read{RECENT})))"
            },
        ),
        Panel(
            "Size of databases",
            "bytes",
            {"{{datname}}": f"max by (datname) (pg_database_size_bytes{STACK})"},
            stacked=True,
        ),
        Panel(
            "Deadlocks and temporary files",
            "ops",
            {
                "deadlocks": f"sum(rate(pg_stat_database_deadlocks{RECENT}))",
                "temporary files": f"sum(rate(pg_stat_database_temp_files{RECENT}))",
            },
        ),
    ),
    "Load balancers": (
        Panel(
            "Sessions",
            "none",
            {"{{proxy}} of {{instance}}": f"haproxy_frontend_current_sessions{PROXIES}"},
        ),
        Panel(
            "Servers that get connections",
            "none",
            {"{{proxy}} of {{instance}}": f"haproxy_backend_active_servers{PROXIES}"},
        ),
        Panel(
            "Waiting or failed connections",
            "none",
            {
                "{{proxy}} of {{instance}} wait": f"haproxy_backend_current_queue{PROXIES}",
                "{{proxy}} of {{instance}} fail": "increase(haproxy_backend_connection_errors_total"
                f"{PROXIES}[$__rate_interval])",
            },
        ),
    ),
    "etcd": (
        Panel(
            "Leader changes",
            "none",
            {"{{instance}}": f"increase(etcd_server_leader_changes_seen_total{RECENT})"},
        ),
        Panel(
            "Disk write latency",
            "s",
            {
                "{{instance}}": f"histogram_quantile(0.99,"
                f" rate(etcd_disk_wal_fsync_duration_seconds_bucket{RECENT}))"
            },
            "99th percentile. Above 0.1 s, etcd is at risk of losing its leader.",
        ),
        Panel(
            "Space in use",
            "percentunit",
            {
                "{{instance}}": f"etcd_mvcc_db_total_size_in_bytes{STACK}"
                f" / etcd_server_quota_backend_bytes{STACK}"
            },
        ),
    ),
    "Disks, backups and certificates": (
        Panel(
            "Free space",
            "percentunit",
            {
                "{{mountpoint}} of {{instance}}": f"pgstead_disk_free_bytes{STACK}"
                f" / pgstead_disk_size_bytes{STACK}"
            },
        ),
        Panel(
            "Time since the last restore test",
            "s",
            {
                "age": f"time() - max(pgstead_backup_check_timestamp_seconds{STACK}"
                f" and pgstead_backup_check_success{STACK} == 1)"
            },
            "Empty for a stack without backups.",
        ),
        Panel(
            "Time until the first certificate expires",
            "s",
            {
                "{{instance}}": f"min by (instance)"
                f" (pgstead_certificate_expiry_timestamp_seconds{STACK}) - time()"
            },
            "`pgstead up` renews certificates.",
        ),
    ),
}


def dashboard() -> str:
    """The dashboard as JSON, to be imported in Grafana."""
    panels: list[dict[str, Any]] = []
    top = 0
    for title, row in ROWS.items():
        place = {"h": 1, "w": 24, "x": 0, "y": top}
        panels.append(
            {
                "id": len(panels) + 1,
                "type": "row",
                "title": title,
                "collapsed": False,
                "gridPos": place,
                "panels": [],
            }
        )
        top += 1
        for at, panel in enumerate(row):
            down, right = divmod(at, PANELS_A_ROW)
            place = {"h": HEIGHT, "w": WIDTH, "x": right * WIDTH, "y": top + down * HEIGHT}
            panels.append({"id": len(panels) + 1, "gridPos": place, **_graph(panel)})
        top += -(-len(row) // PANELS_A_ROW) * HEIGHT
    document = {
        "uid": "pgstead",
        "title": "pgstead",
        "description": "Highly available PostgreSQL: metrics of `pgstead metrics --scrape`",
        "tags": ["pgstead", "postgresql"],
        "schemaVersion": 38,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": _variables()},
        "panels": panels,
    }
    return json.dumps(document, indent=1) + "\n"


def _variables() -> list[dict[str, Any]]:
    stacks = "label_values(up, stack)"
    return [
        {"name": "datasource", "type": "datasource", "label": "Data source", "query": "prometheus"},
        {
            "name": "stack",
            "type": "query",
            "label": "Stack",
            "datasource": DATASOURCE,
            "definition": stacks,
            "query": {"query": stacks, "refId": "stacks"},
            "refresh": 2,
            "sort": 1,
        },
    ]


def _graph(panel: Panel) -> dict[str, Any]:
    stacking = {"mode": "normal" if panel.stacked else "none", "group": "A"}
    return {
        "type": "timeseries",
        "title": panel.title,
        "description": panel.about,
        "datasource": DATASOURCE,
        "fieldConfig": {
            "defaults": {
                "unit": panel.unit,
                "min": 0,
                "custom": {"fillOpacity": 20 if panel.stacked else 0, "stacking": stacking},
            },
            "overrides": [],
        },
        "options": {
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
            "tooltip": {"mode": "multi", "sort": "desc"},
        },
        "targets": [
            {
                "refId": chr(ord("A") + at),
                "datasource": DATASOURCE,
                "expr": query,
                "legendFormat": legend,
            }
            for at, (legend, query) in enumerate(panel.queries.items())
        ],
    }
