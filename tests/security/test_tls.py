"""Error messages for invalid TLS files."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from attrs import evolve

from graft.errors import UsageError
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity, TlsFiles

Broken = Callable[[TlsFiles, Path], TlsFiles]


def _encrypted(files: TlsFiles, directory: Path) -> TlsFiles:
    path = directory / "secret.key"
    path.write_text("-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")
    return evolve(files, key=path)


def _text(directory: Path) -> Path:
    path = directory / "text"
    path.write_text("no PEM")
    return path


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        (
            lambda f, _: TlsFiles(f.key, f.certificate, f.authority),
            "{key}: expected a certificate in PEM, found a private key",
        ),
        (
            lambda f, _: TlsFiles(f.authority, f.certificate, f.key),
            "{cert}: expected a private key in PEM, found a certificate",
        ),
        (
            lambda f, _: TlsFiles(f.certificate, f.key, f.key),
            "{key}: expected a certificate in PEM, found a private key",
        ),
        (lambda f, d: evolve(f, authority=_text(d)), "text: expected a certificate in PEM, found none"),
        (lambda f, _: evolve(f, authority=Path("/no/ca")), "/no/ca: No such file"),
        (lambda f, _: evolve(f, certificate=f.authority), "the key {key} does not match the certificate {ca}"),
        (_encrypted, "secret.key is encrypted, and the password is missing or wrong"),
    ],
)
def test_error_names_the_file_and_its_expected_content(broken: Broken, message: str, tmp_path: Path) -> None:
    """OpenSSL's own message is just `PEM lib`."""
    files = generate_dev_certificates(tmp_path, "demo", ["a"]).clients["operator"]
    with pytest.raises(UsageError) as caught:
        ClientSecurity(broken(files, tmp_path)).current()
    expected = message.format(cert=files.certificate, key=files.key, ca=files.authority)
    assert expected in caught.value.message
    assert "in this order" in str(caught.value.hint)
