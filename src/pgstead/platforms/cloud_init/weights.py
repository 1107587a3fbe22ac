"""The shares of a busy processor that a machine's services get (systemd.resource-control(5)).

They are drop-ins, which systemd applies to running services, so that nothing has to restart.
"""

from __future__ import annotations

from dataclasses import replace

from pgstead.machine import File, Machine, OnChange
from pgstead.platforms.cloud_init.units import UNITS, unit_path

DROP_IN = "10-pgstead-weight.conf"
"""It sorts before what `systemctl edit` and `systemctl set-property` write, so these win."""

LOGINS = f"{UNITS}/user.slice.d/{DROP_IN}"

LOGINS_WEIGHT = 20
"""Of all logins, pgstead's own included, against the 100 of all services together."""

WEIGHTS = {
    # These need little, but a late heartbeat starts an election.
    "etcd": 1000,
    "keepalived": 1000,
    # Patroni gives each of its statements 2 s, and discards a new cluster if one takes longer.
    # All queries share this weight, however many there are.
    "patroni": 500,
    "postgres": 500,
    "haproxy": 500,
    "pgbouncer": 500,
    # Its probes need little, and its backups should leave most of the time to queries.
    "agent": 200,
}
"""By service. Any other has systemd's 100."""


def with_weights(machine: Machine) -> Machine:
    texts = {
        f"{unit_path(service.name)}.d/{DROP_IN}": f"[Service]\nCPUWeight={WEIGHTS[service.name]}\n"
        for service in machine.software.services
        if service.name in WEIGHTS
    }
    if texts:
        texts[LOGINS] = f"[Slice]\nCPUWeight={LOGINS_WEIGHT}\n"
    drop_ins = (File(*text, mode=0o644, on_change=OnChange.RELOAD) for text in texts.items())
    files = dict.fromkeys((*machine.software.files, *drop_ins))
    return replace(machine, software=replace(machine.software, files=tuple(files)))
