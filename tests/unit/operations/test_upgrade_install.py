"""What `upgrade --check` shows while a host installs the new version."""

from unittest.mock import MagicMock

from pgstead.engine.resource import Step
from pgstead.operations.upgrades.checks import Checks
from pgstead.waiting import under_way, waiting_for_command


def test_the_wait_names_the_step() -> None:
    shown = []

    def install() -> None:
        with waiting_for_command("db1", 60):
            shown.extend(one.work for one in under_way())

    checks = MagicMock(everyone=["postgres-1"], _changed=lambda _: (["packages"], []))
    checks.session.platform.update.return_value = [Step("install packages on db1", install)]
    checks.session.platform.reach().run().code = 0
    Checks._install(checks)
    assert "install packages on db1" in shown
