"""The `sitecustomize` of Patroni's process, as one joined text."""

from __future__ import annotations

import os
from contextlib import suppress
from importlib import import_module

from pgstead.agent.patroni.etcd_writes import skip_writes_after_a_failure
from pgstead.agent.patroni.sockets import change_sockets

if __name__ == "__main__":
    os.environ.pop("PYTHONPATH", None)  # PostgreSQL and the hooks would inherit it
    change_sockets()
    if os.access("/dev/watchdog", os.W_OK):
        with suppress(ImportError, AttributeError):  # another program of the unit, or version
            skip_writes_after_a_failure(import_module("patroni.dcs.etcd3").Etcd3)
