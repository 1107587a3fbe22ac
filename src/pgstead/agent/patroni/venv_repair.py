"""venv_repair FOLDER LOCK REQUIREMENT: installs Patroni anew, for the Python that runs this.

The packages for another version of Python stay, since a Patroni that runs may still load them.
"""

from __future__ import annotations

import glob
import os
import shutil
import sys

from pgstead.agent.common.process import output_or_exit, run_program
from pgstead.agent.patroni.venv_packages import install_patroni


def _install(folder: str, lock: str, requirement: str) -> None:
    for link in glob.glob(f"{glob.escape(folder)}/bin/python*"):  # venv keeps links that are there
        os.unlink(link)
    create = (sys.executable, "-m", "venv", folder)
    if run_program(create).returncode != 0:
        # After a partial upgrade, the former release's pip may not run on the new Python.
        output_or_exit("apt-get", "-qy", "install", "python3-pip-whl")
        output_or_exit(*create)
    install_patroni(folder, lock, requirement)
    output_or_exit("sync", "-f", folder)  # pip does not flush its files


def _repair(folder: str, lock: str, requirement: str) -> None:
    """If pip fails, as without a package index, the former packages are put back."""
    packages = "{}/lib/python{}.{}".format(folder, *sys.version_info[:2])
    former = f"{folder}/lib/former"
    os.makedirs(packages, exist_ok=True)
    shutil.rmtree(former, ignore_errors=True)
    os.rename(packages, former)
    try:
        _install(folder, lock, requirement)
    except SystemExit:
        shutil.rmtree(packages, ignore_errors=True)
        os.rename(former, packages)
        raise
    shutil.rmtree(former)


if __name__ == "__main__":
    _repair(*sys.argv[1:])
