"""The cluster that applications, browsers and Prometheus connect to.

Each file says with `support.stack_edits.require` what it needs beyond this. What would take a
restart is there from the start.
"""

from collections.abc import Iterator
from pathlib import Path

from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack, stack_in


@shared_cluster(keep_changes=True)
def stack(folder: Path) -> Iterator[Stack]:
    parameters = {
        "max_connections": 70,
        "max_prepared_transactions": 5,
        "max_standby_streaming_delay": "2min",  # so that a switchover ends a report, however slow
        "pg_stat_statements.track_utility": "on",  # so that `inspect` has passwords to hide
    }
    databases = {"app": {"extensions": ["pg_stat_statements"]}}
    cluster = {
        **SMALL,
        "postgres": {"members": 2, "parameters": parameters, "databases": databases},
        "load_balancer": {"members": 2, "pooler": {}},
    }
    with stack_in(folder, "t-clients") as made:
        made.write(cluster, backup={})
        made.up()
        assert made.plan() == {}
        yield made
