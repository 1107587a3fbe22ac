"""loop DRIVER SNIPPET: an application in Python."""

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Any

Run = Callable[[str], Any]


def libpq(names: dict[str, Any]) -> Run:
    held: list[Any] = []

    def run(statement: str) -> Any:
        if not held or held[0].closed:
            held[:] = [names["connect"]()]
        with held[0].transaction():
            return held[0].execute(statement).fetchone()[0]

    return run


def sqlalchemy(names: dict[str, Any]) -> Run:
    def run(statement: str) -> Any:
        with names["engine"].begin() as connection:
            return connection.exec_driver_sql(statement).scalar()

    return run


def django(names: dict[str, Any]) -> Run:
    from django import conf, db  # noqa: PLC0415 - only this application has it

    conf.settings.configure(DATABASES=names["DATABASES"])

    def run(statement: str) -> Any:
        db.close_old_connections()  # as at the start of a request
        with db.connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchone()[0]

    return run


def asyncpg(names: dict[str, Any]) -> Run:
    runner = asyncio.Runner()

    async def pool() -> Any:
        url = os.environ["DATABASE_URL"]
        return await names["asyncpg"].create_pool(url, connect=names["connect"], min_size=0)

    made = runner.run(pool())
    return lambda statement: runner.run(made.fetchval(statement))


def main() -> None:
    names: dict[str, Any] = {}
    exec(sys.argv[2], names)
    run = globals()[sys.argv[1]](names)
    for line in sys.stdin:
        try:
            answer = f"ok {run(line)}"
        except Exception as error:  # noqa: BLE001 - the test judges it
            answer = " ".join(f"error {error!r}".split())
        print(answer, flush=True)  # noqa: T201


main()
