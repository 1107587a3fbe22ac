"""Applications that keep trying to log in while their server is not ready for them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg

LOG = logging.getLogger(__name__)


@contextmanager
def trying(query: str, *uris: str) -> Iterator[set[object]]:
    """Run the query again and again. Gives its first values, and `refused` if a server said no."""
    answers: set[object] = set()
    ended = threading.Event()

    def ask(uri: str) -> None:
        while not ended.wait(0.25):
            try:
                # The authority's file may be gone with the stack.
                with psycopg.connect(
                    uri, autocommit=True, connect_timeout=2, sslmode="require", sslrootcert=""
                ) as session:
                    answers.add(session.execute(query.encode()).fetchall()[0][0])
            except psycopg.Error as error:
                LOG.info("%s", error)
                if "pg_hba.conf rejects" in str(error) or "authentication failed" in str(error):
                    answers.add("refused")

    with ThreadPoolExecutor(len(uris)) as pool:
        asked = pool.map(ask, uris)
        try:
            yield answers
        finally:
            ended.set()
        list(asked)
