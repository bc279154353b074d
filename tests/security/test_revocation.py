"""Certificate revocation, with lists that the `openssl` command issues."""

from __future__ import annotations

import shutil
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from attrs import evolve

from graft.errors import Denied, GraftError, UsageError
from graft.security.certificate_check import check_certificate
from graft.security.certs import generate_dev_certificates
from graft.security.expiry import expires_at, expiry_warning
from graft.security.tls import ClientSecurity, ServerSecurity, misplaced_crl_warning
from graft.transport.channel import open_channel
from tests.support.network import make_node, serving
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until
from tests.transport.test_security import call, guarded, send_request

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")


class Authority:
    def __init__(self, directory, cluster="demo"):
        self.directory = directory
        self.issued = generate_dev_certificates(directory, cluster, ["a", "b"])
        self.crl = directory / "ca.crl"
        self.member = evolve(self.issued.members["a"], crl=self.crl)
        (directory / "index.txt").touch()
        (directory / "ca.cnf").write_text("[ca]\ndefault_ca=graft\n[graft]\ndatabase=index.txt\ndefault_md=sha256\n")
        self.publish()

    def run(self, *arguments):
        command = ["openssl", "ca", "-config", "ca.cnf", "-cert", "ca.crt", "-keyfile", "ca.key", *arguments]
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True)

    def publish(self, *options):
        self.run("-gencrl", "-crldays", "30", "-out", "ca.crl", *options)

    def revoke(self, name):
        self.run("-revoke", f"{name}.crt")
        self.publish()


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


async def test_revoked_client_is_disconnected_and_refused(ca):
    async with guarded(ca.issued, security=ServerSecurity(ca.member, "demo")) as (server, refused):
        address = server.addresses[0]
        async with (
            open_channel(address, security=ClientSecurity(ca.issued.clients["author"])) as author,
            open_channel(address, security=ClientSecurity(ca.issued.clients["viewer"])) as viewer,
        ):
            await call(author, "Workflows/Get")
            await call(viewer, "Workflows/Get")
            ca.revoke("author")
            await until(lambda: refused)
            assert [(record.reason, record.identity) for record in refused] == [("revoked", "author")]
            assert [connection.caller.identity for connection in server.connections] == ["viewer"]
        with pytest.raises(Denied, match="was revoked"):
            await send_request(address, ca.issued.clients["author"])


async def test_member_disconnects_from_a_revoked_peer_that_it_dialed(ca):
    issued = evolve(ca.issued, members={**ca.issued.members, "a": ca.member})
    a = make_node("a", issued)
    b = make_node("b", issued)
    async with serving(a, issued), serving(b, issued):
        a.hub.set_address("b", b.address)
        await until(lambda: any(peer.connected for peer in a.hub.statuses()))
        ca.revoke("b")
        await until(lambda: any(record.reason == "revoked" for record in a.refused))
        assert not any(peer.connected for peer in a.hub.statuses())


async def test_certificate_in_the_list_file_is_not_trusted(ca, tmp_path):
    other = Authority(tmp_path / "other")
    ca.crl.write_text(ca.crl.read_text() + other.crl.read_text() + other.issued.authority.read_text())
    async with guarded(ca.issued, security=ServerSecurity(ca.member, "demo")) as (server, _):
        with pytest.raises(Denied):
            await send_request(server.addresses[0], evolve(other.member, authority=ca.issued.authority, crl=None))


@pytest.mark.parametrize("length", [0, 100])
def test_truncated_list_is_an_error_and_keeps_the_previous_one(ca, caplog, length):
    contexts = ServerSecurity(ca.member).contexts
    contexts.check_seconds = 0
    before = contexts.current()
    ca.crl.write_text(ca.crl.read_text()[:length])
    assert contexts.current() is contexts.current() is before
    assert caplog.text.count("cannot reload") == 1
    with pytest.raises(UsageError, match=r"ca\.crl: expected"):
        check_certificate(ca.member, "demo", "a")


def test_expiry_of_the_list_is_reported(ca):
    certificate = ca.member.certificate
    assert not expiry_warning(certificate, crl=ca.crl)
    assert "revocation list" in expiry_warning(certificate, datetime.now(UTC) + timedelta(days=26), crl=ca.crl)
    ca.publish("-crl_lastupdate", "20200101000000Z", "-crl_nextupdate", "20200201000000Z")
    assert expires_at(certificate, crl=ca.crl) == datetime(2020, 2, 1, tzinfo=UTC)
    with pytest.raises(GraftError, match=r"ca\.crl: CRL has expired"):
        check_certificate(ca.member, "demo", "a")


def test_list_in_the_ca_file_gets_a_warning(ca):
    assert not misplaced_crl_warning(ca.member)
    ca.issued.authority.write_text(ca.issued.authority.read_text() + ca.crl.read_text())
    assert "`security.crl_file`" in misplaced_crl_warning(ca.issued.members["a"])
