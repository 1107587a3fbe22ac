"""patroni_trial.py CONFIGURATION URL...: does what Patroni does at its start and in an election.

It runs with Patroni's interpreter, and fails if Patroni could not start. Otherwise it asks each
URL with Patroni's client, and prints the errors by URL, as JSON.
"""

from __future__ import annotations

import gc
import json
import os
import re
import shlex
import sys
from importlib import import_module

TRIAL_PROGRAM = __file__

LOADED_AT_START = ("__main__", "api", "dcs.etcd3", "ha", "psycopg")


def _errors(configuration: str, *urls: str) -> dict[str, str]:
    for name in LOADED_AT_START:
        import_module(f"patroni.{name}")
    config = import_module("patroni.config").Config(configuration)
    server = config["postgresql"]
    needed = (f"{server.get('bin_dir')}/postgres", *shlex.split(server.get("pre_promote") or ""))
    for file in filter(os.path.isabs, needed):
        # The hook also names a socket, which is there only during a handover.
        if not (os.access(file, os.R_OK) or file.endswith("/promotion")):
            sys.exit(f"{file} is missing or cannot be read")
    client, errors = import_module("patroni.request").PatroniRequest(config), {}
    for url in urls:
        try:
            client.request("GET", url, timeout=5, retries=0)
        except Exception as error:  # noqa: BLE001 - Patroni treats all alike
            # urllib3 begins some errors with the address of an object, which changes.
            errors[url] = re.sub(r"<[^>]*>[:,] ", "", str(getattr(error, "reason", error)))
    return errors


if __name__ == "__main__":
    gc.disable()  # the imports leave no garbage, and the process ends with them
    print(json.dumps(_errors(*sys.argv[1:])))
    gc.freeze()
