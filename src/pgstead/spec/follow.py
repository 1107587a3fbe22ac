"""`cluster.postgres.follow`: the PostgreSQL that a new cluster starts as a copy of."""

from __future__ import annotations

from pydantic import Field, model_validator

from pgstead.spec.models import Line, Model, Secret

AT = ("cluster", "postgres", "follow")


class Follow(Model):
    """The other site: one of `stack` and `url`."""

    stack: Line | None = Field(
        None,
        min_length=1,
        description="Path of the other site's stack file, from this file's folder.",
    )
    url: Secret | None = Field(
        None,
        description="A superuser's URL of any PostgreSQL of the same version, e.g. ${env:OLD}.",
    )
    ca: str | None = Field(
        None,
        description="With `url`: the authority of its certificates in PEM, e.g. ${file:old.crt}.",
    )

    @model_validator(mode="before")
    @classmethod
    def _mapping(cls, given: object) -> object:
        if isinstance(given, str):
            raise ValueError('expected {stack: PATH}, {url: "${env:NAME}"} or false')  # noqa: TRY004
        return given

    @model_validator(mode="after")
    def _one(self) -> Follow:
        if (self.stack is None) == (self.url is None):
            raise ValueError("needs either stack or url")
        if self.ca is not None and self.url is None:
            raise ValueError("ca belongs to url; pgstead knows the authority of a stack")
        return self
