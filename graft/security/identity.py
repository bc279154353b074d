"""Identities from subjectAltName URIs of the form `graft://CLUSTER/ROLE/NAME`.

A certificate grants several roles by listing several URIs with the same cluster and name. The subject and DNS names are
ignored. ROLE may name a namespace, as in `author@team` (see `graft.security.grants`).
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from typing import Any

from attrs import frozen

from graft.errors import Denied
from graft.platform.pem import PemSource, read_pem
from graft.security.grants import is_grant

_WORD = r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,253}[A-Za-z0-9])?"
_NAME = re.compile(rf"graft://({_WORD})/([a-z0-9@-]+)/({_WORD})")


@frozen
class Identity:
    """An authenticated identity. `expires_at` is the certificate's expiry in Unix seconds."""

    cluster: str
    name: str
    roles: frozenset[str]
    expires_at: float


def san_uri(cluster: str, role: str, name: str) -> str:
    """Build an identity URI. Raises ValueError if a component is invalid."""
    uri = f"graft://{cluster}/{role}/{name}"
    if _NAME.fullmatch(uri) is None or not is_grant(role):
        raise ValueError(f"invalid certificate name: {uri}")
    return uri


def identify(certificate: Mapping[str, Any] | None, cluster: str) -> Identity:
    """Extract the identity from a verified `getpeercert()` result. An empty `cluster` matches any.

    Raises Denied with the reason `no_certificate`, `no_identity` or `foreign_cluster`.
    """
    if not certificate:
        raise Denied("the peer presented no certificate", reason="no_certificate")
    uris = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    claims = [match.groups() for uri in uris if (match := _NAME.fullmatch(uri))]
    claims = [(issued_for, role, name) for issued_for, role, name in claims if is_grant(role)]
    names = {(issued_for, name) for issued_for, _, name in claims}
    if len(names) != 1:
        template = "graft://CLUSTER/ROLE/NAME"
        raise Denied(
            f"the certificate has {len(names)} names of the form {template}, expected one", reason="no_identity"
        )
    ((issued_for, name),) = names
    if cluster and issued_for != cluster:
        raise Denied(f"the certificate of {name} is for cluster {issued_for}, not {cluster}", reason="foreign_cluster")
    expires_at = ssl.cert_time_to_seconds(certificate["notAfter"])
    return Identity(issued_for, name, frozenset(role for _, role, _ in claims), float(expires_at))


def read_identity(file: PemSource) -> Identity:
    """Return the identity that a certificate claims, without verifying it. Raises Denied like `identify`."""
    from cryptography import x509  # lazy: costs 8 MiB, and is only needed with TLS

    certificate = x509.load_pem_x509_certificate(read_pem(file))
    lists = (item.value for item in certificate.extensions if isinstance(item.value, x509.SubjectAlternativeName))
    uris = [("URI", uri) for names in lists for uri in names.get_values_for_type(x509.UniformResourceIdentifier)]
    expiry = certificate.not_valid_after_utc
    # This is the format of `getpeercert()`.
    return identify({"subjectAltName": uris, "notAfter": f"{expiry.ctime()[4:]} GMT"}, "")
