"""Tokens, sessions, the links of `graft ui`, and the checks that protect a browser."""

import httpx2
import pytest
import trio
from starlette.responses import StreamingResponse

from graft.config.settings import WebSettings
from graft.errors import NoQuorum
from graft.web.auth import gate
from graft.web.auth.local import LocalAccess
from graft.web.auth.member import MemberAccess
from tests.support.web_auth import SESSION, bearer, connect, session_of, sign_in


@pytest.fixture
async def client(api, nursery):
    return connect(api, nursery, MemberAccess(api.service, WebSettings()))


@pytest.fixture
async def issued(api):
    return await api.service.create_token("ann", ["author"], 3600)


async def test_a_token_and_its_session_expire_together(api, client, issued, monkeypatch):
    await sign_in(client, issued.secret)
    for offset, user in ((-1, "token:ann"), (0, "")):
        monkeypatch.setattr(api.engine, "wall_time", lambda offset=offset: issued.token.expires_at + offset)
        assert [(await session_of(client, headers=sent))["user"] for sent in ({}, bearer(issued.secret))] == [user] * 2
    assert await api.service.tokens() == []


async def test_signing_out_invalidates_copies_of_the_cookie_but_not_the_token(client, issued):
    await sign_in(client, issued.secret)
    copy = httpx2.Cookies(client.cookies)
    await client.delete(SESSION)
    assert not client.cookies
    client.cookies = copy
    assert not (await session_of(client))["authenticated"]
    assert (await session_of(client, headers=bearer(issued.secret)))["authenticated"]


async def test_a_session_or_a_hash_is_not_a_token(api, client, issued):
    await sign_in(client, issued.secret)
    for secret in (client.cookies["graft_session"], f"graft_{issued.token.id}"):
        assert (await client.post(SESSION, json={"token": secret})).status_code == 401
        assert not (await session_of(client, headers=bearer(secret)))["authenticated"]
    assert [record.reason for record in api.audit] == ["signed_in", "token"]
    assert "graft_" not in repr(api.audit)


async def test_a_token_cannot_approve_as_the_user_it_is_named_after(api, client, issued):
    for run_id, approver, is_allowed in (("a", "ann", False), ("b", "token:ann", True)):
        await api.run(f"[nodes.ok]\nwait = 'approval'\nby = ['name:{approver}']\n", run_id)
        response = await client.post(
            f"/api/v1/runs/{run_id}/approve", json={"path": "ok"}, headers=bearer(issued.secret)
        )
        assert response.is_success if is_allowed else response.status_code == 403


async def test_without_a_quorum_only_known_readers_are_authenticated(api, client, issued):
    async def no_quorum(*, lease):
        raise NoQuorum.reading(1, None)

    api.service.read_barrier = no_quorum
    assert (await session_of(client, headers=bearer(issued.secret)))["authenticated"]
    assert (await client.delete(SESSION, headers=bearer(issued.secret))).status_code == 503
    assert (await client.get(SESSION, headers=bearer("graft_new"))).status_code == 503
    assert (await client.get("/", headers=bearer("graft_new"))).text == "page"


async def test_revocation_aborts_a_stream(api, issued, monkeypatch):
    async def chunks():
        yield b"before"
        await api.service.revoke_tokens([issued.token.id])
        yield b"after"

    async def send(message):
        sent.append(message)

    monkeypatch.setattr(gate, "RECHECK_SECONDS", 0)
    headers = [(b"host", b"localhost"), (b"authorization", f"Bearer {issued.secret}".encode())]
    scope = {"type": "http", "scheme": "http", "method": "GET", "path": "/api/v1/x", "headers": headers}
    sent, body = [], chunks()
    await gate.Gate(StreamingResponse(body), MemberAccess(api.service, WebSettings()))(scope, trio.sleep_forever, send)
    await body.aclose()
    assert [(message["body"], message["more_body"]) for message in sent[1:]] == [(b"before", True)]


@pytest.mark.parametrize(("origin", "address"), [("https://localhost", ""), ("http://localhost", "https://graft.test")])
async def test_cookies_are_restricted_under_tls(api, nursery, issued, origin, address):
    client = connect(api, nursery, MemberAccess(api.service, WebSettings(address=address)), origin)
    cookie, *attributes = (await sign_in(client, issued.secret)).headers["set-cookie"].split("; ")
    assert cookie.startswith("__Host-graft_session=")
    assert {"Secure", "HttpOnly", "SameSite=lax", "Path=/"} <= set(attributes)


async def test_host_and_origin_are_checked(api, nursery):
    settings = WebSettings(address="https://Graft.test:443/", allowed_hosts=("m1.test",))
    client = connect(api, nursery, MemberAccess(api.service, settings))
    cases = [
        ("Host", 204, ["graft.test", "M1.test:8443", "localhost:1", "127.0.0.1", "[::1]:80"]),
        ("Host", 421, ["other.test", "graft.test.other.test", "localhost@other.test", "localhost/x", "[", ""]),
        ("Origin", 204, ["https://graft.test", "https://localhost"]),
        ("Origin", 403, ["http://graft.test", "https://graft.test:1", "https://other.test", "null", ""]),
        ("Sec-Fetch-Site", 403, ["cross-site", "same-site"]),
    ]
    for header, status, values in cases:
        for value in values:
            assert (await client.delete(SESSION, headers={header: value})).status_code == status, (header, value)
    assert (await client.get("/", headers={"Sec-Fetch-Site": "cross-site"})).text == "page"  # a link
    assert [record.reason for record in api.audit] == ["host", "origin"]


async def test_pages_and_errors_have_a_strict_policy(client):
    for path, host in (("/", "localhost"), (SESSION, "localhost"), ("/api/x", "localhost"), ("/", "other.test")):
        headers = (await client.get(path, headers={"Host": host})).headers
        assert headers["content-security-policy"].startswith("default-src 'none'; script-src 'self';")
        assert "unsafe" not in headers["content-security-policy"]
        assert headers["x-content-type-options"] == "nosniff"


async def test_the_owner_link_signs_in_one_browser(api, nursery):
    access = LocalAccess("ann")
    owner, guest = connect(api, nursery, access), connect(api, nursery, access)
    await guest.head(access.owner_path)
    await guest.get(access.owner_path + "x")
    root = (await owner.get(access.owner_path)).headers["location"].rstrip("/")
    for path in (access.owner_path, access.owner_path.partition("?")[0]):
        assert (await guest.get(path)).headers["location"] == f"{root}/sign-in?error=link"
    assert (await owner.get(access.owner_path)).headers["location"] == f"{root}/"
    assert [(await session_of(client, root))["user"] for client in (owner, guest)] == ["ann", ""]
    assert [cookie.path for cookie in owner.cookies.jar] == [root]
    for path in ("/", "/é/", access.shared_path[:-1] + "x/", f"/x{SESSION}"):
        assert (await owner.get(path)).status_code == 404


async def test_only_the_shared_link_works_under_any_host_name(api, nursery):
    access = LocalAccess()
    client, headers = connect(api, nursery, access), {"Host": "laptop.test:8000"}
    assert (await client.get(f"http://localhost{access.shared_path}api/v1/runs", headers=headers)).status_code == 200
    for path in (access.owner_path, "/api/v1/runs", "/"):
        assert (await client.get(f"http://localhost{path}", headers=headers)).status_code == 421
