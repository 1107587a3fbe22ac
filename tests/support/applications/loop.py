"""loop DRIVER SNIPPET: an application in Python."""

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Any

Loop = tuple[Callable[[str], Any], Callable[[str, str], None]]
"""What runs a statement, and what runs a statement once for a key."""


def libpq(names: dict[str, Any]) -> Loop:
    held: list[Any] = []

    def run(statement: str) -> Any:
        if not held or held[0].closed:
            held[:] = [names["connect"]()]
        with held[0].transaction():
            return held[0].execute(statement).fetchone()[0]

    return run, lambda key, sql: names["run_once"](key, lambda connection: connection.execute(sql))


def sqlalchemy(names: dict[str, Any]) -> Loop:
    def run(statement: str) -> Any:
        with names["engine"].begin() as connection:
            return connection.exec_driver_sql(statement).scalar()

    def run_once(key: str, statement: str) -> None:
        names["run_once"](key, lambda connection: connection.exec_driver_sql(statement))

    return run, run_once


def django(names: dict[str, Any]) -> Loop:
    from django import conf, db  # noqa: PLC0415 - only this application has it

    conf.settings.configure(DATABASES=names["DATABASES"])

    def run(statement: str) -> Any:
        db.close_old_connections()  # as at the start of a request
        with db.connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchone()[0]

    return run, lambda key, sql: names["run_once"](key, lambda cursor: cursor.execute(sql))


def asyncpg(names: dict[str, Any]) -> Loop:
    runner = asyncio.Runner()

    async def pool() -> Any:
        url = os.environ["DATABASE_URL"]
        return await names["asyncpg"].create_pool(url, connect=names["connect"], min_size=0)

    made = runner.run(pool())

    def run_once(key: str, statement: str) -> None:
        runner.run(names["run_once"](made, key, lambda connection: connection.execute(statement)))

    return lambda statement: runner.run(made.fetchval(statement)), run_once


def main() -> None:
    names: dict[str, Any] = {}
    exec(sys.argv[2], names)
    run, run_once = globals()[sys.argv[1]](names)
    for line in sys.stdin:
        try:
            if line.startswith("once "):
                run_once(*line.split(" ", 2)[1:])
                answer = "ok done"
            else:
                answer = f"ok {run(line)}"
        except Exception as error:  # noqa: BLE001 - the test judges it
            answer = " ".join(f"error {error!r}".split())
        print(answer, flush=True)  # noqa: T201


main()
