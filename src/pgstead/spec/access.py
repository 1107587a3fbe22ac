"""Rules for who may connect to PostgreSQL, instead of lines of pg_hba.conf."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BeforeValidator, Field, create_model

from pgstead.spec.models import Model, Network, PostgresNames, one_or_many


class Rule(Model):
    """Lets roles connect to databases, from some networks."""

    roles: PostgresNames = Field((), description="Roles that it lets in. By default all.")
    databases: PostgresNames = Field((), description="Databases that it leads to. By default all.")
    by: Literal["password", "certificate"] = Field(
        "password",
        description=(
            "What a client shows: its password, or a certificate of the stack's authority with the"
            " role as its common name."
        ),
    )

    @property
    def networks(self) -> tuple[str, ...]:
        """Where clients connect from directly; none for anywhere."""
        return tuple(getattr(self, "from"))


if TYPE_CHECKING:
    AccessRule = Rule
else:  # a key that is a word of Python's own
    AccessRule = create_model(
        "AccessRule",
        __base__=Rule,
        __module__=__name__,
        __doc__=Rule.__doc__,
        **{
            "from": (
                Annotated[tuple[Network, ...], BeforeValidator(one_or_many)],
                Field(
                    (),
                    description=(
                        "Networks from which clients connect directly, e.g. 10.0.0.0/8. By default"
                        " any. Clients of a load balancer have its address: see allow_from there."
                    ),
                ),
            )
        },
    )


def shut_out(rules: Sequence[Rule], roles: Sequence[str]) -> Iterator[str]:
    """The roles that no rule lets in; none if there are no rules."""
    known = {role for rule in rules for role in rule.roles}
    if rules and all(rule.roles for rule in rules):
        yield from (role for role in dict.fromkeys(roles) if role not in known)
