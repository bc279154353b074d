"""Advance warning of certificate expiry.

Certificates issued together expire together, which takes down the whole cluster. Open connections survive, so the
problem stays hidden until one has to reconnect.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from graft.platform.pem import PemSource, read_pem
from graft.security.revocation import read_crls

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

WARNING_FRACTION: Final = 1 / 6  # of the validity period: 15 of 90 days
LONGEST_WARNING: Final = timedelta(days=30)


def expires_at(file: PemSource, *, authority: PemSource | None = None, crl: PemSource | None = None) -> datetime | None:
    """Return the earliest expiry in the chain of `file` and in `crl`, or None while they are unreadable."""
    return min((end for end, _, _ in _validity_periods(file, authority, crl)), default=None)


def expiry_warning(
    file: PemSource, now: datetime | None = None, *, authority: PemSource | None = None, crl: PemSource | None = None
) -> str:
    """Return a warning for the operator if a certificate of the chain or a revocation list expires soon, or else ""."""
    for end, start, description in sorted(_validity_periods(file, authority, crl), key=lambda period: period[0]):
        if end - (now or datetime.now(UTC)) <= min((end - start) * WARNING_FRACTION, LONGEST_WARNING):
            return f"{description} expires at {end:%Y-%m-%d %H:%M} UTC: renew it before then"
    return ""


def _validity_periods(
    file: PemSource, authority: PemSource | None, crl: PemSource | None
) -> Iterator[tuple[datetime, datetime, str]]:
    """Yield the end, start and description of each certificate and revocation list."""
    for certificate, description in _chain(file, authority).items():
        yield certificate.not_valid_after_utc, certificate.not_valid_before_utc, description
    if crl is not None:
        with suppress(OSError):
            for revocations in read_crls(crl):
                if revocations.next_update_utc is not None:
                    yield revocations.next_update_utc, revocations.last_update_utc, f"the revocation list {crl}"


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
    except OSError, ValueError:
        return []
