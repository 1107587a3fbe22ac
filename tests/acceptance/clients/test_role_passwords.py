"""Clients move to a second login and to a new metrics password; the former ones then end."""

from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest
import yaml

from support.leavers import ask, assert_ended, assert_unanswered, follow, scrape
from support.members import members
from support.stack import Stack
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.databases, pytest.mark.timeout(600)]


@pytest.mark.exhaustive
def test_a_former_login_and_metrics_password_work_until_the_next_up(stack: Stack) -> None:
    balancer = {"members": 1, "metrics": {}, "pooler": {"mode": "transaction"}}
    require(stack, load_balancer=balancer, postgres={"roles": {"mail": {}}})
    (job,) = yaml.safe_load(stack.run("metrics", "--scrape").stdout)["scrape_configs"]
    address, file = job["static_configs"][0]["targets"][0], Path(job["basic_auth"]["password_file"])
    former, ca = file.read_text(), Path(job["tls_config"]["ca_file"]).read_text()
    pooled = stack.dsn("--role=mail", "--pooled", "--with-password")
    ask(pooled, "alter role mail set search_path = 'a b', public")
    ask(pooled, "alter role mail in database app set work_mem = '7MB'")

    roles = {"mail-2": {"acts_as": "mail"}}
    said = follow(
        stack, {"postgres": {"roles": roles}, "passwords": {"metrics": {"generation": 2}}}
    )
    assert "Prometheus needs a new metrics password" in said
    assert file.read_text() != former
    for password in (former, file.read_text()):
        scrape(address, password, ca)
    second = stack.dsn("--role=mail-2", "--pooled", "--with-password")
    seen = "select array[user::text, current_setting('search_path'), current_setting('work_mem')]"
    assert ask(second, seen) == ["mail", '"a b", public', "7MB"]

    with ExitStack() as opened:
        sessions = [
            opened.enter_context(closing(psycopg.connect(pooled, autocommit=True, **place)))
            for place in (
                {},
                *(
                    {"host": one.address, "port": one.port}
                    for one in members(stack).postgres.values()
                ),
            )
        ]
        said = follow(stack, {"postgres": {"roles": {"mail": {"login": False}}}})
        for words in ("mail on postgres-1", "mail on postgres-2", "pooled connection of role mail"):
            assert words in said
        assert_unanswered(sessions[0])
        for session in sessions[1:]:
            assert_ended(session)
    assert ask(stack.dsn("--role=mail"), "select session_user::text") == "mail-2"
    scrape(address, file.read_text(), ca)
    with pytest.raises(OSError, match="401"):
        scrape(address, former, ca)
    require(stack, postgres={"roles": {name: {"drop": True} for name in ("mail", "mail-2")}})
    assert stack.plan() == {}
