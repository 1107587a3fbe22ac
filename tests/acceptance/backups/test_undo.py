"""`pgstead undo`, and `restore` of a table or a database, as a user runs them."""

from __future__ import annotations

import json
import re
import shlex
import stat
import subprocess
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

import pgstead
from pgstead.clusters.imports.sides import Database
from pgstead.clusters.undo import disks
from support.backups import execute, now
from support.killed_undo import undo_despite_kills
from support.stack import COMMAND, Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

ORDERS = (
    "CREATE TABLE orders (id int PRIMARY KEY, price int, visits int DEFAULT 0)",
    "INSERT INTO orders SELECT n, n FROM generate_series(1, 2000) n",
)


@pytest.mark.guards_data
def test_an_update_is_found_and_undone_and_a_refusal_offers_the_old_table(
    stack: Stack, uri: str
) -> None:
    stack.run("backup", str(stack.file))
    execute(uri, *ORDERS, "UPDATE orders SET price = 0")
    execute(uri, "UPDATE orders SET price = -1 WHERE id <= 5", "UPDATE orders SET visits = 1")
    listed = stack.run("undo", str(stack.file), "--since", "10 minutes ago").stdout
    _, mistake = re.findall(r"(\d+) +[\d: -]+ app +updated 2,000 rows of public.orders", listed)[:2]
    assert "add --dry-run" in stack.run("undo", str(stack.file), mistake, code=2).stderr

    saved = stack.file.with_name("conflicts.jsonl")
    done = stack.run("undo", str(stack.file), mistake, "--yes", "--save-conflicts", str(saved))
    assert "1,995 rows get their former price; 5 stay as they are" in done.stderr
    assert "id = 6: price 0 -> 6" in done.stderr
    assert execute(uri, "SELECT count(*) FROM orders WHERE (price, visits) = (id, 1)") == [1995]
    conflicts = [json.loads(line) for line in saved.read_text().splitlines()]
    assert [(one["before"]["price"], one["now"]["price"]) for one in conflicts] == [
        (str(n), "-1") for n in range(1, 6)
    ]
    assert stat.S_IMODE(saved.stat().st_mode) == 0o600
    listed = stack.json("undo", str(stack.file), "--table", "orders")
    assert listed[0]["undoes"] == int(mistake)
    assert [one["undone_by"] for one in listed if one["id"] == int(mistake)] == [listed[0]["id"]]
    assert "cannot be created" in stack.run(*done.args[-6:], code=2).stderr
    assert "undo" in [entry["command"] for entry in stack.json("history", str(stack.file), "--all")]

    execute(uri, "ALTER TABLE orders ADD note text")
    refused = stack.run("undo", str(stack.file), mistake, "--yes", code=1).stderr
    assert "the columns of public.orders were changed since" in refused
    (offer,) = re.findall(r"`pgstead (restore .*)`", refused)
    back = stack.json(*shlex.split(offer), "--yes")
    assert (back["applied"], back["tables"]) == (True, {f"public.orders_{mistake}": 2000})
    assert execute(uri, f"SELECT count(*) FROM orders_{mistake} WHERE price = id") == [2000]


@pytest.mark.exhaustive
def test_a_column_that_each_write_changes_is_kept(stack: Stack, uri: str) -> None:
    execute(uri, *(statement.replace("orders", "items") for statement in ORDERS))
    stack.run("backup", str(stack.file))
    execute(uri, "UPDATE items SET price = 0, visits = visits + 1")
    execute(uri, "UPDATE items SET visits = visits + 1 WHERE id <= 5")
    mistake = stack.json("undo", str(stack.file), "--table", "items")[1]["id"]
    words = ("undo", str(stack.file), str(mistake))
    assert "--keep-column visits" in stack.run(*words, "--dry-run").stderr
    assert "vists" in stack.run(*words, "--yes", "--keep-column", "vists", code=2).stderr
    stack.run(*words, "--yes", "--keep-column", "visits")
    rows = "SELECT count(*) FROM items WHERE price = id GROUP BY visits ORDER BY visits"
    assert execute(uri, rows) == [1995, 5]


@pytest.mark.exhaustive
def test_a_dropped_database_is_looked_at_and_comes_back_despite_kills(
    stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in stack._environment().items():
        monkeypatch.setenv(name, value)
    admin = stack.dsn("--admin", "--with-password")
    shop = make_conninfo(admin, dbname="shop")
    execute(admin, "CREATE DATABASE shop")
    execute(shop, *ORDERS)
    stack.run("backup", str(stack.file))
    moment = now()
    execute(admin, "DROP DATABASE shop")
    library = pgstead.open(stack.file)
    (drop,) = (one for one in library.transactions() if one.what == "dropped database shop")

    words = ("restore", str(stack.file), "--to", moment, "--database", "shop", "--look")
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen((*COMMAND, *words), text=True, **pipes) as looking:
        assert looking.stdout is not None
        with psycopg.connect(shlex.split(looking.stdout.readline())[1]) as copy:
            assert copy.execute("SELECT count(*) FROM orders").fetchone() == (2000,)
        _, said = looking.communicate("yes\n")
    assert (looking.returncode, "Nothing was changed" in said) == (0, True)
    assert not library.undo(drop.id, dry_run=True).applied
    measure = disks._disks

    def full_on_standby(server: Database, folders: list[str]) -> dict[str, tuple[str, int]]:
        found = measure(server, folders)
        if server.value("SELECT pg_is_in_recovery()"):
            return {folder: (mount, 1 << 20) for folder, (mount, _) in found.items()}
        return found

    with monkeypatch.context() as patched:
        patched.setattr(disks, "_disks", full_on_standby)
        with pytest.raises(pgstead.Refused, match=r"on postgres-\d's disk /"):
            library.undo(drop.id)

    def is_still_gone() -> None:
        assert execute(admin, "SELECT datname FROM pg_database WHERE datname = 'shop'") == []

    undo_despite_kills(stack, drop.id, "", is_still_gone)
    assert library.bring_back(database="shop", new_name="again", to=moment).applied
    with pytest.raises(pgstead.Refused, match="exists"):
        library.undo(drop.id)
    names = "SELECT datname FROM pg_database WHERE oid >= 16384 ORDER BY 1"
    assert execute(admin, names) == ["again", "app", "shop"]
    for name in ("again", "shop"):
        assert execute(make_conninfo(admin, dbname=name), "SELECT count(*) FROM orders") == [2000]
        execute(admin, f"DROP DATABASE {name}")
