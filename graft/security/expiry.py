"""Advance warning of certificate expiry.

Certificates issued together expire together, which takes down the whole cluster. Open connections survive, so the
problem stays hidden until one has to reconnect.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from graft.platform.pem import PemSource, read_pem

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

WARNING_FRACTION: Final = 1 / 6  # of the validity period: 15 of 90 days
LONGEST_WARNING: Final = timedelta(days=30)


def expires_at(file: PemSource, *, authority: PemSource | None = None) -> datetime | None:
    """Return the earliest expiry in the chain of `file`; None while it is unreadable, as when it is being replaced."""
    return min(map(_expiry, _chain(file, authority)), default=None)


def expiry_warning(file: PemSource, now: datetime | None = None, *, authority: PemSource | None = None) -> str:
    """Return a warning for the operator if a certificate of the chain expires soon, or else ""."""
    chain = _chain(file, authority)
    for certificate in sorted(chain, key=_expiry):
        start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        if end - (now or datetime.now(UTC)) <= min((end - start) * WARNING_FRACTION, LONGEST_WARNING):
            return f"{chain[certificate]} expires at {end:%Y-%m-%d %H:%M} UTC: renew it before then"
    return ""


def _chain(file: PemSource, authority: PemSource | None) -> dict[Certificate, str]:
    """Return the leaf and its issuers with their descriptions, without unrelated or superseded authorities."""
    presented = _read(file)
    if not presented:
        return {}
    trusted = [] if authority is None else _read(authority)
    current = presented[0]
    chain = {current: f"the certificate {file}"}
    while (issuer := _issuer(current, trusted) or _issuer(current, presented)) and issuer not in chain:
        source = authority if issuer in trusted else file
        chain[issuer] = f"the CA certificate {issuer.subject.rfc4514_string()!r} in {source}"
        current = issuer
    return chain


def _issuer(certificate: Certificate, candidates: list[Certificate]) -> Certificate | None:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    for candidate in sorted(candidates, key=_expiry, reverse=True):
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            certificate.verify_directly_issued_by(candidate)
            return candidate
    return None


def _expiry(certificate: Certificate) -> datetime:
    return certificate.not_valid_after_utc


def _read(file: PemSource) -> list[Certificate]:
    from cryptography import x509  # lazy: costs 8 MiB, and is only needed with TLS

    try:
        return x509.load_pem_x509_certificates(read_pem(file))
    except (OSError, ValueError):
        return []
