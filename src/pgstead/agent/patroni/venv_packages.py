"""venv_packages FOLDER LOCK REQUIREMENT: installs Patroni into that Python environment.

LOCK has a line for each package, or is empty for a release that has no lock. If one line has a
hash, pip demands and checks those of all.
"""

from __future__ import annotations

import os
import sys
import tempfile

from pgstead.agent.common.process import output_or_exit

LOCKED_FROM = (3, 11)
"""The locked versions need this Python. Ubuntu 22.04 has an older one."""


def install_patroni(folder: str, lock: str, requirement: str) -> None:
    """Without an index, there are only wheels that were checked or built before they came here."""
    pip = (f"{folder}/bin/pip", "install", "--no-input", "--disable-pip-version-check")
    if not lock or sys.version_info < LOCKED_FROM or os.environ.get("PIP_NO_INDEX"):
        output_or_exit(*pip, requirement)
        return
    # Two packages have no wheels. In isolation, pip would build them with an unchecked setuptools.
    builder = next(line for line in lock.splitlines() if line.startswith("setuptools=="))
    options = ("--no-build-isolation", "--use-pep517", "--no-cache-dir")
    for text in (builder, lock):
        with tempfile.NamedTemporaryFile("w") as file:
            print(text, file=file, flush=True)
            output_or_exit(*pip, *options, "--requirement", file.name)


if __name__ == "__main__":
    install_patroni(*sys.argv[1:])
