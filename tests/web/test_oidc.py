"""OIDC login against a fake provider. `browser/test_login.py` uses a real one."""

import os
from types import SimpleNamespace

import httpx2
import pytest
from attrs import evolve
from joserfc import jwk

from graft.config import load
from graft.config.fields import SecretText
from graft.config.oidc import OidcSettings
from graft.config.settings import WebSettings
from graft.errors import Denied, UsageError
from graft.web.auth.member import MemberAccess
from graft.web.auth.oidc import Login, OidcProvider
from tests.support.web_auth import ISSUER, SESSION, FakeProvider, connect, session_of

SETTINGS = OidcSettings(ISSUER, "graft", operator_groups=("ops",), author_groups=("dev",))


@pytest.fixture(autouse=True)
def no_ca_certificates(monkeypatch):
    """Loading them takes longer than a test, and the fake provider needs none."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture
def provider():
    return FakeProvider()


async def log_in(provider, **settings):
    client, login = OidcProvider(evolve(SETTINGS, **settings), provider.transport), Login("http://localhost/cb")
    return await client.authenticate(login, provider.authorize(await client.authorization_url(login)).params["code"])


@pytest.mark.parametrize(
    ("claims", "settings", "user", "roles"),
    [
        ({"email": "a@x.test", "email_verified": True}, {}, "a@x.test", {"operator"}),
        ({"email": "a@x.test", "email_verified": False}, {}, "u1", {"operator"}),
        ({"email": "a@x.test", "aud": ["other", "graft"], "azp": "graft"}, {}, "u1", {"operator"}),
        ({"email": "a@x.test", "xms_edov": True}, {}, "a@x.test", {"operator"}),
        ({"email": "a@x.test", "xms_edov": "0"}, {}, "u1", {"operator"}),
        ({"email": "a@x.test", "xms_edov": True, "email_verified": False}, {}, "u1", {"operator"}),
        ({"upn": "ann", "groups": "dev"}, {"user_claim": "upn"}, "ann", {"author"}),
        ({"realm": {"roles": ["dev", "ops", {}]}}, {"groups_claim": "realm.roles"}, "u1", {"author", "operator"}),
        ({"x.test/groups": ["dev"]}, {"groups_claim": "x.test/groups"}, "u1", {"author"}),
        ({"groups": None}, {"viewer_groups": ("*",)}, "u1", {"viewer"}),
    ],
)
async def test_claims_determine_the_user_and_roles(provider, claims, settings, user, roles):
    provider.claims |= claims
    caller = await log_in(provider, **settings)
    assert (caller.user, caller.roles) == (user, roles)


@pytest.mark.parametrize(
    "claims",
    [
        *({name: None} for name in ("iss", "aud", "nonce", "sub", "exp")),
        *({name: "other"} for name in ("iss", "aud", "nonce", "azp", "exp")),
        {"exp": 1},
    ],
    ids=str,
)
async def test_an_id_token_for_another_login_is_rejected(provider, claims):
    provider.claims |= claims
    with pytest.raises(Denied, match="invalid ID token"):
        await log_in(provider)


@pytest.mark.parametrize(("algorithm", "curve"), [("EdDSA", "Ed25519"), ("Ed25519", "Ed25519"), ("Ed448", "Ed448")])
@pytest.mark.filterwarnings("ignore:EdDSA is deprecated")  # when the provider signs
async def test_an_edwards_curve_may_sign(provider, algorithm, curve):
    provider.key = provider.signing_key = jwk.OKPKey.generate_key(curve)
    provider.algorithm = algorithm
    assert (await log_in(provider)).user == "u1"


async def test_only_a_published_asymmetric_key_may_sign(provider):
    for key, algorithm in ((jwk.ECKey.generate_key("P-256"), "ES256"), (jwk.OctKey.generate_key(), "HS256")):
        provider.signing_key, provider.algorithm = key, algorithm
        with pytest.raises(Denied, match="invalid ID token"):
            await log_in(provider)


@pytest.mark.parametrize("name", ["token:ci", "a\nb", "x" * 256, 7], ids=["token", "newline", "long", "number"])
async def test_an_unusable_user_name_is_rejected(provider, name):
    provider.claims["upn"] = name
    with pytest.raises(Denied, match="user name"):
        await log_in(provider, user_claim="upn")


async def test_userinfo_supplies_missing_claims_of_the_same_user(provider):
    provider.claims["groups"], provider.userinfo["groups"] = None, ["dev"]
    assert (await log_in(provider)).roles == {"author"}
    provider.userinfo["sub"] = "u2"
    with pytest.raises(Denied, match="another user"):
        await log_in(provider)


@pytest.mark.parametrize(
    ("userinfo", "user"),
    [
        ({"email": "A@x.test", "email_verified": True}, "a@x.test"),
        ({"email": "other@x.test", "email_verified": True}, "u1"),
        ({}, "u1"),
        (None, "u1"),
    ],
)
async def test_userinfo_can_verify_the_address(provider, caplog, userinfo, user):
    provider.claims["email"] = "a@x.test"
    provider.userinfo |= userinfo or {}
    provider.overrides = {"/userinfo": httpx2.Response(401)} if userinfo is None else {}
    assert (await log_in(provider)).user == user
    assert ("web.oidc.user_claim" in caplog.text) == (user == "u1")


@pytest.mark.parametrize("marker", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}])
async def test_a_groups_overage_is_named(provider, caplog, marker):
    provider.claims |= {"groups": None, **marker}
    with pytest.raises(Denied, match=r"too many groups.*app roles"):
        await log_in(provider)
    assert (await log_in(provider, viewer_groups=("*",))).roles == {"viewer"}
    assert "too many groups" in caplog.text


@pytest.mark.parametrize(
    ("supported", "configured", "expected"),
    [
        (["openid", "email"], None, "openid email"),
        (["openid", "groups"], None, "openid email groups"),
        (None, None, "openid email groups"),
        (["openid", "email"], "email,groups", "openid email groups"),
    ],
)
async def test_the_default_scopes_follow_the_discovery_document(provider, supported, configured, expected):
    provider.metadata["scopes_supported"] = supported
    flags = {"issuer": ISSUER, "client_id": "graft", "viewer_groups": "*", "scopes": configured}
    settings = load(flags={f"web.oidc.{name}": value for name, value in flags.items() if value}).settings.web.oidc
    url = await OidcProvider(settings, provider.transport).authorization_url(Login(""))
    assert httpx2.URL(url).params["scope"] == expected


async def test_the_client_authenticates_as_the_provider_requires(provider):
    await log_in(provider, client_secret=SecretText("s"))
    assert (provider.authorization, provider.form.get("client_secret")) == ("Basic Z3JhZnQ6cw==", None)
    provider.metadata["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
    await log_in(provider, client_secret=SecretText("s"))
    assert (provider.authorization, provider.form["client_secret"]) == (None, "s")


@pytest.mark.parametrize(
    ("metadata", "overrides", "message"),
    [
        ({"issuer": "other"}, {}, "web.oidc.issuer"),
        ({"jwks_uri": 7}, {}, "invalid discovery document"),
        ({"token_endpoint": "http://provider.invalid/token"}, {}, "expected an https URL"),
        ({}, {"/token": httpx2.ConnectError("refused")}, "cannot reach"),
        ({}, {"/token": httpx2.Response(502, text="<html>")}, "502 without a JSON object"),
        ({}, {"/token": httpx2.Response(401, json={"error": "invalid_client"})}, "invalid_client"),
        ({}, {"/token": httpx2.Response(400, json={"error": "e", "error_description": "AADSTS70"})}, "AADSTS70"),
        ({}, {"/token": httpx2.Response(200, json={})}, "invalid ID token"),
        ({}, {"/keys": httpx2.Response(200, json={})}, "invalid ID token"),
        ({}, {"/keys": httpx2.Response(200, content=bytes(2 << 20))}, "exceeds"),
    ],
)
async def test_a_faulty_provider_is_reported(provider, metadata, overrides, message):
    provider.metadata |= metadata
    provider.overrides = overrides
    with pytest.raises(Denied, match=message):
        await log_in(provider)


def test_a_missing_ca_file_is_reported_at_start_up(tmp_path):
    with pytest.raises(UsageError, match=r"web\.oidc\.ca_file"):
        OidcProvider(evolve(SETTINGS, ca_file=str(tmp_path / "missing")))


@pytest.fixture
async def relying_party(api, nursery, provider):
    def new_client():  # each one talks to a separate server
        access = MemberAccess(api.service, WebSettings())
        access.provider = OidcProvider(SETTINGS, provider.transport)
        return connect(api, nursery, access)

    async def start(page="/"):
        return provider.authorize((await client.get(f"{SESSION}/oidc", params={"next": page})).headers["location"])

    client = new_client()
    return SimpleNamespace(client=client, other=new_client(), start=start)


async def destination(client, url):
    return (await client.get(url)).headers["location"]


async def test_a_login_is_bound_to_its_browser_but_not_to_a_member(relying_party):
    callback = await relying_party.start("/runs?search=a%20b.c")
    assert await destination(relying_party.other, callback) == "/sign-in?error=expired"
    forged = callback.copy_set_param("state", "é")
    assert (await destination(relying_party.client, forged)).startswith("/sign-in?error=expired&")
    relying_party.other.cookies = relying_party.client.cookies
    assert await destination(relying_party.other, callback) == "/runs?search=a%20b.c"
    assert (await session_of(relying_party.other))["roles"] == ["operator"]
    assert (await destination(relying_party.client, callback)).startswith("/sign-in?error=provider&")  # a used code
    assert not (await session_of(relying_party.client))["authenticated"]


async def test_a_login_returns_only_to_this_site(relying_party, api):
    for page in ("//x.invalid", "/\\x.invalid", "https://x.invalid", "/\t/x.invalid", "", "/" + "x" * 4000):
        assert await destination(relying_party.client, await relying_party.start(page)) == "/"
    assert len(await api.service.tokens()) == 1  # each login replaced the previous session


async def test_a_rejected_login_opens_no_session(relying_party, api, provider):
    provider.claims["groups"] = ["sales", "*"]
    assert await destination(relying_party.client, await relying_party.start()) == "/sign-in?error=no_role"
    assert "sales" in api.audit[-1].text
    declined = (await relying_party.start()).copy_set_param("error", "access_denied")
    assert await destination(relying_party.client, declined) == "/sign-in?error=denied"
    assert await api.service.tokens() == []


async def test_a_failed_login_keeps_its_destination(relying_party):
    for root in ("", "/ns/red"):
        declined = (await relying_party.start(f"{root}/runs?a=b")).copy_set_param("error", "access_denied")
        assert await destination(relying_party.client, declined) == f"{root}/sign-in?error=denied&next=%2Fruns%3Fa%3Db"


async def test_the_providers_reason_is_audited(relying_party, api):
    callback = (await relying_party.start()).copy_merge_params(
        {"error": "invalid_client", "error_description": "AADSTS650053"}
    )
    assert await destination(relying_party.client, callback) == "/sign-in?error=provider"
    assert "AADSTS650053" in api.audit[-1].text


@pytest.mark.parametrize("overrides", [{}, {"/userinfo": httpx2.Response(401)}])
async def test_groups_that_need_an_unlisted_scope_are_still_received(relying_party, provider, overrides):
    provider.overrides = overrides
    provider.metadata["scopes_supported"], provider.claims["groups"] = ["openid", "email"], None
    url = await destination(relying_party.client, await relying_party.start("/runs"))
    assert httpx2.URL(url).params["scope"] == "openid email groups"
    provider.claims |= {"groups": ["dev"], "email": "a@x.test"}
    assert await destination(relying_party.client, provider.authorize(url)) == "/runs"
    assert (await session_of(relying_party.client))["roles"] == ["author"]


async def test_a_login_continues_without_a_refused_groups_scope(relying_party, provider):
    provider.metadata["scopes_supported"], provider.claims["groups"] = ["openid", "email"], None
    url = await destination(relying_party.client, await relying_party.start())
    url = await destination(relying_party.client, provider.authorize(url).copy_set_param("error", "invalid_scope"))
    assert httpx2.URL(url).params["scope"] == "openid email"
    assert await destination(relying_party.client, provider.authorize(url)) == "/sign-in?error=no_role"


async def test_the_groups_scope_is_not_tried_if_no_role_needs_it(provider):
    provider.metadata["scopes_supported"], provider.claims["groups"] = ["openid", "email"], None
    assert (await log_in(provider, operator_groups=(), author_groups=(), viewer_groups=("*",))).roles == {"viewer"}


@pytest.mark.parametrize(("claim", "admitted"), [("xms_edov", ["a@x.test", "u1"]), ("email_verified", ["a@x.test"])])
async def test_a_user_whom_earlier_releases_named_by_subject_keeps_those_approvals(
    relying_party, api, provider, claim, admitted
):
    provider.claims |= {"email": "a@x.test", claim: True}
    await destination(relying_party.client, await relying_party.start())
    headers = {"X-CSRF-Token": (await session_of(relying_party.client))["csrf_token"]}
    for number, approver in enumerate(["a@x.test", "u1", "u2"]):
        await api.run(f"[nodes.ok]\nwait = 'approval'\nby = ['name:{approver}']\n", f"r{number}")
        response = await relying_party.client.post(
            f"/api/v1/runs/r{number}/approve", json={"path": "ok"}, headers=headers
        )
        assert response.is_success == (approver in admitted)
