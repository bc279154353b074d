"""Verification of a webhook's token or signature. The key and the time are arguments.

A trigger declares one scheme, and accepts no other. Detecting the scheme from the request would be unsafe: Stripe's
signature of a body is also the plain HMAC of `TIMESTAMP.BODY`, which has no time limit.

The reasons for a rejection never quote the request. They are shown to the flow's owners, and `deliveries.py` relies on
there being few of them.
"""

from __future__ import annotations

import base64
import hmac
import os
import re
from collections.abc import Callable, Mapping
from typing import Final

from attrs import frozen

from graft.plan.deployment import SIGNATURE_HEADERS, DeclaredTrigger

Headers = Mapping[str, str]  # by lower-case name

TOLERANCE_MINUTES: Final = 5  # as in the libraries of all three senders, who sign each retry anew
MIN_SECRET_LENGTH: Final = 16
DEFAULT_HEADERS: Final = {"token": "authorization", "hmac": "x-hub-signature-256"}
MISMATCH: Final = "the signature does not match: the secret is wrong, or a proxy changed the body"


class BadCredential(Exception):
    """A request is not authentic. The argument is the reason."""


# Schemes that sign a timestamp


@frozen
class Signed:
    """A request's claim that one of `signatures` is the HMAC of `prefix` and the body. A new key adds a signature."""

    timestamp: str  # Unix seconds
    prefix: str
    signatures: list[str]

    @property
    def is_well_formed(self) -> bool:
        return bool(self.signatures and re.fullmatch(r"[0-9]{1,16}", self.timestamp))


def _tagged(items: list[str], tag: str) -> list[str]:
    return [item.removeprefix(tag) for item in map(str.strip, items) if item.startswith(tag)]


def _parse_stripe(headers: Headers) -> Signed:
    items = headers.get("stripe-signature", "").split(",")
    timestamp = next(iter(_tagged(items, "t=")), "")
    return Signed(timestamp, f"{timestamp}.", _tagged(items, "v1="))


def _parse_slack(headers: Headers) -> Signed:
    timestamp = headers.get("x-slack-request-timestamp", "")
    return Signed(timestamp, f"v0:{timestamp}:", _tagged([headers.get("x-slack-signature", "")], "v0="))


def _parse_standard(headers: Headers) -> Signed:
    id, timestamp, signatures = (standard_header(headers, name) for name in ("id", "timestamp", "signature"))
    return Signed(timestamp, f"{id}.{timestamp}.", _tagged(signatures.split(), "v1,") if id else [])


def standard_header(headers: Headers, name: str) -> str:
    """Return a header of Standard Webhooks. Svix sends the same ones under its own prefix."""
    return headers.get(f"webhook-{name}" if "webhook-signature" in headers else f"svix-{name}", "")


def _base64(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


@frozen
class Scheme:
    """A way to sign a timestamp and a body with HMAC-SHA256. `expected` describes its headers."""

    parse: Callable[[Headers], Signed]
    encode: Callable[[bytes], str]
    expected: str


SCHEMES: Final = {
    "stripe": Scheme(_parse_stripe, bytes.hex, "Stripe-Signature with `t=` and `v1=`"),
    "slack": Scheme(_parse_slack, bytes.hex, "X-Slack-Request-Timestamp, and X-Slack-Signature with `v0=`"),
    "standard": Scheme(_parse_standard, _base64, "Webhook-Id, Webhook-Timestamp, and Webhook-Signature with `v1,`"),
}


def answer_challenge(key: bytes, challenge: str) -> str:
    """Return the proof that the endpoint verification of Standard Webhooks asks for."""
    return "v1," + _base64(_digest(_digest(key, "wev-v1"), challenge))


# Verification


def credential_headers(declared: DeclaredTrigger) -> tuple[str, ...]:
    """Return the headers that can carry a webhook's token or signature."""
    return SIGNATURE_HEADERS.get(declared.source) or (declared.header or DEFAULT_HEADERS.get(declared.source, ""),)


def decode_key(declared: DeclaredTrigger, secret: str) -> bytes:
    """Return the key in a secret, or raise ValueError with a description of a usable secret."""
    if len(secret) < MIN_SECRET_LENGTH:
        raise ValueError(f"a secret of at least {MIN_SECRET_LENGTH} characters")
    if declared.source != "standard":
        return os.fsencode(secret)
    encoded = secret.strip().removeprefix("whsec_").rstrip("=")
    try:
        key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except ValueError:
        key = b""
    if len(key) < MIN_SECRET_LENGTH:
        raise ValueError(f"a symmetric key: `whsec_` and at least {MIN_SECRET_LENGTH} bytes in base64")
    return key


def require_credential(declared: DeclaredTrigger, headers: Headers) -> str:
    """Return the header with the token or signature, or raise BadCredential."""
    names = credential_headers(declared)
    if credential := next(filter(None, (headers.get(name, "").strip() for name in names)), ""):
        return credential
    raise _with_advice(f"the request has no {names[0].title()} header", declared, headers)


def verify(declared: DeclaredTrigger, headers: Headers, body: bytes, key: bytes, now_ms: int) -> None:
    """Raise BadCredential unless a request is authentic and, if its scheme can tell, recent."""
    scheme = SCHEMES.get(declared.source)
    if scheme is None:
        if not _is_valid(declared.source, _raw(require_credential(declared, headers)), key, body):
            raise _with_advice("the token is wrong" if declared.source == "token" else MISMATCH, declared, headers)
        return
    signed = scheme.parse(headers)
    if not signed.is_well_formed:
        raise _with_advice(f"the headers are malformed: expected {scheme.expected}", declared, headers)
    expected = scheme.encode(_digest(key, signed.prefix, body)).encode()
    if not any(hmac.compare_digest(_raw(signature), expected) for signature in signed.signatures):
        raise BadCredential(MISMATCH)
    age_seconds = now_ms // 1000 - int(signed.timestamp)
    if abs(age_seconds) > TOLERANCE_MINUTES * 60:
        problem = "old: a replay, or a wrong clock" if age_seconds > 0 else "in the future: a clock is wrong"
        raise BadCredential(f"the signature is valid, but its timestamp is over {TOLERANCE_MINUTES} minutes {problem}")


def _is_valid(method: str, credential: bytes, key: bytes, body: bytes) -> bool:
    if method == "token":
        scheme, _, token = credential.partition(b" ")
        return hmac.compare_digest(token.strip() if scheme.lower() == b"bearer" else credential, key)
    signature, expected = credential.removeprefix(b"sha256="), _digest(key, "", body)
    is_valid_hex = hmac.compare_digest(signature.lower(), expected.hex().encode())
    return is_valid_hex or hmac.compare_digest(signature, base64.b64encode(expected))


def _with_advice(reason: str, declared: DeclaredTrigger, headers: Headers) -> BadCredential:
    """Return a rejection, which names the scheme that the request uses if it is not the declared one."""
    for name, scheme in SCHEMES.items():
        if name != declared.source and scheme.parse(headers).is_well_formed:
            reason = "the request is signed in another scheme" if reason == MISMATCH else reason
            return BadCredential(f'{reason}; this sender needs `webhook = "{name}"`')
    return BadCredential(reason)


def _digest(key: bytes, prefix: str, body: bytes = b"") -> bytes:
    mac = hmac.new(key, _raw(prefix), "sha256")
    mac.update(body)
    return mac.digest()


def _raw(header: str) -> bytes:
    """Return a header's value as it was sent."""
    return header.encode("latin-1", "replace")
