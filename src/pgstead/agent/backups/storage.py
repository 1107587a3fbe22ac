"""Single files in a repository: a folder, a bucket of S3, or a folder on an SFTP server.

pgBackRest cannot store them: `repo-put` is internal, and gone in 2.60. pgstead uses these classes
on the user's computer too, where a lost stack has to be found without pgBackRest or curl.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
import re
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from typing import Protocol
from urllib.parse import quote

from pgstead.agent.backups.server import Failure, Server, run_tool
from pgstead.agent.common.files import read_text, remove_file, write_durably
from pgstead.agent.common.process import reason_of

SSH_OPTIONS = {
    "IdentitiesOnly": "yes",
    "IdentityAgent": "none",
    "GlobalKnownHostsFile": "/dev/null",
    "StrictHostKeyChecking": "yes",
    "UpdateHostKeys": "no",
    "BatchMode": "yes",
    "ConnectTimeout": "10",
    "ServerAliveInterval": "5",
    "LogLevel": "ERROR",
}
"""Only the stack file's keys count, and nobody is asked."""

_METADATA = "169.254.169.254"
_S3_SECONDS = {"GET": 10, "PUT": 60, "DELETE": 60}
_S3_TRIES = 3


class Storage(Protocol):
    """Paths are absolute, as pgBackRest's `repo1-path` is. All methods raise `Failure`."""

    def names(self, folder: str) -> list[str]:
        """The files and folders in a folder, sorted; none if there is no such folder."""

    def get(self, path: str) -> bytes | None:
        """A file's content; None if there is no such file."""

    def put(self, path: str, content: bytes) -> None:
        """Write a file whole or not at all, with the folders above it."""

    def remove(self, path: str) -> None:
        """Delete a file, if it is there."""


def repository_options(conf: str) -> dict[str, str]:
    """The options of the repository in the text of a pgbackrest.conf, without `repo1-`."""
    return dict(re.findall(r"^repo1-([\w-]+)=(.*)$", conf, re.MULTILINE))


def storage_of(server: Server) -> Storage:
    """The repository of a server's configuration; the stack's folder in it is `server.place`."""
    conf = read_text(server.conf)
    if conf is None:
        raise Failure(f"cannot read {server.conf}")
    return storage_on_host(repository_options(conf))


def storage_on_host(options: Mapping[str, str]) -> Storage:
    """As `open_storage`, on a host, which may log in with the role of its instance."""
    has_role = options.get("s3-key-type") == "auto"
    return open_storage({**options, **_instance_keys()} if has_role else options)


def _instance_keys() -> dict[str, str]:
    """The temporary key of this EC2 instance's role, by Amazon's IMDSv2, as pgBackRest gets it."""
    import http.client  # noqa: PLC0415 - start-up time

    def ask(method: str, path: str, headers: dict[str, str]) -> str:
        with closing(http.client.HTTPConnection(_METADATA, timeout=10)) as service:
            service.request(method, f"/latest/{path}", headers=headers)
            answer = service.getresponse()
            if answer.status != HTTPStatus.OK:
                raise OSError(f"the metadata service answers {answer.status} for {path}")
            return answer.read().decode().strip()

    try:
        session = ask("PUT", "api/token", {"x-aws-ec2-metadata-token-ttl-seconds": "60"})
        headers = {"x-aws-ec2-metadata-token": session}
        roles = "meta-data/iam/security-credentials/"
        said = json.loads(ask("GET", roles + ask("GET", roles, headers), headers))
        names = {"s3-key": "AccessKeyId", "s3-key-secret": "SecretAccessKey", "s3-token": "Token"}
        return {option: said[name] for option, name in names.items()}
    except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
        raise Failure(f"cannot get a key from the role of this EC2 instance: {error}") from None


def open_storage(options: Mapping[str, str]) -> Storage:
    """The repository that these options of pgBackRest's describe."""
    if options.get("type") == "s3":
        if "s3-key" not in options:
            raise Failure(
                "only the hosts have the instance role: to read the bucket from this computer, give"
                " `key` and `secret` instead of `instance_role`"
            )
        return _S3Storage(options)
    return _SftpStorage(options) if options.get("type") == "sftp" else _FolderStorage()


@contextmanager
def _explained(doing: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Failure(f"cannot {doing}: {error.strerror or error}") from None


class _FolderStorage:
    def names(self, folder: str) -> list[str]:
        with _explained(f"read {folder}"), suppress(FileNotFoundError, NotADirectoryError):
            return sorted(os.listdir(folder))
        return []

    def get(self, path: str) -> bytes | None:
        missing = suppress(FileNotFoundError, NotADirectoryError)
        with _explained(f"read {path}"), missing, open(path, "rb") as file:
            return file.read()
        return None

    def put(self, path: str, content: bytes) -> None:
        folder = os.path.dirname(path)
        with _explained(f"write to {folder}"):
            os.makedirs(folder, 0o750, exist_ok=True)
            write_durably(path, content)

    def remove(self, path: str) -> None:
        with _explained(f"delete {path}"):
            remove_file(path)


class _S3Storage:
    def __init__(self, options: Mapping[str, str]) -> None:
        self.options, self.bucket = options, options["s3-bucket"]
        in_path = options.get("s3-uri-style") == "path"
        name = options["s3-endpoint"] if in_path else f"{self.bucket}.{options['s3-endpoint']}"
        name = f"[{name}]" if ":" in name else name
        port = options.get("storage-port", "443")
        self.host = name if port == "443" else f"{name}:{port}"
        self.top = f"/{self.bucket}" if in_path else ""

    def names(self, folder: str) -> list[str]:
        import xml.etree.ElementTree as ET  # noqa: PLC0415 - start-up time

        prefix = f"{folder.strip('/')}/".lstrip("/")
        query = {"list-type": "2", "delimiter": "/", "prefix": prefix}
        found: set[str] = set()
        while True:
            try:
                page = ET.fromstring(self._ask("GET", "/", query) or b"")  # noqa: S314
            except ET.ParseError:
                raise Failure(f"{self.host} does not answer as S3 does") from None
            for kind in ("{*}Contents/{*}Key", "{*}CommonPrefixes/{*}Prefix"):
                found |= {(one.text or "")[len(prefix) :].strip("/") for one in page.findall(kind)}
            if not (token := page.findtext("{*}NextContinuationToken")):
                return sorted(found - {""})
            query["continuation-token"] = token

    def get(self, path: str) -> bytes | None:
        return self._ask("GET", path, {})

    def put(self, path: str, content: bytes) -> None:
        self._ask("PUT", path, {}, content)

    def remove(self, path: str) -> None:
        self._ask("DELETE", path, {})

    def _ask(
        self, method: str, path: str, query: Mapping[str, str], body: bytes = b""
    ) -> bytes | None:
        """The body of a success; None for a missing file. A redirect is no success."""
        for attempt in range(_S3_TRIES):
            time.sleep(attempt / 2)
            status, region, said = self._send(method, quote(f"{self.top}{path}"), query, body)
            if status < HTTPStatus.INTERNAL_SERVER_ERROR:
                break
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            return said
        told = dict(re.findall(r"<(Code|Message)>([^<]*)<", said.decode(errors="replace")))
        if told.get("Code") == "NoSuchKey" and method != "PUT" and not query:
            return None
        words = ": ".join(filter(None, (f"{status} {told.get('Code', '')}", told.get("Message"))))
        if region and region != self.options["s3-region"]:
            words += f" (the bucket is in the region {region})"
        doing = {"GET": "read", "PUT": "write to", "DELETE": "delete in"}[method]
        raise Failure(f"cannot {doing} the bucket {self.bucket}: {self.host} answers {words}")

    def _send(
        self, method: str, path: str, query: Mapping[str, str], body: bytes
    ) -> tuple[int, str, bytes]:
        import http.client  # noqa: PLC0415 - start-up time
        import ssl  # noqa: PLC0415

        asked = "&".join(f"{name}={quote(query[name], safe='')}" for name in sorted(query))
        headers = signed_headers(self.options, (method, self.host, path, asked), body, time.time())
        with _explained(f"reach {self.host}"):
            # Since Python 3.13, the default context refuses certificates that pgBackRest accepts.
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            if authority := self.options.get("storage-ca-file"):
                tls.load_verify_locations(authority)
            else:
                tls.load_default_certs()
            seconds = _S3_SECONDS[method]
            server = http.client.HTTPSConnection(self.host, timeout=seconds, context=tls)
            try:
                server.request(method, f"{path}?{asked}" if asked else path, body or None, headers)
                answer = server.getresponse()
                return answer.status, answer.getheader("x-amz-bucket-region", ""), answer.read()
            except http.client.HTTPException as error:
                raise OSError(repr(error)) from None
            finally:
                server.close()


def signed_headers(
    options: Mapping[str, str], request: tuple[str, str, str, str], body: bytes, now: float
) -> dict[str, str]:
    """The headers for a method, host, path and query, by Amazon's Signature Version 4."""
    method, host, path, query = request
    moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now))
    digest = hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": moment}
    if method == "PUT":  # a bucket with Object Lock takes no upload without a checksum
        checksum = hashlib.md5(body, usedforsecurity=False).digest()
        headers = {"content-md5": base64.b64encode(checksum).decode(), **headers}
    if "s3-token" in options:
        headers["x-amz-security-token"] = options["s3-token"]
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    canonical = "\n".join((method, path, query, lines, ";".join(headers), digest))
    scope = f"{moment[:8]}/{options['s3-region']}/s3/aws4_request"
    text = f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    signature = f"AWS4{options['s3-key-secret']}".encode()
    for part in (*scope.split("/"), text):
        signature = hmac.digest(signature, part.encode(), "sha256")
    who = f"Credential={options['s3-key']}/{scope},SignedHeaders={';'.join(headers)}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {who},Signature={signature.hex()}"}


class _SftpStorage:
    def __init__(self, options: Mapping[str, str]) -> None:
        self.host = options["sftp-host"]
        self.login = {
            "HostName": self.host,
            "Port": options["sftp-host-port"],
            "User": options["sftp-host-user"],
            "IdentityFile": f'"{options["sftp-private-key-file"]}"',
            "UserKnownHostsFile": f'"{options["sftp-known-host"]}"',
            **SSH_OPTIONS,
        }

    def names(self, folder: str) -> list[str]:
        said = self._run(f"read {folder}", [("cd", folder or "/"), ("ls -1a",)], may_lack=True)
        return sorted(set((said or "").splitlines()) - {".", ".."})

    def get(self, path: str) -> bytes | None:
        with tempfile.TemporaryDirectory() as here:
            self._run(f"read {path}", [("get", path, f"{here}/file")], may_lack=True)
            return _FolderStorage().get(f"{here}/file")

    def put(self, path: str, content: bytes) -> None:
        folder = os.path.dirname(path)
        new, doing = f"{folder}/.new-{os.urandom(4).hex()}", f"write to {folder}"
        parts = folder.split("/")
        above = [("-mkdir", "/".join(parts[:count])) for count in range(2, len(parts) + 1)]
        with tempfile.NamedTemporaryFile() as file:
            file.write(content)
            file.flush()
            self._run(doing, [*above, ("put -f", file.name, new)])
        try:
            self._run(doing, [("rename", new, path)])
        except Failure:  # not every server renames onto a file that exists
            old = f"{path}.former"
            self._run(doing, [("-rm", old), ("rename", path, old), ("rename", new, path)])

    def remove(self, path: str) -> None:
        self._run(f"delete {path}", [("rm", path)], may_lack=True)

    def _run(
        self, doing: str, commands: list[tuple[str, ...]], *, may_lack: bool = False
    ) -> str | None:
        """Run sftp's commands up to the first that fails; one that begins with a hyphen may."""
        script = ""
        for command, *paths in commands:
            quoted = ('"' + re.sub(r'(["\\])', r"\\\1", one) + '"' for one in paths)
            script += f"@{' '.join((command, *quoted))}\n"
        login = (f"-o{name}={value}" for name, value in self.login.items())
        words = ["sftp", "-F", "/dev/null", *login, "-b", "-", "repository"]
        done = run_tool(words, {**os.environ, "LC_ALL": "C.UTF-8"}, 120, script)
        if done.returncode == 0:
            return done.stdout
        lacks = re.search("No such file|not found|not a directory", done.stderr)
        if may_lack and lacks and done.returncode == 1:  # 255 is for the connection
            return None
        raise Failure(f"cannot {doing} on {self.host}: {reason_of(done)}")
