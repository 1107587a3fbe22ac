"""The alert rules: each fires, and none does for what pgstead does on purpose.

Series are written as Prometheus's own tests have them: `1x4` is five times 1, `_` is a sample that
is missing. What is done on purpose has a value for every 15 seconds, the rest one a minute.
"""

from __future__ import annotations

import math
import re
import subprocess
from collections.abc import Iterable, Mapping
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from pgstead.agent.health import limits
from pgstead.membership import SITE_SLOT
from support import prometheus

pytestmark = pytest.mark.slow

RULES = resources.files("pgstead.monitoring").joinpath("rules.yml")
ALERTS: dict[str, Any] = {
    rule["alert"]: rule for rule in yaml.safe_load(RULES.read_text())["groups"][0]["rules"]
}
GIB = 2**30

Series = Mapping[str, str]


def of(instance: str, name: str, **labels: str) -> str:
    """A metric of a server, with the labels that the scrape configuration gives."""
    known = {"stack": "shop", "instance": instance, "load_balancer": "lb", **labels}
    given = ",".join(f'{key}="{value}"' for key, value in known.items())
    return f"{name}{{{given}}}"


def up(job: str, instance: str) -> str:
    return of(instance, "up", job=job)


LB_UP = {up("haproxy", "lb"): "1x999"}
LEADS = {of("a", "pg_replication_is_replica"): "0x999"}
CUT_OFF = {of("a", "etcd_server_has_leader"): "0x99", of("b", "etcd_server_has_leader"): "1x99"}


def checks(a: int, b: int) -> Series:
    """What a and b have noted of the backup that each has restored; that of a is the later one."""
    return {
        of("a", "pgstead_backup_check_success"): f"{a}x999",
        of("a", "pgstead_backup_check_timestamp_seconds"): "2000x999",
        of("b", "pgstead_backup_check_success"): f"{b}x999",
        of("b", "pgstead_backup_check_timestamp_seconds"): "1000x999",
    }


class Case(NamedTuple):
    """Series with which an alert fires at some time, and what it says then."""

    alert: str
    series: Series
    labels: Mapping[str, str]
    summary: str
    at: str = "10m"


SHOP, A = {"stack": "shop"}, {"stack": "shop", "instance": "a"}
OF_A = {**A, "load_balancer": "lb"}

CASES = [
    Case(
        "NoLeader",
        {**LB_UP, of("a", "patroni_primary"): "0x99", of("b", "patroni_primary"): "0x99"},
        SHOP,
        "shop takes no writes: Patroni has no leader",
        at="1m",
    ),
    Case(
        "NoLeader",
        {**LB_UP, up("patroni", "a"): "0x99", up("patroni", "b"): "0x99"},
        SHOP,
        "shop takes no writes: Patroni has no leader",
        at="1m",
    ),
    Case(
        "ProblemFound",
        {'pgstead_finding{stack="shop",subject="shop backups late",severity="problem"}': "1x99"},
        {**SHOP, "subject": "shop backups late"},
        "shop has a problem: shop backups late",
    ),
    Case(
        "SeveralLeaders",
        {of("a", "patroni_primary"): "1x99", of("b", "patroni_primary"): "1x99"},
        SHOP,
        "shop: 2 members say that they lead",
        at="2m",
    ),
    Case(
        "WritesWait",
        {
            **LEADS,
            of("a", "pgstead_synchronous_wanted"): "1x99",
            of("a", "pgstead_synchronous_standbys"): "0x99",
        },
        OF_A,
        "shop: writes wait, since no synchronous standby confirms them",
        at="2m",
    ),
    Case(
        "LoadBalancerWithoutPrimary",
        {
            of("lb", "haproxy_backend_active_servers", proxy="primary"): "0x99",
            of("a", "patroni_primary"): "1x99",
        },
        {"stack": "shop", "instance": "lb", "load_balancer": "lb", "proxy": "primary"},
        "lb sends no connections to the primary, though there is one",
        at="2m",
    ),
    Case(
        "LoadBalancerDown",
        {up("haproxy", "lb"): "0x99"},
        {"stack": "shop", "instance": "lb", "load_balancer": "lb", "job": "haproxy"},
        "lb of shop does not answer",
        at="2m",
    ),
    Case(
        "ServerDown",
        {**LB_UP, up("etcd", "a"): "0x99"},
        {**OF_A, "job": "etcd"},
        "a of shop does not answer",
    ),
    Case(
        "PostgresMetricsMissing",
        {up("postgres", "a"): "0x99", up("patroni", "a"): "1x99"},
        {**OF_A, "job": "postgres"},
        "a of shop serves no PostgreSQL, disk or backup metrics",
    ),
    Case(
        "PostgresMetricsIncomplete",
        {of("a", "pgstead_scrape_success", part="pg_locks"): "0x999"},
        OF_A,
        "a of shop serves only some of PostgreSQL's metrics",
        at="31m",
    ),
    Case("PostgresDown", {of("a", "pg_up"): "0x99"}, OF_A, "PostgreSQL on a of shop does not run"),
    Case(
        "ConnectionsAlmostUsedUp",
        {
            of("a", "pg_stat_database_numbackends", datname="x"): "50x99",
            of("a", "pg_stat_database_numbackends", datname="y"): "40x99",
            of("a", "pg_settings_max_connections"): "103x99",
            of("a", "pg_settings_superuser_reserved_connections"): "3x99",
        },
        A,
        "a of shop: 90% of all connections are in use",
    ),
    Case(
        "LoadBalancerAlmostFull",
        {
            of("a", "haproxy_process_current_connections"): "900x99",
            of("a", "haproxy_process_max_connections"): "4000x99",
            of("a", "haproxy_frontend_current_sessions", proxy="primary"): "900x99",
            of("a", "haproxy_frontend_limit_sessions", proxy="primary"): "1000x99",
        },
        OF_A,
        "a of shop: 90% of its sessions are in use",
    ),
    Case(
        "StandbyLags",
        {
            **LEADS,
            of("a", "pg_stat_replication_pg_wal_lsn_diff", application_name="b"): f"{GIB}x99",
        },
        {**OF_A, "application_name": "b"},
        "b of shop is 1GiB behind",
    ),
    Case(
        "StandbyDoesNotStream",
        {of("a", "patroni_replica"): "1x99", of("a", "patroni_postgres_streaming"): "0x99"},
        OF_A,
        "a of shop does not follow the leader",
        at="15m",
    ),
    Case(
        "SiteDoesNotFollow",
        {of("a", "patroni_standby_leader"): "1x99", of("a", "patroni_postgres_streaming"): "0x99"},
        OF_A,
        "shop receives no WAL from the site that it follows",
    ),
    Case(
        "SiteFallsBehind",
        {
            of("a", "patroni_standby_leader"): "1x99",
            of("a", "pg_replication_lag_seconds"): "600x99",
        },
        OF_A,
        "shop is 10m 0s behind the site that it follows",
    ),
    Case(
        "FollowerGone",
        {**LEADS, of("a", "pg_replication_slots_active", slot_name=SITE_SLOT): "0x99"},
        {**OF_A, "slot_name": SITE_SLOT},
        "The second site of shop does not follow it",
    ),
    Case(
        "SlotNotRead",
        {
            **LEADS,
            of("a", "pg_replication_slots_pg_wal_lsn_diff", slot_name="s"): f"{2 * GIB}x99",
            of("a", "pg_replication_slots_active", slot_name="s"): "0x99",
        },
        {**OF_A, "slot_name": "s"},
        "Replication slot s is inactive, and a of shop keeps 2GiB of WAL for it",
        at="15m",
    ),
    Case(
        "FailoverPaused",
        {of("a", "patroni_is_paused"): "1x999"},
        SHOP,
        "shop is paused: no failover will happen",
        at="2h",
    ),
    Case(
        "EtcdUnreachable",
        {of("a", "patroni_failsafe_mode_is_active"): "1x99"},
        SHOP,
        "shop cannot reach etcd: writes continue, but no failover will happen",
    ),
    Case(
        "EtcdWithoutLeader",
        {of("a", "etcd_server_has_leader"): "0x99", of("b", "etcd_server_has_leader"): "0x99"},
        SHOP,
        "etcd of shop has no leader: no failover will happen",
    ),
    Case("EtcdMemberCutOff", CUT_OFF, OF_A, "a of shop does not reach etcd's leader"),
    Case(
        "EtcdAlmostFull",
        {
            of("a", "etcd_mvcc_db_total_size_in_bytes"): "90x99",
            of("a", "etcd_server_quota_backend_bytes"): "100x99",
        },
        OF_A,
        "a of shop uses 90% of its space",
    ),
    Case(
        "EtcdDiskSlow",
        {
            of("a", "etcd_disk_wal_fsync_duration_seconds_bucket", le=le): values
            for le, values in {"1": "0x99", "2": "0+100x99", "+Inf": "0+100x99"}.items()
        },
        OF_A,
        "a of shop needs 1.99s to write to its disk",
        at="20m",
    ),
    Case(
        "DiskAlmostFull",
        {
            of("a", "pgstead_disk_free_bytes", mountpoint="/d"): "5x99",
            of("a", "pgstead_disk_size_bytes", mountpoint="/d"): "100x99",
        },
        {**OF_A, "mountpoint": "/d"},
        "The disk at /d of a has only 5% of its space left",
    ),
    Case(
        "DiskFullSoon",
        {
            of("a", "pgstead_disk_free_bytes", mountpoint="/d"): "3000-4x999",
            of("a", "pgstead_disk_size_bytes", mountpoint="/d"): "9000x999",
        },
        {**OF_A, "mountpoint": "/d"},
        "The disk at /d of a will be full within a day at this rate",
        at="1h",
    ),
    Case(
        "MultixactIdsRunOut",
        {of("a", "pg_database_wraparound_age_datminmxid_seconds", datname="x"): "1500000000x999"},
        {"stack": "shop", "datname": "x"},
        "x of shop has used half of its multixact ids",
        at="2h",
    ),
    Case(
        "TransactionIdsRunOut",
        {
            of("a", "pg_database_wraparound_age_datfrozenxid_seconds", datname="x"): (
                "1500000000x999"
            )
        },
        {"stack": "shop", "datname": "x"},
        "x of shop has used half of its transaction ids",
        at="2h",
    ),
    Case(
        "TransactionIdle",
        {
            of(
                "a", "pg_stat_activity_max_tx_duration", datname="x", state="idle in transaction"
            ): "7200x99"
        },
        {**OF_A, "datname": "x", "state": "idle in transaction"},
        "x of shop has a session that is idle in transaction for 2h 0m 0s",
    ),
    Case(
        "CertificateEnds",
        {
            of("a", "pgstead_certificate_expiry_timestamp_seconds", file="x"): "180000x999",
            of("a", "pgstead_certificate_expiry_timestamp_seconds", file="y"): "9e9x999",
        },
        A,
        "A certificate of a of shop expires in 2d 0h 0m 0s",
        at="2h",
    ),
    Case(
        "BackupFailed",
        {**LEADS, of("a", "pgstead_backup_failed"): "1x99"},
        SHOP,
        "The last backup of shop failed",
    ),
    Case(
        "BackupExpiryFailed",
        {**LEADS, of("a", "pgstead_backup_expiry_failed"): "1x99"},
        SHOP,
        "Old backups of shop cannot be removed",
    ),
    Case(
        "BackupNotChecked",
        {
            of("a", "pg_replication_is_replica"): "0x3000",
            of("a", "pgstead_backup_not_checked"): "1x3000",
        },
        SHOP,
        "The restore test of shop could not be made",
        at="49h",
    ),
    Case(
        "BackupDamaged",
        checks(0, 1),
        SHOP,
        "A backup of shop failed its restore test",
    ),
    Case(
        "PageDamaged",
        {**LEADS, of("a", "pgstead_backup_damaged_pages"): "1x99"},
        SHOP,
        "A backup of shop found a damaged page in the database",
    ),
    Case(
        "BackupsNotScheduled",
        {**LEADS, of("a", "pgstead_backup_schedule_idle_seconds"): "900x99"},
        SHOP,
        "No backups of shop are being scheduled",
    ),
    Case(
        "ArchiveLate",
        {**LEADS, of("a", "pgstead_backup_wal_waiting_seconds"): "1200x99"},
        SHOP,
        "WAL of shop has waited for the backups' repository for 20m 0s",
    ),
    Case(
        "ArchiveHole",
        {**LEADS, of("a", "pgstead_backup_wal_dropped"): "1x999"},
        SHOP,
        "WAL of shop was dropped to keep the disk from filling, or removed: there is a gap in"
        " the WAL archive",
        at="1h",
    ),
]

PAIR = ("a", "b")

SWITCHOVER: Series = {
    # For one look nobody leads, then it is the other one.
    **LB_UP,
    of("a", "patroni_primary"): "1x9 0x99",
    of("b", "patroni_primary"): "0x10 1x99",
    of("a", "patroni_replica"): "0x10 1x99",
    of("b", "patroni_replica"): "1x9 0x99",
    of("a", "patroni_postgres_streaming"): "0x12 1x99",
    of("b", "patroni_postgres_streaming"): "1x9 0x99",
    of("a", "pg_replication_is_replica"): "0x9 1x99",
    of("b", "pg_replication_is_replica"): "1x10 0x99",
    **{of(each, "pgstead_synchronous_wanted"): "1x99" for each in PAIR},
    of("a", "pgstead_synchronous_standbys"): "1x9 0x99",
    of("b", "pgstead_synchronous_standbys"): "0x12 1x99",
    of("lb", "haproxy_backend_active_servers", proxy="primary"): "1x9 0 1x99",
}

FENCED: Series = {
    # The leader's machine is off for a minute. The standby leads after one look without a leader.
    **LB_UP,
    up("patroni", "a"): "1x9 0x3 1x99",
    up("patroni", "b"): "1x99",
    of("a", "patroni_primary"): "1x9 _x4 0x99",
    of("b", "patroni_primary"): "0x10 1x99",
    of("a", "patroni_replica"): "0x9 _x4 1x99",
    of("a", "patroni_postgres_streaming"): "0x9 _x4 0x2 1x99",
    of("a", "patroni_postgres_running"): "1x9 _x4 0x2 1x99",
    of("lb", "haproxy_backend_active_servers", proxy="primary"): "1x9 0 1x99",
}

ROLLING_RESTART: Series = {
    # One server after the other is away for a minute, the load balancer for one look.
    up("haproxy", "lb"): "1x40 0 1x99",
    **{
        name: f"1x{9 + 8 * at} 0x3 1x99"
        for at, each in enumerate(("a", "b", "c"))
        for name in (up("patroni", each), up("etcd", each), of(each, "pg_up"))
    },
    of("a", "patroni_primary"): "1x8 0x99",
    of("b", "patroni_primary"): "0x8 1x99",
    of("a", "etcd_server_has_leader"): "1x9 _x4 0 1x99",
    of("b", "etcd_server_has_leader"): "1x9 0 1x99",
    of("b", "patroni_failsafe_mode_is_active"): "0x9 1 0x99",
}

BALANCER_DOWN: Series = {
    up("haproxy", "lb"): "0x99",
    **{up(job, each): "0x99" for job in ("patroni", "postgres", "etcd") for each in PAIR},
}

LEADERS_BALANCER_DOWN: Series = {
    # The leader's metrics come through the load balancer that is down. Another one leads to it.
    **BALANCER_DOWN,
    of("lb2", "up", job="haproxy", load_balancer="lb2"): "1x99",
    of("lb2", "haproxy_backend_active_servers", proxy="primary", load_balancer="lb2"): "1x99",
    of("c", "up", job="patroni", load_balancer="lb2"): "1x99",
    of("c", "patroni_primary", load_balancer="lb2"): "0x99",
}

FORMER_LEADERS_BACKUPS: Series = {
    # Only the leader takes backups, so b keeps what it noted while it led.
    **LEADS,
    **checks(1, 0),
    of("b", "pg_replication_is_replica"): "1x999",
    of("b", "pgstead_backup_failed"): "1x999",
    of("b", "pgstead_backup_wal_dropped"): "1x999",
    of("b", "pgstead_backup_wal_waiting_seconds"): "1200x999",
}


def described(alert: str, labels: Mapping[str, str]) -> str:
    """What the rule says to do, for these labels."""
    text = ALERTS[alert]["annotations"]["description"]
    return re.sub(r"\{\{ \$labels\.(\w+) \}\}", lambda found: labels[found[1]], text)


def check(tests: Iterable[Mapping[str, Any]], folder: Path, interval: str = "15s") -> None:
    """Have promtool run these tests of the rules."""
    promtool = prometheus.program("promtool")
    (folder / "rules.yml").write_text(RULES.read_text())
    document = {
        "rule_files": ["rules.yml"],
        "evaluation_interval": interval,
        "tests": [{"interval": interval, **test} for test in tests],
    }
    (folder / "test.yml").write_text(yaml.safe_dump(document))
    words = [str(promtool), "test", "rules", "test.yml"]
    done = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def simulated(series: Series, expected: list[dict[str, Any]]) -> dict[str, Any]:
    return {
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": expected,
    }


def test_each_alert_fires_and_says_what_to_do(tmp_path: Path) -> None:
    assert {case.alert for case in CASES} == set(ALERTS)
    tests = []
    for case in CASES:
        labels = {**case.labels, "severity": ALERTS[case.alert]["labels"]["severity"]}
        said = {"summary": case.summary, "description": described(case.alert, labels)}
        fires = [{"exp_labels": labels, "exp_annotations": said}]
        expected = {"eval_time": case.at, "alertname": case.alert, "exp_alerts": fires}
        tests.append(simulated(case.series, [expected]))
    check(tests, tmp_path, "1m")


def assert_silent(series: Series, folder: Path, but: str | None = None) -> None:
    silent = [
        {"eval_time": f"{seconds}s", "alertname": alert}
        for alert in ALERTS
        for seconds in (*range(0, 1200, 15), 2400)
        if alert != but
    ]
    check([simulated(series, silent)], folder)


@pytest.mark.parametrize(
    "series",
    [SWITCHOVER, FENCED, ROLLING_RESTART],
    ids=["switchover", "fenced leader", "rolling restart"],
)
def test_what_is_done_on_purpose_is_no_alert(series: Series, tmp_path: Path) -> None:
    assert_silent(series, tmp_path)


@pytest.mark.parametrize(
    ("series", "alert"),
    [
        (BALANCER_DOWN, "LoadBalancerDown"),
        (LEADERS_BALANCER_DOWN, "LoadBalancerDown"),
        (CUT_OFF, "EtcdMemberCutOff"),
    ],
    ids=["the only load balancer", "the leader's load balancer", "a member of etcd"],
)
def test_one_failure_is_one_alert(series: Series, alert: str, tmp_path: Path) -> None:
    assert_silent(series, tmp_path, but=alert)


@pytest.mark.parametrize(
    ("alert", "wanted"),
    [
        ("ArchiveLate", [limits.LATE_WAL]),
        ("BackupsNotScheduled", [limits.SILENT_SCHEDULE]),
        ("CertificateEnds", [limits.CERTIFICATE_NOTICE]),
        ("ConnectionsAlmostUsedUp", [limits.NEARLY_ALL]),
        ("DiskAlmostFull", [limits.FILLING]),
        ("DiskFullSoon", [limits.FULL_SOON, limits.MUCH_ROOM]),
        ("EtcdAlmostFull", [limits.ETCD_SHARE]),
        ("MultixactIdsRunOut", [limits.OLD_IDS]),
        ("SiteFallsBehind", [limits.SITE_LAG_SECONDS]),
        ("SlotNotRead", [limits.UNREAD]),
        ("StandbyLags", [limits.STANDBY_LAG]),
        ("TransactionIdle", [limits.OLD_TRANSACTION]),
        ("TransactionIdsRunOut", [limits.OLD_IDS]),
    ],
)
def test_a_rule_has_the_limits_that_status_and_alerts_have(alert: str, wanted: list[float]) -> None:
    products = re.findall(r"(?:[<>]=?|\],) ([\d.e* ]+\d)", ALERTS[alert]["expr"])
    assert [math.prod(map(float, factors.split("*"))) for factors in products] == wanted


def test_what_a_former_leader_noted_of_backups_is_no_alert(tmp_path: Path) -> None:
    assert_silent(FORMER_LEADERS_BACKUPS, tmp_path)
