"""Certificate authorities, and the certificates that they sign."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from pgstead.certificates import (
    Authority,
    CertificateRequest,
    KeyPair,
    check_authority,
    due,
    end_of,
    issue,
    make_authority,
    matches,
    read,
)
from pgstead.engine.secrets import trust
from pgstead.engine.secrets.rows import Row, Rows
from pgstead.errors import SpecError, StateError

__all__ = ["Authorities"]


class Authorities:
    """Authorities by name: a user's own, or created when first needed and stored in `rows`."""

    def __init__(self, rows: Rows, now: datetime) -> None:
        self._rows, self._now = rows, now
        self._wanted: dict[str, Authority] = {}
        self._requests: dict[str, CertificateRequest] = {}
        self._steps: dict[str, trust.RotationStep] = {}
        self.warnings: dict[str, None] = {}
        """Warnings, without duplicates, e.g. that an authority will expire soon."""

    def get(self, name: str, source: Authority | int = 1) -> Authority:
        """See `modules.base.Materials.authority`."""
        if isinstance(source, Authority):
            # White space at the ends makes no difference.
            given = replace(source, certificate=f"{source.certificate.strip()}\n")
            if self._wanted.get(name) != given:
                check_authority(name, given)
                self._wanted[name] = given
        if name not in self._wanted:
            place = name if source == 1 else f"{name}/{source}"
            row = self._rows.get(f"authority/{place}", lambda: self._make(name))
            self._wanted[name] = Authority(row["certificate"], row["key"])
        return self._wanted[name]

    def _make(self, name: str) -> Row:
        made = make_authority(name, "pgstead", now=self._now)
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
        if warning := _caution(row["certificate"], request, signer):
            self.warnings[warning] = None
        return KeyPair(row["certificate"], row["key"], "".join(step.bundle))

    def once(self, request: CertificateRequest, trusted: str) -> KeyPair:
        """A certificate that is not stored, signed by an authority in `trusted` whose key we have.

        Raises `SpecError` if there is none.
        """
        for one in self._wanted.values():
            if one.key and one.certificate.strip() in trusted:
                return issue(request, one, now=self._now)
        raise SpecError(f"the key of the certificate authority is needed to sign {request.name}")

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
            now = trust.Trust.parse(row) if row else self._former(wanted, kept)
            self._steps[name] = trust.next_rotation_step(now, wanted)
            if words := trust.before(name, self._steps[name].action):
                self.warnings[words] = None
            self._rows.keep(place, self._steps[name].begun.row())
        return self._steps[name]

    def _former(self, wanted: str, kept: Row | None) -> trust.Trust:
        """What is trusted if an authority has a new name: the same as under its old name."""
        if kept is None:
            return trust.Trust.only(wanted)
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
        """An authority that is in use, with its key if pgstead created it."""
        for name, row in self._rows.of_kind("authority").items():
            if row["certificate"] == certificate:
                self._rows.ask(f"authority/{name}")
                return Authority(certificate, row["key"])
        return Authority(certificate)

    def mark_trusted(self) -> None:
        """Record that every machine has completed this run's steps; saved at once."""
        stages = self._steps.items()
        self._rows.write({f"trust/{name}": step.done.row() for name, step in stages})

    def left_to_do(self) -> tuple[str, ...]:
        """What the user has to do next to replace an authority."""
        found = (trust.after(name, step.action) for name, step in self._steps.items())
        return tuple(words for words in found if words)


_WORTHWHILE = timedelta(hours=1)
"""Certificates are not renewed for less than this, when their authority is about to expire."""


def _kept_or_issued(
    kept: dict[str, Any] | None, request: CertificateRequest, authority: Authority, now: datetime
) -> dict[str, Any]:
    """The stored row, or a new one if request or authority changed, or it expires soon."""
    if kept is not None and _fits(kept, request, authority):
        if not _is_due(kept["certificate"], request, now):
            return kept
        gained = end_of(request, authority, now) - read(kept["certificate"]).not_after
        if gained < _WORTHWHILE:
            return kept
    pair = issue(request, authority, now=now)
    return {
        "certificate": pair.certificate,
        "key": pair.key,
        "ca": pair.ca,
        "hours": request.validity_hours,
    }


def _caution(certificate: str, request: CertificateRequest, authority: Authority) -> str | None:
    """A warning if a certificate expires early, because its authority does."""
    end = read(certificate).not_after
    if end < read(authority.certificate).not_after:
        return None
    return (
        f"certificate authority {request.authority!r} expires on {end:%Y-%m-%d %H:%M} UTC, and all"
        " its certificates with it: replace it before that"
    )


def _fits(kept: dict[str, Any], request: CertificateRequest, authority: Authority) -> bool:
    return (
        kept["ca"] == authority.certificate
        and kept["hours"] == request.validity_hours
        and matches(kept["certificate"], request)
    )


def _is_due(certificate: str, request: CertificateRequest, now: datetime) -> bool:
    # Otherwise every `up` would renew certificates with a short lifetime.
    early = min(request.early_renewal_hours, request.validity_hours / 2)
    return due(certificate, early, now)
