"""TLS contexts for the services that Graft calls, with the same verification on every Python version."""

from __future__ import annotations

import ssl

from graft.platform.pem import PemSource, pem_file, pem_source


def create_tls_context(*, ca_file: PemSource | str | None = None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the given CA, or else the system's CAs. Raises OSError."""
    if not ca_file:
        return accept_private_cas(ssl.create_default_context(cadata=ca_pem))
    with pem_file(pem_source(ca_file)) as file:
        return accept_private_cas(ssl.create_default_context(cafile=file, cadata=ca_pem))


def load_identity(context: ssl.SSLContext, certificate: PemSource, key: PemSource, password: str = "") -> None:
    """Load a certificate and its key, without ever prompting for a password. Raises OSError."""
    with pem_file(certificate) as certificate_file, pem_file(key) as key_file:
        context.load_cert_chain(certificate_file, key_file, password)


def accept_private_cas(context: ssl.SSLContext) -> ssl.SSLContext:
    """Set the verification flags of a context that a library created, and return it."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default since Python 3.13, but many private CAs fail it
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate
    return context
