"""What commands are forked from has imported this: their code, and the models of stack files."""

import gc
import logging
import os
import threading
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from tempfile import TemporaryDirectory
from unittest.mock import patch

import psycopg  # noqa: F401 - which pgstead imports where it first needs it
import yaml

import pgstead
from pgstead import agent
from pgstead.operations.planning.validate import validate

STACK = {
    "name": "warm",
    "platform": {"kind": "local"},
    "cluster": {"load_balancer": {"pooler": {}}},
    "backup": {},
}
PROBES = (
    *("files/read.py", "files/write_all.py", "guests/observe.py", "hosts/disks.py"),
    *("load_balancer/drain.py", "postgres/work.py", "services/states.py"),
)

for found in walk_packages(pgstead.__path__, "pgstead."):
    if not found.name.endswith("__main__"):
        with suppress(ImportError):  # of what is not installed
            import_module(found.name)
# No command imports the library, whose handler keeps logged warnings from standard error.
logging.getLogger("pgstead").handlers.clear()

with TemporaryDirectory(prefix="pgstead-") as name, patch.dict(os.environ, HOME=name):
    file = Path(name) / "stack.yaml"
    file.write_text(yaml.safe_dump(STACK))
    validate(file)

for probe in PROBES:
    agent.command(probe)
agent.package()

assert threading.active_count() == 1, "only what has one thread can be forked"
gc.freeze()  # else each command would copy all of it, by looking for circles there
