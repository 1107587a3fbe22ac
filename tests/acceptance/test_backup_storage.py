"""Single files in a folder, on a real S3 server and on a real SFTP server; no stack."""

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.storage import Storage
from pgstead.modules.backups.pgbackrest import access
from pgstead.operations.backups.places import Place, opened_here
from pgstead.spec.backup import Repository
from support.s3 import ADDRESS, READER, WEED, Bucket, locked_s3
from support.sftp import SSHD, key, sftp

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@contextmanager
def opened(**repository: Any) -> Iterator[Storage]:
    with opened_here(Place("", access(Repository.model_validate(repository)))) as storage:
        yield storage


@pytest.fixture(scope="module")
def bucket(folder: Path) -> Iterator[Bucket]:
    if WEED is None:
        pytest.skip("weed (SeaweedFS) is not installed")
    with locked_s3(folder / "s3") as made:
        yield made


def keeps_files(storage: Storage, top: str) -> None:
    assert storage.names(top) == []
    assert storage.get(f"{top}/a b+ä/state") is None
    storage.put(f"{top}/a b+ä/state", b"first")
    storage.put(f"{top}/a b+ä/state", bytes(range(256)))
    storage.put(f"{top}/.hidden", b"x")
    assert storage.get(f"{top}/a b+ä/state") == bytes(range(256))
    assert storage.names(top) == [".hidden", "a b+ä"]
    assert storage.names(f"{top}/a b+ä") == ["state"]
    assert storage.names(f"{top}/.hidden") == []
    for _ in range(2):
        storage.remove(f"{top}/.hidden")
    assert storage.names(top) == ["a b+ä"]


@pytest.mark.guards_data
def test_a_folder_keeps_files(tmp_path: Path) -> None:
    with opened(folder=str(tmp_path)) as storage:
        keeps_files(storage, f"{tmp_path}/new")


@pytest.mark.guards_data
def test_a_bucket_keeps_files(bucket: Bucket) -> None:
    with opened(s3=bucket.settings) as storage:
        keeps_files(storage, "/pgstead/shop")


@pytest.mark.guards_data
@pytest.mark.skipif(SSHD is None, reason="no sshd: apt-get install openssh-server")
def test_only_the_known_sftp_server_keeps_files(own_folder: Path) -> None:
    own_folder.chmod(0o755)
    with sftp(own_folder / "sftp") as server:
        server["private_key"] = (own_folder / "sftp/client").read_text()
        server["host_keys"] = (own_folder / "sftp/host-keys").read_text()
        with opened(sftp=server) as storage:
            keeps_files(storage, f"{server['path']}/shop")
        server["host_keys"] = key(own_folder / "another")
        with opened(sftp=server) as storage, pytest.raises(Failure, match="Host key verification"):
            storage.names(server["path"])


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"secret": "another secret"}, "cannot read the bucket backups: .* 403 SignatureDoesNot"),
        ({"key": READER}, "cannot write to the bucket backups: .* 403 AccessDenied"),
        ({"bucket": "missing"}, "cannot read the bucket missing: .* 404 NoSuchBucket"),
        ({"ca_certificate": None}, "certificate verify failed"),
    ],
)
def test_a_bucket_that_refuses_says_why(bucket: Bucket, wrong: dict[str, Any], said: str) -> None:
    def use(storage: Storage) -> None:
        storage.names("/pgstead")
        storage.put("/pgstead/file", b"x")

    with opened(s3=bucket.settings | wrong) as storage, pytest.raises(Failure, match=said):
        use(storage)


class Redirecting(BaseHTTPRequestHandler):
    """Answers as Amazon does for a bucket of another region."""

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.send_response(301)
        self.send_header("x-amz-bucket-region", "eu-west-1")
        self.end_headers()
        self.wfile.write(b"<Error><Code>PermanentRedirect</Code></Error>")

    do_GET = do_PUT  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


def test_a_redirect_is_a_failure(bucket: Bucket, folder: Path) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "s3/server.crt", folder / "s3/server.key")
    with HTTPServer((ADDRESS, 0), Redirecting) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        settings = bucket.settings | {"endpoint": f"https://{ADDRESS}:{server.server_port}"}
        said = r"301 PermanentRedirect \(the bucket is in the region eu-west-1"
        try:
            with opened(s3=settings) as storage:
                with pytest.raises(Failure, match=said):
                    storage.put("/pgstead/state", b"x")
                with pytest.raises(Failure, match=said):
                    storage.names("/pgstead")
        finally:
            server.shutdown()


@pytest.mark.exhaustive
def test_a_bucket_lists_more_than_one_page(bucket: Bucket) -> None:
    names = [f"{number:04}" for number in range(1100)]
    with opened(s3=bucket.settings) as storage:
        for name in names:
            storage.put(f"/many/{name}", b"x")
        assert storage.names("/many") == names
