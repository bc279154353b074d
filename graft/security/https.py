"""TLS for browsers and HTTP clients, which authenticate with a token or a session instead of a certificate."""

from __future__ import annotations

import ssl
from pathlib import Path

from graft.errors import UsageError
from graft.security.tls import Contexts, TlsFiles


class HttpsSecurity:
    """A server certificate that is reloaded when its files change. Raises UsageError if they are unusable."""

    def __init__(self, certificate: Path | str, key: Path | str, section: str = "web") -> None:
        files = TlsFiles(certificate, key, authority=certificate, minimum_version="1.2")  # the authority is unused
        self.contexts = Contexts(files, ssl.Purpose.CLIENT_AUTH, ("http/1.1",))
        try:
            self.current()
        except UsageError as error:
            raise UsageError(error.message, hint=f"check `{section}.cert_file` and `{section}.key_file`") from error

    def current(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        context = self.contexts.current()
        context.verify_mode = ssl.CERT_NONE
        return context
