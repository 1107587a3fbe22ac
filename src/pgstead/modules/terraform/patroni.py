"""The Terraform module for a Patroni member, in both of its forms.

Until 2025 it issued its certificates, from `postgres.ca` and `postgres.certificate`, and had
`patroni.synchronous_node_count`. Its later form is that of `patroni-server`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any, Literal, Self, cast

from pydantic import Field, model_validator

from pgstead.modules.parts.certificates import AuthorityName, SigningAuthority
from pgstead.modules.parts.model import AnyAddress, Hours, Many, MaybeLine
from pgstead.modules.patroni_server.variables import Patroni, PatroniServer, Postgres
from pgstead.modules.terraform.kvm import KvmGuest
from pgstead.spec import Line, Model, Problems
from pgstead.spec.source import TreePath, dotted

SPELLINGS: Mapping[tuple[str, ...], tuple[str, ...]] = MappingProxyType(
    {
        ("ca",): ("postgres", "ca"),
        ("organization",): ("postgres", "certificate", "organization"),
        ("certificate_validity_period",): ("postgres", "certificate", "validity_period"),
        ("certificate_early_renewal_period",): ("postgres", "certificate", "early_renewal_period"),
        ("patroni", "synchronous_settings", "synchronous_node_count"): (
            "patroni",
            "synchronous_node_count",
        ),
    }
)
"""Variables of `patroni-server`, each with this module's other name for it."""


class ServerCertificate(Model):
    """The certificates that `postgres.ca` signs."""

    domains: Many[Line] = Field(
        default=(), description="More names for the server's certificate, as certificate_names."
    )
    extra_ips: Many[AnyAddress] = Field(
        default=(), description="More addresses for the server's certificate."
    )
    organization: MaybeLine = Field(default=None, description="Another name of organization.")
    validity_period: Hours | None = Field(
        default=None, description="Another name of certificate_validity_period, in hours."
    )
    early_renewal_period: Hours | None = Field(
        default=None, description="Another name of certificate_early_renewal_period, in hours."
    )


class KvmPostgres(Postgres):
    """PostgreSQL of the cluster, and the authority that signs its certificates."""

    ca: AuthorityName | SigningAuthority | None = Field(
        default=None, description="Another name of `ca`."
    )
    certificate: ServerCertificate = Field(
        default_factory=ServerCertificate, description="The certificates that `ca` signs."
    )


class KvmPatroni(Patroni):
    """Patroni, with the number of synchronous standbys among its own keys."""

    synchronous_node_count: int | None = Field(
        default=None,
        ge=1,
        description="Another name of synchronous_settings.synchronous_node_count.",
    )


class KvmPatroniServer(KvmGuest, PatroniServer):
    """Variables of the module `kvm-patroni-server`."""

    source: Literal["kvm-patroni-server"] = Field(
        default="kvm-patroni-server", description="The module."
    )
    postgres: KvmPostgres = Field(description="PostgreSQL.")
    patroni: KvmPatroni = Field(description="Patroni.")

    @property
    def authority_key(self) -> str | None:
        """The variable that names the authority of its certificates, if one does."""
        return super().authority_key if self.postgres.ca is None else "postgres.ca"

    def translated(self) -> PatroniServer:
        """This module's variables, translated to those of `patroni-server`."""
        found = _narrowed(self, PatroniServer).model_copy(
            update={
                "postgres": _narrowed(self.postgres, Postgres),
                "patroni": _narrowed(self.patroni, Patroni),
            }
        )
        for ours, theirs in SPELLINGS.items():
            if (value := _given(self, theirs)) is not None:
                found = _with(found, ours, value)
        certificate = self.postgres.certificate
        names = (*self.certificate_names, *certificate.domains, *certificate.extra_ips)
        return _with(found, ("certificate_names",), names)

    @model_validator(mode="after")
    def _forms_agree(self) -> Self:
        if found := tuple(self._conflicts()):
            raise Problems(found)
        return self

    def _conflicts(self) -> Iterator[tuple[TreePath, str]]:
        for ours, theirs in SPELLINGS.items():
            one, other = _given(self, ours), _given(self, theirs)
            if one is not None and other is not None and one != other:
                yield theirs, f"is another name of {dotted(ours)}, but differs: give one of them"
        if self.authority_key is None and self.postgres.certificate != ServerCertificate():
            words = "needs postgres.ca; without it, postgres.server_certificate is used as it is"
            yield ("postgres", "certificate"), words


def _narrowed[M: Model](variables: Model, model: type[M]) -> M:
    """Checked variables without the keys that their class adds to `model`."""
    values = {name: getattr(variables, name) for name in model.model_fields}
    written = variables.model_fields_set & values.keys()
    return cast("M", model.model_construct(written, **values))


def _given(variables: Any, path: tuple[str, ...]) -> Any:
    """The value that the stack file has at a path; None if it has none."""
    for key in path:
        if key not in variables.model_fields_set:
            return None
        variables = getattr(variables, key)
    return variables


def _with[M: Model](variables: M, path: tuple[str, ...], value: object) -> M:
    key, below = path[0], path[1:]
    changed = _with(getattr(variables, key), below, value) if below else value
    return variables.model_copy(update={key: changed})
