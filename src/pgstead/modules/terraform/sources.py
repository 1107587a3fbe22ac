"""Which module a configuration means, judged by its variables.

A URL does not tell: the standalone server and the Patroni member are two versions of one
repository, `kvm-postgres-server`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pydantic import BaseModel, ValidationError

from pgstead.spec import ModuleSource

_TERRAFORM = ("kvm-", "openstack-")
"""How the names of the Terraform modules begin."""


class _Misfits(NamedTuple):
    """How many keys a module does not know or lacks, and how many of these it does not know."""

    total: int
    unknown: int


def better_source(module: ModuleSource, models: Mapping[str, type[BaseModel]]) -> str | None:
    """The source that fits most of the variables, and knows more of them than the module's own.

    Of two that fit equally well, it is pgstead's module only if the module's own is one, too.
    """
    misfits = {name: _misfits(model, module.variables) for name, model in models.items()}
    is_ours = module.source in models and not module.source.startswith(_TERRAFORM)
    best = min(misfits, key=lambda name: (misfits[name], name.startswith(_TERRAFORM) == is_ours))
    own, fit = misfits.get(module.source), misfits[best]
    if own is not None and (own.unknown <= fit.unknown or own.total <= fit.total):
        return None
    return best if 2 * fit.total < len(module.variables) else None


def _misfits(model: type[BaseModel], variables: Mapping[str, object]) -> _Misfits:
    kinds = []
    try:
        model.model_validate(dict(variables))
    except ValidationError as error:
        kinds = [one["type"] for one in error.errors()]
    unknown = kinds.count("extra_forbidden")
    return _Misfits(unknown + kinds.count("missing"), unknown)
