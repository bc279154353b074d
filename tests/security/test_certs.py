"""Development certificates: their contents, and reuse of an existing CA."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509

from graft.errors import UsageError
from graft.security.certs import DevCertificates, generate_dev_certificates


def names(file: Path) -> list[str]:
    certificate = x509.load_pem_x509_certificate(file.read_bytes())
    san = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in san]


def test_member_certificate_lists_its_identity_and_hosts(tmp_path: Path) -> None:
    made = generate_dev_certificates(tmp_path, "demo", ["n1", "n2"], ["graft.example.org", "192.0.2.7"])
    assert names(made.members["n1"].certificate) == [
        "graft://demo/member/n1",
        "localhost",
        "127.0.0.1",
        "::1",
        "n1",
        "graft.example.org",
        "192.0.2.7",
    ]
    assert names(made.clients["viewer"].certificate) == ["graft://demo/viewer/viewer"]
    assert {file.name for file in tmp_path.iterdir()} == {
        f"{name}.{kind}" for name in ("ca", "n1", "n2", "operator", "author", "viewer") for kind in ("crt", "key")
    }


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "::1", "n1", "graft.example.org", "a.pods.example.org"])
def test_standard_clients_can_verify_a_member_by_hostname(tmp_path: Path, host: str) -> None:
    """curl, probes and load balancers compare the host with the certificate."""
    made = generate_dev_certificates(tmp_path, "demo", ["n1"], ["graft.example.org", "*.pods.example.org", "[::1]"])
    handshake(made, "n1", host)


def test_a_member_is_not_verified_as_another(tmp_path: Path) -> None:
    made = generate_dev_certificates(tmp_path, "demo", ["n1", "n2"])
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        handshake(made, "n1", "n2")


def handshake(made: DevCertificates, member: str, host: str) -> None:
    """Perform an in-memory handshake between a standard client and a member."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.create_default_context(cafile=str(made.authority)).wrap_bio(to_client, to_server, server_hostname=host)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.members[member].certificate, made.members[member].key)
    server = context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert client.getpeercert()


@pytest.mark.parametrize("host", ["", "a b", "10.0.0.1:7400", "é.example.org", "https://a", "a\n", "*", "x" * 300])
def test_invalid_hosts_are_rejected(tmp_path: Path, host: str) -> None:
    with pytest.raises(UsageError, match="not a host name"):
        generate_dev_certificates(tmp_path, "demo", ["n1"], [host])
    assert list(tmp_path.iterdir()) == []


def test_key_files_are_private(tmp_path: Path) -> None:
    generate_dev_certificates(tmp_path, "demo", ["n1"])
    for file in tmp_path.glob("*.key"):
        assert file.stat().st_mode & 0o777 == 0o600


def test_members_can_be_added_under_the_same_authority(tmp_path: Path) -> None:
    first = generate_dev_certificates(tmp_path, "demo", ["n1"])
    before = (tmp_path / "ca.crt").read_bytes()
    second = generate_dev_certificates(tmp_path, "demo", ["n2"])
    assert (tmp_path / "ca.crt").read_bytes() == before
    for files in (first.members["n1"], second.members["n2"], first.clients["operator"]):
        files.context(ssl.Purpose.SERVER_AUTH)


def test_unusable_ca_is_rejected(tmp_path: Path) -> None:
    generate_dev_certificates(tmp_path / "one", "demo", ["n1"])
    generate_dev_certificates(tmp_path / "two", "demo", ["n1"])
    key = tmp_path / "one" / "ca.key"
    key.write_bytes((tmp_path / "two" / "ca.key").read_bytes())
    with pytest.raises(UsageError, match="is not the key of"):
        generate_dev_certificates(tmp_path / "one", "demo", ["n1"])
    key.unlink()
    with pytest.raises(UsageError, match="cannot use the existing CA"):
        generate_dev_certificates(tmp_path / "one", "demo", ["n1"])


@pytest.mark.parametrize("name", ["", "a/b", "a b", "-a", "é", "a\n", "x" * 300])
def test_invalid_names_are_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(UsageError, match="invalid certificate name"):
        generate_dev_certificates(tmp_path, "demo", [name])
    with pytest.raises(UsageError, match="invalid certificate name"):
        generate_dev_certificates(tmp_path, name, ["n1"])
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["ca", "operator", "viewer"])
def test_reserved_member_names_are_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(UsageError, match="cannot be called"):
        generate_dev_certificates(tmp_path, "demo", [name])
