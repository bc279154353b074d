"""TLS and redirects, against a fake Vault on loopback."""

import json
import ssl
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
import trustme

from graft.config.encryption import EncryptionSettings
from graft.config.fields import SecretText
from graft.config.oidc import OidcSettings
from graft.config.sources import _fetch
from graft.errors import Denied, KeyUnavailable, Unreachable
from graft.security.keys.vault import unwrap
from graft.web.auth.oidc import Login, OidcProvider
from graft.worker.kinds.http_client import HttpClient

CA = trustme.CA().create_child_ca()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        batch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["batch_input"]
        self.server.requests.append((self.headers["X-Vault-Token"], batch[0]["ciphertext"]))
        self.send_response(307 if self.server.active else 200)
        self.send_header("Location", self.server.active + self.path)
        self.end_headers()
        if not self.server.active:
            self.wfile.write(b'{"data": {"batch_results": [{"plaintext": "a2V5"}]}}')

    def log_message(self, *_):
        pass


@pytest.fixture
def serve(monkeypatch):
    def serve(scheme="https", active=""):
        server = stack.enter_context(HTTPServer(("127.0.0.1", 0), Handler))
        server.url, server.active, server.requests = f"{scheme}://127.0.0.1:{server.server_port}", active, []
        if scheme == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            CA.issue_cert("127.0.0.1").configure_cert(context)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        return server

    monkeypatch.setenv("no_proxy", "*")
    with ExitStack() as stack:
        yield serve


@pytest.fixture
def ca_file(tmp_path):
    CA.cert_pem.write_to_path(tmp_path / "ca.crt")
    return tmp_path / "ca.crt"


def decrypt(server, ca_file):
    settings = EncryptionSettings(vault_address=server.url, vault_token=SecretText("t"), vault_ca_file=str(ca_file))
    return unwrap(settings, ["wrapped"])


def test_the_ca_file_may_hold_an_intermediate(serve, ca_file):
    assert decrypt(serve(), ca_file) == [b"key"]


async def test_the_ca_file_of_an_oidc_provider_may_hold_an_intermediate(serve, ca_file):
    provider = OidcProvider(OidcSettings(serve().url, "graft", ca_file=str(ca_file)))
    with pytest.raises(Denied, match="returned status 501"):  # so the handshake succeeded
        await provider.authorization_url(Login("http://localhost/cb"))


async def test_ssl_cert_file_may_hold_an_intermediate(serve, ca_file, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    url = serve().url
    async with HttpClient().http as client:
        assert (await client.get(url)).status_code == 501
    with pytest.raises(Unreachable, match="returned 501"):
        _fetch(url)


def test_an_untrusted_certificate_points_to_the_ca_file(serve, ca_file):
    trustme.CA().cert_pem.write_to_path(ca_file)
    with pytest.raises(KeyUnavailable, match="vault_ca_file"):
        decrypt(serve(), ca_file)


@pytest.mark.parametrize(("source", "target"), [("https", "https"), ("http", "https"), ("http", "http")])
def test_a_standby_redirects_to_the_active_server(serve, ca_file, source, target):
    active = serve(target)
    assert decrypt(serve(source, active.url), ca_file) == [b"key"]
    assert active.requests == [("t", "wrapped")]


def test_no_redirect_leaves_tls_or_follows_another(serve, ca_file):
    plaintext, active = serve("http"), serve()
    for target in (plaintext.url, serve(active=active.url).url, ""):
        standby = serve(active=target or "nonsense")
        with pytest.raises(KeyUnavailable, match="api_addr"):
            decrypt(standby, ca_file)
    assert plaintext.requests == active.requests == []
