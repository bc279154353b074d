"""Reporting of rejected certificates, through TLS alerts or HTTP/2 GOAWAY.

In TLS 1.3 the server verifies the client's certificate last, so the client sees an alert only after its own handshake
has finished. Reasons that have no alert, such as a certificate for another cluster, are sent as GOAWAY debug data.
"""

from __future__ import annotations

import ssl
from typing import Final

from graft.errors import Denied

CERTIFICATE_REJECTED: Final = 0xC  # INADEQUATE_SECURITY
"""The GOAWAY code for a rejected certificate. The debug data is `REASON TEXT`."""
MAX_REASON_CHARS: Final = 500

# Alert name -> (`Denied.reason`, message template)
_CERTIFICATE_ALERTS: Final[dict[str, tuple[str, str]]] = {
    "UNKNOWN_CA": ("not_trusted", "the members do not trust your certificate {file}: unknown CA"),
    "CERTIFICATE_EXPIRED": ("expired", "your certificate {file} has expired, or is not valid yet"),
    "CERTIFICATE_REVOKED": ("not_trusted", "your certificate {file} was revoked"),
    "CERTIFICATE_REQUIRED": ("no_certificate", "the members require a client certificate"),
    "BAD_CERTIFICATE": ("not_trusted", "the members rejected your certificate {file}: corrupt or not allowed"),
    "UNSUPPORTED_CERTIFICATE": ("not_trusted", "the members rejected your certificate {file}: unsupported type"),
    "CERTIFICATE_UNKNOWN": ("not_trusted", "the members rejected your certificate {file}; see their logs"),
    "DECRYPT_ERROR": ("not_trusted", "the members cannot verify your certificate {file}: invalid signature"),
}


def alert_name(error: BaseException | None) -> str:
    """Return the name of the peer's alert, such as `UNKNOWN_CA`, or "" if `error` is not an alert."""
    if not isinstance(error, ssl.SSLError):
        return ""
    return (error.reason or "").partition("_ALERT_")[2]


def alert_to_error(alert: str, file: object) -> Denied | None:
    """Translate an alert about the certificate `file` into an error. Return None for other alerts."""
    entry = _CERTIFICATE_ALERTS.get(alert)
    return None if entry is None else Denied(entry[1].format(file=file), reason=entry[0])


def decode_rejection(data: bytes | None, file: object) -> Denied:
    """Decode the GOAWAY debug data written by `graft.transport.http2.encode_rejection`."""
    reason, _, text = (data or b"").decode(errors="replace")[:MAX_REASON_CHARS].partition(" ")
    return Denied(f"the members rejected your certificate {file}: {text or 'see their logs'}", reason=reason)
