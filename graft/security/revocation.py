"""Certificate revocation lists (CRLs).

OpenSSL checks them during a handshake. It cannot check an open connection again, so Graft also reads the lists itself.
"""

from __future__ import annotations

import errno
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Final

from graft.platform.pem import PemSource, PemText, read_pem

if TYPE_CHECKING:
    from cryptography.x509 import CertificateRevocationList, Name

CRL_HEADER: Final = b"-----BEGIN X509 CRL-----"


def read_crls(source: PemSource) -> list[CertificateRevocationList]:
    """Return the lists in a PEM file. Raises OSError if there is none, or if one is corrupt."""
    from cryptography import x509  # It costs 8 MiB, and clients do not need it.

    if blocks := read_pem(source).split(CRL_HEADER)[1:]:
        with suppress(ValueError, x509.InvalidVersion):
            return [x509.load_pem_x509_crl(CRL_HEADER + block) for block in blocks]
    problem = "expected complete certificate revocation lists in PEM; `openssl crl -inform DER` converts one from DER"
    raise OSError(errno.EINVAL, problem, str(source))


def extract_crls(source: PemSource) -> PemText:
    """Return only the lists, because OpenSSL would trust any certificate in the same file. Raises OSError."""
    from cryptography.hazmat.primitives.serialization import Encoding

    return PemText("".join(crl.public_bytes(Encoding.PEM).decode() for crl in read_crls(source)))


def find_current_issuers(lists: list[CertificateRevocationList], now: datetime) -> set[Name]:
    """Return the CAs that have a list which is valid at `now`."""
    return {crl.issuer for crl in lists if crl.last_update_utc <= now <= (crl.next_update_utc or now)}


class RevokedCertificates:
    """The certificates that a file lists, by issuer and serial number. Raises OSError if it is unusable."""

    def __init__(self, source: PemSource) -> None:
        self._serials = [(crl.issuer, {entry.serial_number for entry in crl}) for crl in read_crls(source)]

    def __contains__(self, der: bytes) -> bool:
        from cryptography import x509

        try:
            peer = x509.load_der_x509_certificate(der)
            return any(peer.serial_number in serials and peer.issuer == issuer for issuer, serials in self._serials)
        except ValueError, x509.InvalidVersion:
            return True  # OpenSSL's parser is more lenient. A certificate that cannot be checked is not trusted.
