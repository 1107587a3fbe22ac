"""Backups in a bucket with Object Lock: a real S3 server, over TLS, on loopback."""

import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from pgstead.clients.etcd import encoded
from support.backups import backed_up, refusal
from support.closed import trying
from support.members import members
from support.memory import beside_file
from support.s3 import WEED, locked_s3
from support.stack import stack_in

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed"),
]

ALONE = {"postgres": {"members": 1}, "etcd": {"members": 1}, "load_balancer": {"members": 0}}


@pytest.mark.guards_data
def test_a_bucket_brings_back_a_stack_that_was_lost(memory_folder: Path) -> None:
    with locked_s3(memory_folder / "s3") as bucket, stack_in(memory_folder, "t-backup-s3") as stack:
        settings = {"verify": False, "repository": {"s3": bucket.settings}}
        stack.write(ALONE, platform=beside_file(stack), backup=settings)
        stack.up()
        backed_up(stack)
        with psycopg.connect(stack.dsn(), autocommit=True) as session:
            before = datetime.now(UTC)
            session.execute("CREATE TABLE kept AS SELECT 42 AS id")
            stack.run("restore-point", str(stack.file), "here")
            after = datetime.now(UTC)
            session.execute("DROP TABLE kept")
        stack.run("backup", str(stack.file))
        bucket.process.send_signal(signal.SIGSTOP)
        with ThreadPoolExecutor(1) as pool:  # both wait for their time limits
            backup = pool.submit(stack.run, "backup", str(stack.file), code=1)
            assert "the repository did not answer" in refusal(stack, "--latest")
        # The short check, not the backup's own timeout.
        assert "timeout after 3000ms" in backup.result().stderr
        bucket.process.send_signal(signal.SIGCONT)
        for place in stack.root.rglob("*.log"):
            assert bucket.settings["secret"] not in place.read_text(errors="replace")
        passphrase = stack.folder / "passphrase"
        passphrase.write_text(stack.run("state", "passphrase", str(stack.file)).stdout)
        superuser = stack.dsn("--admin", "--with-password")
        stack.destroy()
        shutil.rmtree(stack.folder / ".pgstead")

        words = ("--from", "s3://backups", "--to-point", "here", "--yes")
        secret = ("--passphrase-file", str(passphrase))
        with trying("SELECT pg_walfile_name(pg_current_wal_lsn()) > '00000002'", superuser) as seen:
            done = stack.json("restore", str(stack.file), *words, *secret)
        assert seen - {True} == {"refused"}, "the empty server, on timeline 1, admitted a client"
        assert before < datetime.fromisoformat(done["reached"]) < after
        with psycopg.connect(stack.dsn()) as session:
            assert session.execute("SELECT id FROM kept").fetchone() == (42,)


@pytest.mark.exhaustive
def test_a_bucket_gives_back_what_was_deleted_from_etcd(own_folder: Path) -> None:
    keys = {
        "source": "etcd-server",
        "name": "keys",
        "ca": "own",
        "key_length": None,
        "authentication_bootstrap": {"bootstrap": True, "root_password": "${passwords.root}"},
        "cluster": {
            "initial_token": "keys",
            "initial_members": [{"name": "keys", "ip": "${modules.keys.ip}"}],
        },
    }
    with locked_s3(own_folder / "s3") as bucket, stack_in(own_folder, "t-etcd-s3") as stack:
        stack.write(
            certificate_authorities={"own": {}},
            passwords={"root": {}},
            modules={"keys": keys},
            backup={"repository": {"s3": bucket.settings}},
        )
        stack.up()
        client = members(stack).etcd
        client.call("/v3/kv/put", {"key": encoded("/kept"), "value": encoded("here")})
        (found,) = stack.json("backup", str(stack.file))
        assert found["taken"][-1]["stored"] > 0
        client.delete_key("/kept")
        stack.run("etcd", "restore", str(stack.file), "--latest", "--yes")
        assert [one.value for one in members(stack).etcd.range("/kept")] == ["here"]
        for place in stack.root.rglob("*.log"):
            assert bucket.settings["secret"] not in place.read_text(errors="replace")
