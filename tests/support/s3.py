"""A real S3 server, over TLS, on loopback."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

from pgstead.agent.backups.storage import signed_headers
from pgstead.certificates import CertificateRequest, issue, make_authority
from pgstead.modules.backups.pgbackrest import access
from pgstead.run import run
from pgstead.spec.backup import Repository
from pgstead.waiting import wait

WEED = shutil.which("weed", path=f"{sys.prefix}/bin:{os.environ['PATH']}")
ADDRESS = "127.99.0.7"
READER = "reader"
"""A key with the same secret that may not write."""


@dataclass(frozen=True)
class Bucket:
    """What a stack file says of it, and the server's process."""

    settings: dict[str, Any]
    process: subprocess.Popen[bytes]


def free_ports(count: int, address: str = ADDRESS) -> list[int]:
    """Ports below 20000: this server adds 10000 for others."""
    found: list[int] = []
    while len(found) < count:
        port = 10_000 + secrets.randbelow(9_000)
        if not listens(address, port) and port not in found:
            found.append(port)
    return found


def listens(address: str, port: int) -> bool:
    with closing(socket.socket()) as one:
        return one.connect_ex((address, port)) == 0


def made_bucket(filer: int, address: str, name: str) -> bool:
    """By the server's own file system, in which a bucket is a folder."""
    with closing(HTTPConnection(address, filer, timeout=5)) as session, suppress(OSError):
        session.request("POST", f"/buckets/{name}/")
        return session.getresponse().status < 300
    return False


@contextmanager
def s3(folder: Path, address: str = ADDRESS, bucket: str = "backups") -> Iterator[Bucket]:
    """A server with one empty bucket."""
    folder.mkdir()
    key, secret = "tests", secrets.token_hex(16)
    now = datetime.now(UTC)
    authority = make_authority("s3", "tests", now=now)
    # pgBackRest before 2.53 looks for an address among the DNS names only.
    wanted = CertificateRequest("s3", "", "s3", "tests", addresses=(address,))
    pair = issue(wanted, authority, now=now)
    (folder / "server.crt").write_text(pair.certificate)
    (folder / "server.key").write_text(pair.key)
    identity = {"accessKey": key, "secretKey": secret}
    actions = ["Admin", "Read", "Write", "List", "Tagging"]
    identities = [{"name": "tests", "credentials": [identity], "actions": actions}]
    reader = {"accessKey": READER, "secretKey": secret}
    identities.append({"name": READER, "credentials": [reader], "actions": ["Read", "List"]})
    (folder / "identities.json").write_text(json.dumps({"identities": identities}))
    master, volume, filer, port = free_ports(4, address)
    options = {
        "dir": folder,
        "ip": address,
        "ip.bind": address,
        "master.port": master,
        "volume.port": volume,
        "filer.port": filer,
        "s3.port": port,
        "s3.port.iceberg": 0,  # else a fixed one, and a second server does not start
        "master.telemetry": "false",
        "master.electionTimeout": "1s",  # even a single master waits that long before it leads
        "master.volumeSizeLimitMB": 64,
        "volume.max": 50,
        "filer": "true",
        "s3": "true",
        "s3.cert.file": folder / "server.crt",
        "s3.key.file": folder / "server.key",
        "s3.config": folder / "identities.json",
    }
    command = [str(WEED), f"-logdir={folder}", "server", *(f"-{k}={v}" for k, v in options.items())]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait(lambda: made_bucket(filer, address, bucket) or None, deadline=60, what="the S3 server")
        wait(lambda: listens(address, port), deadline=60, what="the port of the S3 server")
        settings = {
            "bucket": bucket,
            "endpoint": f"https://{address}:{port}",
            "key": key,
            "secret": secret,
            "ca_certificate": authority.certificate,
        }
        yield Bucket(settings, server)
    finally:
        server.kill()  # a clean stop takes more than 20 s
        server.wait(30)


class _Handler(BaseHTTPRequestHandler):
    """Refuses an upload without its checksum, as Amazon does in a bucket with Object Lock."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self, content: bytes) -> tuple[int, dict[str, str], bytes]:
        raise NotImplementedError

    def do_GET(self) -> None:
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        checksum = base64.b64encode(hashlib.md5(content, usedforsecurity=False).digest()).decode()
        if self.command == "PUT" and self.headers["Content-MD5"] != checksum:
            status, headers, body = 400, {}, b"<Error><Code>InvalidRequest</Code></Error>"
        else:
            status, headers, body = self.answer(content)
        self.send_response_only(status)
        headers.pop("Transfer-Encoding", None)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_HEAD = do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815 - the class looks for these names

    def handle(self) -> None:
        with suppress(OSError):  # a client has given up
            super().handle()


@contextmanager
def _serving(handler: type[_Handler], certificate: Path, key: Path) -> Iterator[str]:
    """The endpoint of a server with that handler."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with ThreadingHTTPServer((ADDRESS, 0), handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever).start()
        try:
            yield f"https://{ADDRESS}:{server.server_port}"
        finally:
            server.shutdown()


_OBJECT_LOCK = {
    "versioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "object-lock": (
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
        "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>"
        "</Rule></ObjectLockConfiguration>"
    ),
}


@contextmanager
def locked_s3(folder: Path) -> Iterator[Bucket]:
    """As `s3`, with Object Lock. A proxy asks for the checksums, which SeaweedFS does not."""
    with s3(folder) as bucket:
        host = urlsplit(bucket.settings["endpoint"]).netloc
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(cadata=bucket.settings["ca_certificate"])

        def ask(*request: Any) -> tuple[int, dict[str, str], bytes]:
            with closing(HTTPSConnection(host, context=tls, timeout=120)) as session:
                session.request(*request)
                response = session.getresponse()
                return response.status, dict(response.getheaders()), response.read()

        class Proxy(_Handler):
            def answer(self, content: bytes) -> tuple[int, dict[str, str], bytes]:
                answer = ask(self.command, self.path, content or None, dict(self.headers))
                # With versioning, SeaweedFS shows a folder as an empty file. Amazon has no folders.
                is_folder = self.command == "HEAD" and answer[1].get("Content-Length", "0") == "0"
                return (404, {}, b"") if is_folder else answer

        options = access(Repository.model_validate({"s3": bucket.settings}))
        for setting, text in _OBJECT_LOCK.items():
            request = ("PUT", host, "/backups", f"{setting}=")
            headers = signed_headers(options, request, text.encode(), time.time())
            status, _, body = ask("PUT", f"/backups?{setting}=", text, headers)
            assert status == 200, body
        with _serving(Proxy, folder / "server.crt", folder / "server.key") as endpoint:
            yield Bucket(bucket.settings | {"endpoint": endpoint}, bucket.process)


@contextmanager
def answering(
    folder: Path, status: int, body: str = "", *, address_as_name: bool = True
) -> Iterator[dict[str, Any]]:
    """The settings of a bucket whose server has one answer to everything.

    Without `address_as_name`, its certificate has the address as most authorities write it.
    """

    class Handler(_Handler):
        def answer(self, content: bytes) -> tuple[int, dict[str, str], bytes]:
            return status, {}, body.encode()

    folder.mkdir()
    names = f"IP:{ADDRESS}" + (f",DNS:{ADDRESS}" if address_as_name else "")
    made = ("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=s3")
    files = ("-keyout", str(folder / "key"), "-out", str(folder / "crt"))
    run(["openssl", *made, *files, "-addext", f"subjectAltName={names}"])
    with _serving(Handler, folder / "crt", folder / "key") as endpoint:
        yield {
            "bucket": "backups",
            "endpoint": endpoint,
            "key": "tests",
            "secret": "of the tests",
            "ca_certificate": (folder / "crt").read_text(),
        }
