"""Start-up validation of a member's own certificate, to fail before its peers would reject it."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Any, Final

from graft.errors import Denied, GraftError, UsageError
from graft.platform.pem import PemSource, read_pem
from graft.security.identity import Identity, identify
from graft.security.tls import CRL_ERRORS, REVOKED_ERROR, TlsFiles

MAX_STEPS: Final = 16  # round trips in an in-memory handshake
VALIDITY_ERRORS: Final = (9, 10, 11, 12)  # OpenSSL verify codes for a certificate or CRL outside its validity period


def check_certificate(files: TlsFiles, cluster: str, member: str) -> None:
    """Check that `files` are consistent and identify `member` of `cluster`. An empty name matches any.

    Raises:
        GraftError: If the certificate is outside its validity period, which a renewal or clock sync may soon fix.
        UsageError: For any other problem.
    """
    for path in (files.certificate, files.key, files.authority):
        check_readable(path)
    try:
        certificate = _peer_certificate(files)
    except ssl.SSLCertVerificationError as error:
        kind = GraftError if error.verify_code in VALIDITY_ERRORS else UsageError
        if error.verify_code in (*CRL_ERRORS, REVOKED_ERROR):
            raise kind(
                f"{files.certificate} is not valid for {files.crl}: {error.verify_message}",
                hint="`security.crl_file` needs a current list from the issuing CA; replace a revoked certificate",
            ) from error
        raise kind(
            f"{files.certificate} is not valid for {files.authority}: {error.verify_message}",
            hint="it must be signed by that CA, allow server and client authentication, and not be expired",
        ) from error
    except ssl.SSLError as error:
        if files.ciphers and error.reason in ("NO_SHARED_CIPHER", "NO_CIPHERS_AVAILABLE"):
            raise UsageError(
                f"`security.ciphers`: no suite of {files.ciphers!r} works with {files.certificate}",
                hint="choose suites for the type of its key, ECDSA or RSA",
            ) from error
        raise UsageError(
            f"{files.certificate}, {files.key} and {files.authority} do not match or are corrupt: "
            f"{error.reason or error}",
            hint="the key must match the certificate; `graft certs dev` generates examples",
        ) from error
    except OSError as error:
        raise UsageError(
            f"{error.filename or files.crl}: {error.strerror or error}", hint="check the `[security]` settings"
        ) from error
    _check_names(files.certificate, _identity(files.certificate, certificate), cluster, member)


def check_readable(path: PemSource) -> None:
    """Raise UsageError if `path` cannot be read."""
    try:
        read_pem(path)
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror or error}", hint="check the `[security]` settings") from error


def _peer_certificate(files: TlsFiles) -> Mapping[str, Any]:
    """Perform an in-memory handshake and return the certificate as a peer would see it."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = files.context(ssl.Purpose.SERVER_AUTH).wrap_bio(to_client, to_server)
    server = files.context(ssl.Purpose.CLIENT_AUTH).wrap_bio(to_server, to_client, server_side=True)
    pending = [client, server]
    for _ in range(MAX_STEPS):
        for side in list(pending):
            try:
                side.do_handshake()
                pending.remove(side)
            except ssl.SSLWantReadError:
                continue
        if not pending:
            break
    certificate = client.getpeercert()
    assert certificate is not None, "the in-memory handshake did not finish"
    return certificate


def _identity(path: PemSource, certificate: Mapping[str, Any]) -> Identity:
    try:
        return identify(certificate, "")
    except Denied as error:
        raise UsageError(f"{path}: {error.message}", hint="a member needs graft://CLUSTER/member/NAME") from error


def _check_names(path: PemSource, identity: Identity, cluster: str, member: str) -> None:
    roles = ", ".join(sorted(identity.roles))
    uri = f"graft://{identity.cluster}/{'member' if 'member' in identity.roles else roles}/{identity.name}"
    if "member" not in identity.roles:
        raise UsageError(
            f"{path} identifies {uri}, which is not a member", hint=("use a certificate with the role `member`")
        )
    for setting, actual, expected in (("service_name", identity.cluster, cluster), ("node_id", identity.name, member)):
        if expected and actual != expected:
            raise UsageError(
                f"{path} identifies {uri}, expected {expected}",
                hint=f"configure this member's certificate in `[security]`, or correct `{setting}`",
            )
