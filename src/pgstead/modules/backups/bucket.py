"""etcd's snapshots in a bucket of S3, by curl; backups of PostgreSQL go there by pgBackRest."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import quote

from pgstead.errors import SpecError
from pgstead.machine import File, path
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.software import secret_file
from pgstead.spec.backup import S3


def curl_files(s3: S3, place: str, *, owner: str, key: str = "backup.repository") -> Iterator[File]:
    """The configuration of curl at `place`. S3 wants a content's hash, or to be told of none."""
    if s3.key is None or s3.secret is None:
        raise SpecError(
            "snapshots of a standalone etcd cannot be stored with an instance role",
            hint="give `key` and `secret` instead, or put that etcd into a stack of its own",
        ).about(f"{key}.s3.instance_role")
    authority = f"{place}-ca.crt"
    options = {
        "user": f"{reveal(s3.key)}:{reveal(s3.secret)}",
        "aws-sigv4": f"aws:amz:{s3.region}:s3",
        "header": "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "proto": "=https",
        "connect-timeout": "10",
        "retry": "3",
        **({"cacert": path(authority)} if s3.ca_certificate else {}),
    }
    lines = [f"{name} = {_quoted(value)}" for name, value in options.items()]
    if s3.token is not None:
        lines.append(f"header = {_quoted(f'x-amz-security-token: {reveal(s3.token)}')}")
    text = "\n".join(["silent", "show-error", "globoff", *lines, ""])
    yield secret_file(place, text, owner)
    if s3.ca_certificate:
        yield secret_file(authority, s3.ca_certificate, owner)


def _quoted(value: str) -> str:
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'


def address(s3: S3, place: str) -> str:
    """The address of a place in the bucket, which begins with a slash."""
    return f"{_top(s3)}{quote(place)}"


def listing(s3: S3, place: str) -> str:
    """What lists the files of that place, after the one whose name is added at the end."""
    prefix = quote(f"{place.lstrip('/')}/", safe="")
    return f"{_top(s3)}/?list-type=2&prefix={prefix}&start-after={prefix}"


def _top(s3: S3) -> str:
    host = s3.server.netloc
    return f"https://{host}/{s3.bucket}" if s3.path_style else f"https://{s3.bucket}.{host}"
