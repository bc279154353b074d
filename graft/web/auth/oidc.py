"""An OpenID Connect client: the authorization code flow with PKCE (RFC 7636).

A login has one secret, the PKCE verifier, which stays in a cookie. `state` and `nonce` are derived from it, so a login
is bound to its browser and any member can complete it. The provider's keys are fetched for each login, which makes key
rotation a non-event.

`groups` is not a standard scope. Some providers refuse it, and others need it without listing it in their discovery
document. By default, a login therefore omits it if it is unlisted. If that yields no groups claim, the login is
repeated with the scope, and if the provider refuses that, once more without.
"""

from __future__ import annotations

import json
import logging
import warnings
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from contextlib import aclosing
from hashlib import sha256
from importlib.util import find_spec
from secrets import token_urlsafe
from typing import Any, Final
from urllib.parse import quote, urlencode

import httpx2
import msgspec
import trio
from attrs import evolve, field, frozen

from graft.api.access import USER_PREFIX
from graft.config.oidc import DEFAULT_SCOPES, OidcSettings, is_provider_url
from graft.errors import Denied, UsageError
from graft.platform.pem import pem_source
from graft.platform.tls import create_tls_context
from graft.web.backend import Caller

log = logging.getLogger("graft.web")

TIMEOUT_SECONDS: Final = 10.0  # per request to the provider
METADATA_SECONDS: Final = 300.0  # how long the discovery document is cached
CLOCK_SKEW_SECONDS: Final = 60
MAX_RESPONSE_BYTES: Final = 1 << 20
MAX_USER_LENGTH: Final = 255
ALGORITHMS: Final = [f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)]
ALGORITHMS.extend(("EdDSA", "Ed25519", "Ed448"))
WITH_GROUPS, WITHOUT_GROUPS = "~with-groups", "~without-groups"  # suffixes for the verifier of a repeated login


def _digest(text: str) -> str:
    return urlsafe_b64encode(sha256(text.encode()).digest()).rstrip(b"=").decode()


def _provider_error(message: str) -> Denied:
    return Denied(f"OIDC login failed: {message}", reason="provider")


def describe_error(response: Mapping[str, Any]) -> str:
    """Return the code and description of an OAuth error response, quoted for a log."""
    return repr(": ".join(str(response[key]) for key in ("error", "error_description") if key in response)[:400])


class GroupsNotRequested(Denied):
    """The login yielded no groups, and should be repeated with the `groups` scope."""


@frozen
class Login:
    """A login in progress."""

    redirect_uri: str
    verifier: str = field(factory=lambda: token_urlsafe(32), repr=False)

    @property
    def state(self) -> str:
        return _digest(f"state:{self.verifier}")

    @property
    def nonce(self) -> str:
        return _digest(f"nonce:{self.verifier}")

    def repeat(self, suffix: str) -> Login:
        return Login(self.redirect_uri, Login(self.redirect_uri).verifier + suffix)


@frozen
class _Metadata:
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)
    scopes_supported: Any = None


class OidcProvider:
    """The configured provider. Its methods raise Denied, with the reason `provider` or `no_role`."""

    def __init__(self, settings: OidcSettings, transport: httpx2.AsyncBaseTransport | None = None) -> None:
        if find_spec("joserfc") is None:
            raise UsageError("`web.oidc` requires the joserfc package", hint="install Graft with the `oidc` extra")
        try:
            self._tls = create_tls_context(ca_file=settings.ca_file)
        except OSError as error:
            raise UsageError(
                f"web.oidc.ca_file: cannot load {pem_source(settings.ca_file)}: {error.strerror}"
            ) from None
        self._settings, self._transport = settings, transport
        self._cached: tuple[float, _Metadata] | None = None  # with its expiry

    async def authorization_url(self, login: Login) -> str:
        """Return the provider's page on which the user signs in."""
        metadata = await self._metadata()
        endpoint, omits_groups = metadata.authorization_endpoint, self._omits_groups(metadata, login)
        scopes = [scope for scope in self._settings.scopes if not (omits_groups and scope == "groups")]
        query = {
            "response_type": "code",
            "client_id": self._settings.client_id,
            "redirect_uri": login.redirect_uri,
            "scope": " ".join(dict.fromkeys(("openid", *scopes))),
            "state": login.state,
            "nonce": login.nonce,
            "code_challenge": _digest(login.verifier),
            "code_challenge_method": "S256",
        }
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query)}"

    def _omits_groups(self, metadata: _Metadata, login: Login) -> bool:
        is_unlisted = isinstance(metadata.scopes_supported, list) and "groups" not in metadata.scopes_supported
        is_default = self._settings.scopes is DEFAULT_SCOPES  # an equal value that is configured is sent as it is
        return is_default and is_unlisted and not login.verifier.endswith(WITH_GROUPS)

    async def authenticate(self, login: Login, code: str) -> Caller:
        """Redeem an authorization code, and return the user with their roles."""
        settings, metadata = self._settings, await self._metadata()
        tokens = await self._redeem(metadata, login, code)
        claims = self._verify(metadata, login, tokens.get("id_token"), await self._request("GET", metadata.jwks_uri))
        is_complete = all(_claim(claims, name) is not None for name in (settings.user_claim, settings.groups_claim))
        may_repeat = self._omits_groups(metadata, login) and not login.verifier.endswith(WITHOUT_GROUPS)
        if not is_complete:
            try:
                claims = await self._add_userinfo(metadata, tokens, claims)
            except Denied as error:  # with the scope, the ID token may be enough
                raise (GroupsNotRequested(error.message, reason=error.reason) if may_repeat else error) from None
        was_named_by_subject = settings.user_claim == "email" and "email_verified" not in claims  # in earlier releases
        if was_named_by_subject and is_complete and "xms_edov" not in claims:
            try:
                claims = await self._add_userinfo(metadata, tokens, claims)
            except Denied as error:  # the ID token is enough to sign in
                log.warning("cannot check whether the address of %r is verified: %s", claims["sub"], error.message)
        lacks_groups = not _claim(claims, settings.groups_claim) and not _has_overage(settings, claims)
        if lacks_groups and may_repeat and settings.names_groups():
            raise GroupsNotRequested(f"the provider sent no `{settings.groups_claim}` claim", reason="no_role")
        caller, subject = _caller(settings, claims), str(claims["sub"])
        has_alias = was_named_by_subject and caller.user != subject and not subject.startswith(USER_PREFIX)
        return evolve(caller, alias=subject) if has_alias else caller

    async def _add_userinfo(
        self, metadata: _Metadata, tokens: dict[str, Any], claims: dict[str, Any]
    ) -> dict[str, Any]:
        if not metadata.userinfo_endpoint:
            return claims
        headers = {"Authorization": f"Bearer {tokens.get('access_token')}"}
        userinfo = await self._request("GET", metadata.userinfo_endpoint, headers=headers)
        if userinfo.get("sub") != claims["sub"]:
            raise _provider_error("the userinfo response describes another user")
        if len({str(source["email"]).lower() for source in (claims, userinfo) if "email" in source}) > 1:
            userinfo["email_verified"] = userinfo["xms_edov"] = None  # they describe another address
        return {name: value for name, value in userinfo.items() if value is not None} | claims

    async def _metadata(self) -> _Metadata:
        if self._cached is None or self._cached[0] < trio.current_time():
            issuer = self._settings.issuer.rstrip("/")
            document = await self._request("GET", f"{issuer}/.well-known/openid-configuration")
            self._cached = trio.current_time() + METADATA_SECONDS, _parse_metadata(document, issuer)
        return self._cached[1]

    async def _redeem(self, metadata: _Metadata, login: Login, code: str) -> dict[str, Any]:
        client_id, secret = self._settings.client_id, self._settings.client_secret.reveal()
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": login.redirect_uri,
            "code_verifier": login.verifier,
        }
        if secret and "client_secret_basic" in metadata.token_endpoint_auth_methods_supported:
            credentials = quote(client_id, safe=""), quote(secret, safe="")
            return await self._request("POST", metadata.token_endpoint, data=form, auth=credentials)
        form |= {"client_id": client_id} | ({"client_secret": secret} if secret else {})
        return await self._request("POST", metadata.token_endpoint, data=form)

    def _verify(self, metadata: _Metadata, login: Login, id_token: Any, keys: Any) -> dict[str, Any]:
        """Return the claims of an ID token, if the provider issued it for this client and this login."""
        from joserfc import jwk, jws, jwt
        from joserfc.errors import JoseError

        expected = jwt.JWTClaimsRegistry(
            leeway=CLOCK_SKEW_SECONDS,
            iss={"essential": True, "value": metadata.issuer},
            aud={"essential": True, "value": self._settings.client_id},
            azp={"value": self._settings.client_id},
            nonce={"essential": True, "value": login.nonce},
            sub={"essential": True},
            exp={"essential": True},
        )
        registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)  # providers add their own headers
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "EdDSA is deprecated")  # only its name, which the provider chooses
                claims = jwt.decode(id_token, jwk.KeySet.import_key_set(keys), registry=registry).claims
            expected.validate(claims)
        except (JoseError, KeyError, TypeError, ValueError) as error:
            raise _provider_error(f"invalid ID token: {error}") from None
        return claims

    async def _request(self, method: str, url: str, **options: Any) -> dict[str, Any]:
        """Return the JSON object that the provider responds with."""
        try:
            with trio.fail_after(TIMEOUT_SECONDS):
                status, body = await self._download(method, url, options)
        except (httpx2.HTTPError, httpx2.InvalidURL, trio.TooSlowError) as error:
            raise _provider_error(f"cannot reach {url}: {str(error) or 'no response'}") from None
        try:
            document = json.loads(body)
        except ValueError:
            document = None
        if not isinstance(document, dict):
            raise _provider_error(f"{url} returned status {status} without a JSON object")
        if status != 200:
            raise _provider_error(f"{url} returned status {status}: {describe_error(document)}")
        return document

    async def _download(self, method: str, url: str, options: dict[str, Any]) -> tuple[int, bytearray]:
        body = bytearray()
        async with (
            httpx2.AsyncClient(verify=self._tls, transport=self._transport, timeout=TIMEOUT_SECONDS) as client,
            client.stream(method, url, **options) as response,
            aclosing(response.aiter_bytes()) as chunks,
        ):
            async for chunk in chunks:
                body += chunk
                if len(body) > MAX_RESPONSE_BYTES:
                    raise _provider_error(f"the response from {url} exceeds {MAX_RESPONSE_BYTES} bytes")
        return response.status_code, body


def _parse_metadata(document: dict[str, Any], issuer: str) -> _Metadata:
    try:
        metadata = msgspec.convert(document, _Metadata)
    except msgspec.ValidationError as error:
        raise _provider_error(f"invalid discovery document: {error}") from None
    if metadata.issuer.rstrip("/") != issuer:
        raise _provider_error(f"the provider's issuer is {metadata.issuer!r}, but `web.oidc.issuer` is {issuer!r}")
    for url in (
        metadata.authorization_endpoint,
        metadata.token_endpoint,
        metadata.jwks_uri,
        metadata.userinfo_endpoint,
    ):
        if expected := is_provider_url(url):
            raise _provider_error(f"the provider has the endpoint {url!r}; expected {expected}")
    return metadata


def _claim(claims: Mapping[str, Any], name: str) -> Any:
    """Return a claim or None. A dotted name selects a nested claim, unless a claim has exactly that name."""
    if name in claims:
        return claims[name]
    outer, _, inner = name.partition(".")
    return _claim(claims[outer], inner) if isinstance(claims.get(outer), dict) else None


def _has_overage(settings: OidcSettings, claims: Mapping[str, Any]) -> bool:
    """Return whether the provider left out the groups because there are too many, as Entra ID does."""
    elsewhere = claims.get("_claim_names")
    is_elsewhere = isinstance(elsewhere, dict) and settings.groups_claim in elsewhere
    return is_elsewhere or (settings.groups_claim == "groups" and bool(claims.get("hasgroups")))


def _caller(settings: OidcSettings, claims: Mapping[str, Any]) -> Caller:
    user = _claim(claims, settings.user_claim)
    is_verified = claims.get("email_verified", claims.get("xms_edov")) in (True, "true", "1")
    if not user or (settings.user_claim == "email" and not is_verified):
        problem = "an unverified" if user else "no"
        fix = "set `web.oidc.user_claim` to a claim that users cannot edit, or to `sub` to keep this name"
        log.warning(
            "the user %r is named by `sub`, having %s `%s`; %s", claims["sub"], problem, settings.user_claim, fix
        )
        user = claims["sub"]  # an unverified address could impersonate an approver
    if not isinstance(user, str) or not user.isprintable() or len(user) > MAX_USER_LENGTH:
        raise _provider_error(f"the claim `{settings.user_claim}` is not a valid user name")
    if user.startswith(USER_PREFIX):
        raise _provider_error(f"the user name {user!r} is reserved for an API token")
    value = _claim(claims, settings.groups_claim)
    groups = [group for group in (value if isinstance(value, list) else [value]) if isinstance(group, str)]
    cause = f"`{settings.groups_claim}` is {str(groups)[:300]}"
    if value is None and _has_overage(settings, claims):
        cause = 'they have too many groups for a token; assign app roles, and set `web.oidc.groups_claim = "roles"`'
        log.warning("the groups of %s are unknown: %s", user, cause)
    if not (roles := settings.roles_for(groups)):
        raise Denied(f"{user} has no role; {cause}", reason="no_role")
    return Caller(user, roles)
