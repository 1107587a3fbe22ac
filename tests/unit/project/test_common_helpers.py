"""Nothing does by itself what `agent/common/` has one way for."""

import re
from pathlib import Path

import pytest

# What is looked for, below which folder, and the files that have a reason for it.
RULES = {
    "write_durably": (
        r"os\.(replace|fsync)\(|mkstemp\(",
        ".",
        {
            "agent/backups/recovery.py": "it changes bytes of a WAL segment in place",
            "agent/files/package_folder.py": "it replaces a link",
            "agent/pooler/supervisor.py": "it moves a file within /run",
            "agent/timeline/archive.py": "it appends to a file",
        },
    ),
    "run_program": (
        r"subprocess\.(run|Popen|call|check_\w+)\(|from subprocess |os\.(system|popen)\(",
        "agent",
        {},
    ),
    "attempts": (
        r"time\.sleep\(",
        "agent",
        {
            "agent/backups/storage.py": "the pause before a request is repeated",
            "agent/backups/take.py": "it waits for as long as another backup takes",
            "agent/alerts/snapshot_alerts.py": "the rounds of a service",
            "agent/daemon/main.py": "the rounds of a service",
            "agent/daemon/tasks.py": "the rounds of a service",
            "agent/drills/local_clients.py": "the pace of a workload",
            "agent/failover/guard.py": "it waits for as long as the proof is missing",
            "agent/failover/probes.py": "the rounds of a service",
            "agent/failover/watch.py": "the rounds of a service",
            "agent/handover/main.py": "the time in which clients work between two pauses",
            "agent/patroni/before_discard.py": "it waits for as long as no member is promoted",
            "agent/pooler/keeper.py": "the rounds of a service",
        },
    ),
    "quote_literal": (
        r"""replace\(("'", "''"|'"', '""')\)""",
        ".",
        {
            "passwords.py": "it measures a password, and may not import the agent",
            "redaction.py": "it lists the forms in which a secret may be shown",
        },
    ),
    "parse_url": (
        r'(urlsplit|urlparse|make_url|conninfo_to_dict)\(|(partition|split)\("://"|rpartition\("@"',
        ".",
        {
            "agent/daemon/web.py": "the URLs of the cluster's own servers",
            "agent/failover/observation.py": "the URLs that Patroni publishes",
            "agent/failover/watch.py": "the URL of Patroni's API",
            "agent/logs/fluentbit_updater.py": "git's user@host:path, which is no URL",
            "agent/repair/task.py": "the URLs that Patroni publishes",
            "clusters/etcd/view.py": "the URLs that etcd publishes",
            "console/server.py": "the requests of a browser",
            "drills/wire.py": "a connection string that pgstead has made",
            "spec/source_url.py": "libpq reads its parameters, once the URL has passed",
        },
    ),
    "parse_lsn": (r"16\) << 32|>> 32:", ".", {}),
    "format_size": (r"(>> \d0|:\.\df)\} [kKMGT]i?B", ".", {"spec/loader.py": "a fixed limit"}),
}


@pytest.mark.parametrize("helper", RULES)
def test_the_common_helper_has_no_twin(project: Path, helper: str) -> None:
    pattern, folder, exceptions = RULES[helper]
    source = project / "src" / "pgstead"
    files = set((source / folder).rglob("*.py")) - set(source.glob("agent/common/*.py"))
    twins = [file for file in files if re.search(pattern, file.read_text())]
    assert {str(file.relative_to(source)) for file in twins} == exceptions.keys()
