"""Certificate authorities, and the certificates that they sign."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from datetime import datetime, timedelta
from typing import Any

from pgstead.certificates import (
    Authority,
    CertificateRequest,
    KeyPair,
    check_authority,
    derive_authority,
    due,
    end_of,
    issue,
    make_authority,
    matches,
    read,
)
from pgstead.certificates.types import LIFETIME_HOURS, RESERVE_HOURS, UNATTENDED_HOURS
from pgstead.certificates.verification import for_strict_verifiers
from pgstead.engine.secrets import trust
from pgstead.engine.secrets.rotation import organization
from pgstead.engine.secrets.rows import Row, Rows
from pgstead.errors import SpecError, StateError


class Authorities:
    """Authorities by name: a user's own, or created when first needed and stored in `rows`."""

    def __init__(self, rows: Rows, now: datetime, rotation: int = 1) -> None:
        self._rows, self._now, self._rotation = rows, now, rotation
        self._wanted: dict[str, Authority] = {}
        self._untried: dict[str, Authority] = {}
        """The user's own authorities, by certificate, until strict verification was tried."""
        self._requests: dict[str, CertificateRequest] = {}
        self._steps: dict[str, trust.RotationStep] = {}
        self._expiring: dict[str, None] = {}
        self._short: dict[str, datetime] = {}
        """When certificates end that would not outlast a stack which nobody touches."""
        self._parents: dict[str, str] = {}
        """For each internal authority, the name of the one that it belongs to."""
        self._stored = rows.of_kind("trust")
        """What machines trusted before this run."""

    def get(self, name: str, source: Authority | int = 1) -> Authority:
        """See `modules.base.Materials.authority`."""
        if isinstance(source, Authority):
            # White space at the ends makes no difference.
            given = replace(source, certificate=f"{source.certificate.strip()}\n")
            if self._wanted.get(name) != given:
                check_authority(name, given)
                self._wanted[name] = given
                if given.key:
                    self._untried[given.certificate] = given
        if name not in self._wanted:
            place = name if source == 1 else f"{name}/{source}"
            if self._rotation > 1:
                place += f"/rotation-{self._rotation}"
            row = self._rows.get(f"authority/{place}", lambda: self._make(name))
            self._wanted[name] = Authority(row["certificate"], row["key"])
        return self._wanted[name]

    def internal(self, name: str) -> str:
        """See `modules.base.Materials.internal_authority`."""
        internal = f"{name}/internal"
        if internal not in self._parents:
            parent = self.get(name)
            place = f"internal-authority/{read(parent.certificate).fingerprint}"
            row = self._rows.get(place, lambda: asdict(derive_authority(parent)))
            self._wanted[internal] = Authority(row["certificate"], row["key"])
            self._parents[internal] = name
        return internal

    def _make(self, name: str) -> Row:
        made = make_authority(name, organization(self._rotation), now=self._now)
        return {"certificate": made.certificate, "key": made.key}

    def certificates(self) -> dict[str, str]:
        """The certificates of all authorities in use, by name."""
        return {name: one.certificate for name, one in self._wanted.items()}

    def keys(self) -> set[str]:
        """The private keys of all authorities in use."""
        return {one.key for one in self._wanted.values() if one.key}

    def certificate(self, request: CertificateRequest) -> KeyPair:
        """The stored certificate of that name, or a new one.

        Its `ca` holds two authorities while one is being replaced (`engine.secrets.trust`).
        """
        self._check_single(request)
        name = f"certificate/{request.name}"
        kept = self._rows.find(name)
        step = self._step(request.authority, kept)
        signer = self._signer(request, step, kept)
        if kept is None or signer.key or step.action is not trust.RotationAction.TRUST:
            row = _kept_or_issued(kept, request, signer, self._now)
        else:
            row = kept  # we do not have the old authority's key; the next step signs it again
        self._rows.keep(name, row)
        known_as = self._parents.get(request.authority, request.authority)
        if warning := _caution(row["certificate"], known_as, signer, self._now):
            self._expiring[warning] = None
        elif due(row["certificate"], UNATTENDED_HOURS, self._now):
            self._short[request.name] = read(row["certificate"]).not_after
        bundle = "".join(step.bundle)
        strict = "".join(self._for_strict_verifiers(each, request) for each in step.bundle)
        return KeyPair(row["certificate"], row["key"], bundle, "" if strict == bundle else strict)

    def _for_strict_verifiers(self, certificate: str, request: CertificateRequest) -> str:
        """What stands for an authority. It is stored, since a replaced one has no key any more."""
        place = f"remembered/strict-authority/{read(certificate).fingerprint}"
        given = self._untried.pop(certificate, None) if request.server else None
        if given and self._rows.find(place) is None:
            restated = for_strict_verifiers(given, request)
            if restated != certificate:
                self._rows.keep(place, {"value": restated})
        self._rows.ask(place)
        row = self._rows.find(place)
        return str(row["value"]) if row else certificate

    def once(self, request: CertificateRequest, trusted: str) -> KeyPair:
        """A certificate that is not stored, signed by an authority in `trusted` whose key we have.

        Raises `SpecError` if there is none.
        """
        for name, one in self._wanted.items():
            if one.key and one.certificate.strip() in trusted:
                return issue(replace(request, authority=name), one, now=self._now)
        raise SpecError(
            f"the key of the certificate authority is needed to sign {request.name}",
            hint="add its `key` in `certificate_authorities`, or sign where that key is kept",
        )

    def _check_single(self, request: CertificateRequest) -> None:
        if self._requests.setdefault(request.name, request) != request:
            raise StateError(
                f"two modules need different certificates with the same name, {request.name!r}",
                hint="change the name of one of the modules",
            )

    # -- replacing an authority

    def _step(self, name: str, kept: Row | None) -> trust.RotationStep:
        """The current step of replacing this authority; it stays the same during a run."""
        place = f"trust/{name}"
        if name not in self._steps:
            wanted = self.get(name).certificate
            row = self._rows.find(place)
            now = trust.Trust.parse(row) if row else self._former(name, kept)
            if all(due(one, 0, self._now) for one in now.signers):
                now = trust.Trust.only(wanted)  # nothing connects that the steps could protect
            self._steps[name] = trust.next_rotation_step(now, wanted)
            self._rows.keep(place, self._steps[name].begun.row())
        return self._steps[name]

    def _former(self, name: str, kept: Row | None) -> trust.Trust:
        """What is trusted if an authority has a new name: the same as under its old name.

        Where machines run without an internal authority, it takes over from its parent.
        """
        if kept is None:
            row = self._stored.get(self._parents.get(name, name))
            return trust.Trust.parse(row) if row else trust.Trust.only(self.get(name).certificate)
        known = map(trust.Trust.parse, self._rows.of_kind("trust").values())
        before = next((one for one in known if kept["ca"] in one.signers), None)
        return before or trust.Trust.only(kept["ca"])

    def _signer(
        self, request: CertificateRequest, step: trust.RotationStep, kept: Row | None
    ) -> Authority:
        """The authority that signs; an existing certificate keeps its own as long as possible."""
        wanted = self.get(request.authority)
        if wanted.certificate in step.signers:
            return wanted
        former = [self._known(certificate) for certificate in step.signers]
        if kept is not None:
            return next((one for one in former if one.certificate == kept["ca"]), former[0])
        signer = next((one for one in former if one.key), None)
        if signer is None:
            raise SpecError(
                f"{request.name} is new, and needs a certificate by the old certificate authority"
                f" {request.authority!r}, which is being replaced and whose key is missing",
                hint="remove the new parts from the stack file until the authority is replaced",
            )
        return signer

    def _known(self, certificate: str) -> Authority:
        """An authority that is in use, with its key if we have it."""
        for kind in ("authority", "internal-authority"):
            for name, row in self._rows.of_kind(kind).items():
                if row["certificate"] == certificate:
                    self._rows.ask(f"{kind}/{name}")
                    return Authority(certificate, row["key"])
        given = (one for one in self._wanted.values() if one.certificate == certificate)
        return next(given, Authority(certificate))

    def is_trusted(self, certificate: str) -> bool:
        """Whether an earlier run has brought this authority to every machine."""
        return any(certificate in row["trusted"] for row in self._stored.values())

    def mark_trusted(self) -> None:
        """Record that every machine has completed this run's steps; saved at once."""
        stages = self._steps.items()
        self._rows.write({f"trust/{name}": step.done.row() for name, step in stages})

    def left_to_do(self) -> tuple[str, ...]:
        """What the user has to do next to replace an authority."""
        return self._left(internal=False) or self._left(internal=True)

    def goes_on(self) -> bool:
        """Whether steps are left, and only of internal authorities: users have no part in them."""
        return bool(self._left(internal=True)) and not self._left(internal=False)

    def rotates(self) -> bool:
        """Whether this run takes a step of replacing an authority that users' clients know."""
        return bool(self._public_actions() - {trust.RotationAction.NONE})

    def signs_anew(self) -> bool:
        """Whether an authority that users' clients know is replaced by another in this run."""
        return trust.RotationAction.SIGN in self._public_actions()

    def _public_actions(self) -> set[trust.RotationAction]:
        return {step.action for name, step in self._steps.items() if name not in self._parents}

    def _left(self, *, internal: bool) -> tuple[str, ...]:
        found = (
            trust.internal_after(self._parents[name], step.action)
            if internal
            else trust.after(name, step.action)
            for name, step in self._steps.items()
            if (name in self._parents) == internal
        )
        return tuple(filter(None, found))

    @property
    def warnings(self) -> tuple[str, ...]:
        """Which authorities are being replaced, and what expires too soon."""
        found = (self._replacing(name, step) for name, step in self._steps.items())
        return (*filter(None, found), *self._expiring, *_too_short(self._short))

    def _replacing(self, name: str, step: trust.RotationStep) -> str | None:
        if (parent := self._parents.get(name)) is None:
            return trust.before(name, step.action)
        beside = self._steps.get(parent)
        if beside is not None and beside.action is step.action:
            return None  # they are replaced together
        return trust.internal_before(parent, step.action)


_WORTHWHILE = timedelta(hours=1)
"""Certificates are not renewed for less than this, when their authority is about to expire."""

_LAST_HOURS = 30 * 24
"""So long before a certificate expires, it is an error that its authority has no key."""


def _kept_or_issued(
    kept: dict[str, Any] | None, request: CertificateRequest, authority: Authority, now: datetime
) -> dict[str, Any]:
    """The stored row, or a new one if request or authority changed, or it expires soon."""
    if kept is not None and _fits(kept, request, authority):
        if _cannot_sign(authority, kept["certificate"], now):
            return kept
        same = kept["hours"] == request.validity_hours
        if same and not _is_due(kept["certificate"], request, now):
            return kept
        gained = end_of(request, authority, now) - read(kept["certificate"]).not_after
        if same and gained < _WORTHWHILE:
            return kept
    pair = issue(request, authority, now=now)
    return {
        "certificate": pair.certificate,
        "key": pair.key,
        "ca": pair.ca,
        "hours": request.validity_hours,
    }


def _cannot_sign(authority: Authority, certificate: str, now: datetime) -> bool:
    """Whether a renewal would fail, and with it every command, although a warning is enough."""
    if due(authority.certificate, 0, now):
        return True
    return authority.key is None and not due(certificate, _LAST_HOURS, now)


def _caution(certificate: str, name: str, authority: Authority, now: datetime) -> str | None:
    """A warning if a certificate expires too soon, because its authority does."""
    end = read(certificate).not_after
    if end < read(authority.certificate).not_after or not due(certificate, RESERVE_HOURS, now):
        return None
    if end <= now:
        return (
            f"certificate authority {name!r} expired on {end:%Y-%m-%d %H:%M} UTC, and all its"
            " certificates with it: replace it (docs/certificates.md)"
        )
    return (
        f"certificate authority {name!r} expires on {end:%Y-%m-%d %H:%M} UTC, and all"
        " its certificates with it: replace it before that (docs/certificates.md)"
    )


def _too_short(ends: Mapping[str, datetime]) -> Iterator[str]:
    if ends:
        modules = ", ".join(dict.fromkeys(name.rpartition("/")[0] for name in ends))
        yield (
            f"certificates of {modules} expire from {min(ends.values()):%Y-%m-%d} on, unless"
            " `pgstead up` renews them in time; for three years without it, set"
            f" certificate_validity_period to {LIFETIME_HOURS} and the early renewal to"
            f" {RESERVE_HOURS} hours before the end"
        )


def _fits(kept: dict[str, Any], request: CertificateRequest, authority: Authority) -> bool:
    return kept["ca"] == authority.certificate and matches(kept["certificate"], request)


def _is_due(certificate: str, request: CertificateRequest, now: datetime) -> bool:
    # Otherwise every `up` would renew certificates with a short lifetime.
    kept_for = min(request.validity_hours / 2, LIFETIME_HOURS - RESERVE_HOURS)
    early = min(request.early_renewal_hours, request.validity_hours - kept_for)
    return due(certificate, early, now)
