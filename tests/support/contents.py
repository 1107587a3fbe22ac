"""The stack file of the cluster in `acceptance/contents`: ordinary input, at its most awkward."""

from __future__ import annotations

import subprocess
from typing import Any

from support.stack import SMALL, Stack

ROLE, DATABASE = "Shop-App (ä)", "Köln Nord 50%"
"""The application's."""

PARAMETERS = {
    "shared_preload_libraries": ["pg_stat_statements", "auto_explain"],
    "search_path": ["$user", "Shop", "public"],
    "datestyle": ["ISO", "DMY"],
    "temp_tablespaces": [],
    "log_line_prefix": "%m [%p] @{path:x} ",
    "app.note": "@{bin:etcd} {{ 7 * 7 }} # bootstrap only",
    "app.release": 1.5,
}

TOKENS = "@{path:/etc} @{dir:postgresql} # bootstrap only"
"""What pgstead would replace or ignore in a file of its own."""

PASSWORDS = {
    "superuser": "md5" + "0123456789abcdef" * 2,
    "replication": " Gru\u0308ße\xa0$$ 'a' \"b\":\\ ",
    "rewind": f"🐘 2026 {TOKENS}",
    "application": 20260101,
}
"""Each has a form that pgstead or one of the servers might misread."""

BY_CERTIFICATE = ("analyst", "root")
"""etcd takes a certificate's common name for its user, and root is its administrator."""

ROLES: dict[str, Any] = {
    "app": None,
    "shop": None,
    "report-reader": {"member_of": ["pg_read_all_data"], "connection_limit": 5},
    "Büro": {"login": False},
    **dict.fromkeys(BY_CERTIFICATE),
}
DATABASES: dict[str, Any] = {
    "app": None,
    "shop": {"extensions": ["pg_trgm"]},
    "Shop-Archiv": {"owner": "Büro", "locale": "icu:sv"},
}

WORDS = ["Zebra", "apfel", "Ärger", "Ofen", "zoo"]
"""Each locale sorts them differently."""

NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


def write(stack: Stack) -> None:
    postgres = {
        "members": 2,
        "application": {"role": ROLE, "database": DATABASE},
        "parameters": PARAMETERS,
        "roles": ROLES,
        "databases": DATABASES,
        "access": [{"roles": list(BY_CERTIFICATE), "by": "certificate"}, {"by": "password"}],
    }
    stack.write(
        {**SMALL, "postgres": postgres, "load_balancer": {"members": 1, "metrics": {}}},
        platform={"kind": "local", "folder": "data"},
        sentinel={"enabled": False},
        passwords={name: {"value": password} for name, password in PASSWORDS.items()},
        certificate_authorities=own_authority(stack),
    )
    stack.file.write_text(stack.file.read_text().replace("release: 1.5", "release: 1.10"))


def own_authority(stack: Stack) -> dict[str, Any]:
    """Make an authority as a user would; gives the value of `certificate_authorities`."""
    files = ("-keyout", "own.key", "-out", "own.crt", "-addext", "keyUsage=keyCertSign")
    openssl(stack, "req", "-x509", *NEW_KEY, "-subj", "/CN=own", "-days", "900", *files)
    return {stack.name: {"key": "${file:own.key}", "certificate": "${file:own.crt}"}}


def openssl(stack: Stack, *words: str) -> None:
    subprocess.run(["openssl", *words], cwd=stack.folder, check=True, capture_output=True)
