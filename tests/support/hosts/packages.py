"""How this system gets its packages, which its hosts do in the same way."""

from __future__ import annotations

import ast
import sys
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

from pgstead.image.recipe import Source
from pgstead.image.sources import apt_sources, suite_of
from pgstead.run import run

CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
"""All that this system trusts, in one file (update-ca-certificates(8))."""

OWN_CERTIFICATES = Path("/usr/local/share/ca-certificates")

_PYPI = ("pypi.org", "files.pythonhosted.org")
_OF_PIP = ("index-url", "extra-index-url", "trusted-host")


@cache
def _own_sources() -> tuple[Source, ...]:
    return apt_sources()


def sources(suite: str) -> list[str]:
    """Lines of a sources.list: this system's own for Debian's packages, but of that release."""
    found = [one for one in _own_sources() if one.keyring is None]
    ours = suite_of(tuple(found))
    return [one.line.replace(f" {ours}", f" {suite}") for one in found]


def apt_settings() -> list[str]:
    """How apt judges the age of the archives, which may be copies of some day."""
    told = run(["apt-config", "dump"]).stdout.splitlines()
    return [line for line in told if line.startswith("Acquire::Check-")]


@cache
def pip_settings() -> dict[str, str]:
    """Where pip looks for packages, but for folders of this system."""
    found: dict[str, str] = {}
    told = run([sys.executable, "-m", "pip", "config", "list"]).stdout.splitlines()
    for line in sorted(told, reverse=True):  # the environment's, which count most, come last
        name, _, value = line.partition("=")
        key = name.rpartition(".")[2]
        places = [
            one for one in ast.literal_eval(value).split() if not one.startswith(("/", "file:"))
        ]
        if key in _OF_PIP and places:
            found[key] = " ".join(places)
    return found


def places() -> frozenset[str]:
    """The names of the hosts that packages come from."""
    urls = [one.uri for one in _own_sources()]
    for key, value in pip_settings().items():
        urls += [] if key == "trusted-host" else value.split()
    return frozenset((*_PYPI, *(urlsplit(url).hostname or "" for url in urls)))
