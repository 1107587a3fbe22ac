"""Stacks that together have every feature that puts a file on a machine."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from pgstead.spec import Stack, from_tree, load, loads

GOLDEN = Path(__file__).parents[1] / "golden"


def stacks() -> Iterator[Stack]:
    """The golden stacks, and the features that those lack."""
    for file in sorted(GOLDEN.glob("*/stack.yaml")):
        yield load(file, environ={})
    for case, key in (
        ("kvm-postgres-server", "postgres_image"),
        ("postgres-load-balancer", "container_registry"),
    ):
        text = (GOLDEN / case / "stack.yaml").read_text()
        docker = text.replace(f"    {key}:", f"    container_runtime: docker\n    {key}:")
        yield loads(docker, folder=GOLDEN, environ={})
    pair = Ed25519PrivateKey.generate()
    key = pair.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()
    public = pair.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    sftp = {"host": "a.example", "user": "a", "path": "/srv/a", "private_key": key}
    folder = {"folder": "/srv/backups"}
    s3 = {"s3": {"bucket": "shop", "endpoint": "https://a.example", "key": "a", "secret": "b"}}
    for backup in (
        {"repository": folder},
        {"repository": s3},
        {"repository": {"sftp": {**sftp, "host_keys": f"a.example {public}"}}},
        {"repository": folder, "second": {"repository": s3}},
    ):
        tree = {
            "name": "shop",
            "platform": {"kind": "memory"},
            "backup": backup,
            "cluster": {
                "postgres": {"version": 15, "locale": "de_DE.UTF-8", "upgrade": {"fallback": "1d"}},
                "load_balancer": {"pooler": {}, "metrics": {}},
            },
        }
        yield from_tree(tree, folder=Path("/nowhere"), environ={})
