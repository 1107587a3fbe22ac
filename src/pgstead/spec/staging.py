"""The key `staging`: what makes a stack a staging copy of another one."""

from __future__ import annotations

from pydantic import Field

from pgstead.spec.models import Line, Location, Model, PostgresName


class Staging(Model):
    """A staging copy, as `pgstead restore --as` writes it. It has no backups of its own."""

    of: Line = Field(description="The name of the stack whose backups it gets its data from.")
    masks: dict[PostgresName, Location] = Field(
        {},
        description=(
            "SQL files by the database in which they run, e.g. {app: mask.sql}. They run before"
            " anybody can log in, also in each refresh."
        ),
    )
    mask_role: PostgresName | None = Field(
        None,
        description=(
            "The role that runs these files. By default each database's owner, unless that is a"
            " superuser."
        ),
    )
