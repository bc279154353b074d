"""Acceptance and rejection of a member's replaced TLS files."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from graft.errors import Denied
from graft.platform.pem import read_pem
from graft.security.certs import generate_dev_certificates
from graft.security.reloading import AcceptedFiles
from graft.security.tls import FILES, ClientSecurity, ServerSecurity
from tests.security.test_revocation import Authority
from tests.transport.test_security import guarded, send_request

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")

EXPIRED = ("-crl_lastupdate", "20200101000000Z", "-crl_nextupdate", "20200201000000Z")
FUTURE = ("-crl_lastupdate", "20990101000000Z", "-crl_nextupdate", "20990201000000Z")


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda ca: ca.publish(*EXPIRED),
        lambda ca: ca.publish(*FUTURE),
        lambda ca: ca.revoke("a"),
        lambda ca: shutil.copy(Authority(ca.directory / "other").crl, ca.crl),
        lambda ca: ca.crl.write_text(""),
        lambda ca: ca.crl.unlink(),
    ],
    ids=["expired", "not valid yet", "revokes the member", "foreign", "empty", "missing"],
)
async def test_unusable_list_keeps_the_previous_one_in_force(ca, caplog, spoil):
    ca.revoke("author")
    files = AcceptedFiles(ca.member, "demo", "a")
    spoil(ca)
    async with guarded(ca.issued, security=ServerSecurity(ca.member, "demo", accepted=files.current)) as (server, _):
        await send_request(server.addresses[0], ca.issued.clients["viewer"])
        with pytest.raises(Denied, match="was revoked"):
            await send_request(server.addresses[0], ca.issued.clients["author"])
    assert files.is_crl_rejected
    assert caplog.text.count("revocations are not in force") == 1


def test_expired_list_of_a_second_ca_is_rejected(ca):
    other = Authority(ca.directory / "other", "other")
    ca.issued.authority.write_text(ca.issued.authority.read_text() + other.issued.authority.read_text())
    own = ca.crl.read_text()
    ca.crl.write_text(own + other.crl.read_text())
    files = AcceptedFiles(ca.member, "demo", "a")
    before = files.current()
    other.publish(*EXPIRED)
    ca.crl.write_text(own + other.crl.read_text())
    assert files.current() == before
    assert "has expired" in files.warning
    ca.crl.write_text(own)  # The rotation is over.
    assert read_pem(files.current().crl) == own.encode()


def test_each_file_is_accepted_separately(ca):
    files = AcceptedFiles(ca.member, "demo", "a")
    before = files.current()
    shutil.copy(ca.issued.members["b"].certificate, ca.member.certificate)
    shutil.copy(ca.issued.members["b"].key, ca.member.key)
    ca.revoke("author")
    assert read_pem(files.current().crl) == ca.crl.read_bytes()
    assert files.current().certificate == before.certificate
    assert "expected a" in files.warning
    assert not files.is_crl_rejected

    ca.member.certificate.write_bytes(b"renewed\n" + read_pem(before.certificate))
    ca.member.key.write_bytes(read_pem(before.key))
    ca.publish(*EXPIRED)
    assert read_pem(files.current().certificate).startswith(b"renewed")
    assert files.is_crl_rejected


def test_first_connection_to_a_peer_ignores_expired_certificates(tmp_path):
    member = generate_dev_certificates(tmp_path / "now", "demo", ["a"]).members["a"]
    files = AcceptedFiles(member, "demo", "a")
    trusted = ClientSecurity(member).current().get_ca_certs()
    generate_dev_certificates(tmp_path / "old", "demo", ["a"], days=1, now=datetime.now(UTC) - timedelta(days=9))
    shutil.copytree(tmp_path / "old", tmp_path / "now", dirs_exist_ok=True)
    security = evolve(ClientSecurity(member, _accepted=files.current), protocol=FILES)
    assert security.current().get_ca_certs() == trusted
    assert "has expired" in files.warning


def test_rejected_file_is_checked_again_without_a_change(ca, monkeypatch):
    files = AcceptedFiles(ca.member, "demo", "a")
    ca.revoke("author")
    with monkeypatch.context() as patch:
        patch.setattr(files, "_member", "b")  # Like a slow clock, this fails the check only for a while.
        files.current()
    assert files.is_crl_rejected
    monkeypatch.setattr("graft.security.reloading.RETRY_SECONDS", 0)
    assert read_pem(files.current().crl) == ca.crl.read_bytes()
    assert not files.warning
