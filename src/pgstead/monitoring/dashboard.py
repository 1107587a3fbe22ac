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


LEADS = 'and on (instance) pg_replication_is_replica{stack="$stack"} == 0'
"""Only numbers of the primary."""

ROWS: dict[str, tuple[Panel, ...]] = {
    "Writes": (
        Panel(
            "Leader",
            "none",
            {"{{instance}}": 'patroni_primary{stack="$stack"}'},
            "1 for the member that takes writes.",
        ),
        Panel(
            "Transactions",
            "ops",
            {
                "commits": 'sum(rate(pg_stat_database_xact_commit{stack="$stack"}'
                f"[$__rate_interval]) {LEADS})",
                "rollbacks": 'sum(rate(pg_stat_database_xact_rollback{stack="$stack"}'
                f"[$__rate_interval]) {LEADS})",
            },
            "On the primary, per second.",
        ),
        Panel(
            "Synchronous standbys",
            "none",
            {
                "{{instance}}": f'pgstead_synchronous_standbys{{stack="$stack"}} {LEADS}',
            },
            "If the cluster is synchronous and this is 0, writes wait.",
        ),
    ),
    "Replication": (
        Panel(
            "Replication lag",
            "bytes",
            {
                "{{application_name}}": f'pg_stat_replication_pg_wal_lsn_diff{{stack="$stack"}}'
                f" {LEADS}"
            },
        ),
        Panel(
            "Replication lag, in time",
            "s",
            {"{{instance}}": 'pg_replication_lag_seconds{stack="$stack"}'},
            "0 while a standby has replayed all that it has received, also if it receives nothing.",
        ),
        Panel(
            "WAL kept for slots",
            "bytes",
            {"{{slot_name}}": f'pg_replication_slots_pg_wal_lsn_diff{{stack="$stack"}} {LEADS}'},
            "An inactive slot eventually fills the disk.",
        ),
    ),
    "PostgreSQL": (
        Panel(
            "Connections",
            "none",
            {
                "{{instance}}": 'sum by (instance) (pg_stat_database_numbackends{stack="$stack"})',
                "limit on {{instance}}": 'pg_settings_max_connections{stack="$stack"}',
            },
        ),
        Panel(
            "Sessions on the primary",
            "none",
            {"{{state}}": f'sum by (state) (pg_stat_activity_count{{stack="$stack"}} {LEADS})'},
            stacked=True,
        ),
        Panel(
            "Longest transaction",
            "s",
            {
                "{{instance}}": "max by (instance)"
                ' (pg_stat_activity_max_tx_duration{stack="$stack"})'
            },
        ),
        Panel(
            "Cache hit ratio",
            "percentunit",
            {
                "{{instance}}": "sum by (instance)"
                ' (rate(pg_stat_database_blks_hit{stack="$stack"}[$__rate_interval]))'
                " / (sum by (instance)"
                ' (rate(pg_stat_database_blks_hit{stack="$stack"}[$__rate_interval]))'
                " + sum by (instance)"
                ' (rate(pg_stat_database_blks_read{stack="$stack"}[$__rate_interval])))'
            },
        ),
        Panel(
            "Size of databases",
            "bytes",
            {"{{datname}}": 'max by (datname) (pg_database_size_bytes{stack="$stack"})'},
            stacked=True,
        ),
        Panel(
            "Deadlocks and temporary files",
            "ops",
            {
                "deadlocks": 'sum(rate(pg_stat_database_deadlocks{stack="$stack"}'
                "[$__rate_interval]))",
                "temporary files": 'sum(rate(pg_stat_database_temp_files{stack="$stack"}'
                "[$__rate_interval]))",
            },
        ),
    ),
    "Load balancers": (
        Panel(
            "Sessions",
            "none",
            {
                "{{proxy}} of {{instance}}": "haproxy_frontend_current_sessions"
                '{stack="$stack",proxy=~"primary|read_only"}'
            },
        ),
        Panel(
            "Servers that get connections",
            "none",
            {
                "{{proxy}} of {{instance}}": "haproxy_backend_active_servers"
                '{stack="$stack",proxy=~"primary|read_only"}'
            },
        ),
        Panel(
            "Waiting or failed connections",
            "none",
            {
                "{{proxy}} of {{instance}} wait": "haproxy_backend_current_queue"
                '{stack="$stack",proxy=~"primary|read_only"}',
                "{{proxy}} of {{instance}} fail": "increase(haproxy_backend_connection_errors_total"
                '{stack="$stack",proxy=~"primary|read_only"}[$__rate_interval])',
            },
        ),
    ),
    "etcd": (
        Panel(
            "Leader changes",
            "none",
            {
                "{{instance}}": "increase(etcd_server_leader_changes_seen_total"
                '{stack="$stack"}[$__rate_interval])'
            },
        ),
        Panel(
            "Disk write latency",
            "s",
            {
                "{{instance}}": "histogram_quantile(0.99,"
                " rate(etcd_disk_wal_fsync_duration_seconds_bucket"
                '{stack="$stack"}[$__rate_interval]))'
            },
            "99th percentile. Above 0.1 s, etcd is at risk of losing its leader.",
        ),
        Panel(
            "Space in use",
            "percentunit",
            {
                "{{instance}}": 'etcd_mvcc_db_total_size_in_bytes{stack="$stack"}'
                ' / etcd_server_quota_backend_bytes{stack="$stack"}'
            },
        ),
    ),
    "Disks, backups and certificates": (
        Panel(
            "Free space",
            "percentunit",
            {
                "{{mountpoint}} of {{instance}}": 'pgstead_disk_free_bytes{stack="$stack"}'
                ' / pgstead_disk_size_bytes{stack="$stack"}'
            },
        ),
        Panel(
            "Time since the last restore test",
            "s",
            {
                "age": 'time() - max(pgstead_backup_check_timestamp_seconds{stack="$stack"}'
                ' and pgstead_backup_check_success{stack="$stack"} == 1)'
            },
            "Empty for a stack without backups.",
        ),
        Panel(
            "Time until the first certificate expires",
            "s",
            {
                "{{instance}}": "min by (instance)"
                ' (pgstead_certificate_expiry_timestamp_seconds{stack="$stack"}) - time()'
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
