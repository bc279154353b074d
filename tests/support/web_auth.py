"""The HTTP API behind the real gate, and an OIDC provider, both in this process."""

import time
from base64 import urlsafe_b64encode
from hashlib import sha256
from urllib.parse import parse_qsl

import httpx2
from joserfc import jwk, jwt
from starlette.responses import HTMLResponse

from graft.web.app import create_app
from graft.web.auth.gate import Gate, authenticate

ISSUER = "http://127.0.0.1:1"  # never connected to
SESSION = "/api/v1/session"


def connect(api, nursery, access, origin="http://localhost"):
    """Return a client with its own cookies."""
    app = create_app(api.backend, authenticate, nursery, audit=api.audit.append, fallback=HTMLResponse("page"))
    transport = httpx2.ASGITransport(Gate(app, access, api.audit.append))
    return httpx2.AsyncClient(transport=transport, base_url=origin, trust_env=False)


def bearer(secret):
    return {"Authorization": f"Bearer {secret}"}


async def session_of(client, root="", **options):
    response = await client.get(root + SESSION, **options)
    assert response.status_code == 200, response.text
    return response.json()


async def sign_in(client, secret):
    """Open a session, and send its CSRF token from now on."""
    response = await client.post(SESSION, json={"token": secret})
    assert response.status_code == 204, response.text
    client.headers["X-CSRF-Token"] = (await session_of(client))["csrf_token"]
    return response


class FakeProvider:
    """A provider whose responses a test can change. A claim that is None is left out."""

    def __init__(self):
        self.key = self.signing_key = jwk.ECKey.generate_key("P-256")
        self.algorithm = "ES256"
        self.claims = {"iss": ISSUER, "aud": "graft", "sub": "u1", "exp": int(time.time()) + 3600, "groups": ["ops"]}
        self.userinfo = {"sub": "u1"}
        self.metadata = {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"}
        self.metadata |= {f"{name}_endpoint": f"{ISSUER}/{name}" for name in ("authorization", "token", "userinfo")}
        self.overrides = {}  # a response or an exception, by path
        self._logins = {}
        self.transport = httpx2.MockTransport(self._respond)

    def authorize(self, url):
        """Approve a login, and return the URL that the browser returns to."""
        query = self._logins["c1"] = httpx2.URL(url).params
        return httpx2.URL(query["redirect_uri"], params={"code": "c1", "state": query["state"]})

    def _respond(self, request):
        path = request.url.path
        if isinstance(override := self.overrides.get(path), Exception):
            raise override
        if override or path == "/token":
            return override or self._issue(request)
        documents = {"/keys": {"keys": [self.key.as_dict(private=False)]}, "/userinfo": self.userinfo}
        return httpx2.Response(200, json=documents.get(path, self.metadata))

    def _issue(self, request):
        self.form, self.authorization = dict(parse_qsl(request.content.decode())), request.headers.get("authorization")
        login = self._logins.pop(self.form.get("code"), {})
        challenge = urlsafe_b64encode(sha256(self.form["code_verifier"].encode()).digest()).decode().rstrip("=")
        if login.get("code_challenge") != challenge:
            return httpx2.Response(400, json={"error": "invalid_grant"})
        claims = {name: value for name, value in {"nonce": login["nonce"], **self.claims}.items() if value is not None}
        id_token = jwt.encode({"alg": self.algorithm}, claims, self.signing_key, [self.algorithm])
        return httpx2.Response(200, json={"id_token": id_token, "access_token": "opaque"})
