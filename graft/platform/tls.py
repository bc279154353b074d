"""TLS contexts for the services that Graft calls, with the same verification on every Python version."""

from __future__ import annotations

import ssl
from pathlib import Path


def create_tls_context(*, ca_file: Path | str | None = None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the given CA, or else the system's CAs. Raises OSError."""
    return accept_private_cas(ssl.create_default_context(cafile=ca_file or None, cadata=ca_pem))


def accept_private_cas(context: ssl.SSLContext) -> ssl.SSLContext:
    """Set the verification flags of a context that a library created, and return it."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default since Python 3.13, but many private CAs fail it
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate
    return context
