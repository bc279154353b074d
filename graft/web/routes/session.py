"""Signing in and out of the web UI."""

from __future__ import annotations

import re
from typing import Annotated, Final
from urllib.parse import quote, unquote

from attrs import field, frozen
from msgspec import Meta
from starlette.responses import RedirectResponse, Response

from graft.engine.driver.state.answers import admitted_as
from graft.errors import Denied
from graft.namespaces import NAMESPACE
from graft.observability.audit import SIGNED_IN, AuditRecord
from graft.security.grants import granted_namespaces, roles_in
from graft.service.audit.trail import commit_record
from graft.transport.methods import may_call
from graft.web.auth.access import Access, Identity, matches_secret, verify_secret
from graft.web.auth.gate import GATE, IDENTITY
from graft.web.auth.local import LocalAccess
from graft.web.auth.member import MemberAccess
from graft.web.auth.oidc import WITH_GROUPS, WITHOUT_GROUPS, GroupsNotRequested, Login, OidcProvider, describe_error
from graft.web.backends.directory import DirectoryBackend
from graft.web.problems import HttpError, not_found
from graft.web.routing import PREFIX, PUBLIC, Call, Route

CALLBACK: Final = "/session/oidc/callback"
LOGIN_COOKIE: Final = "login"  # VERIFIER.PAGE
LOGIN_SECONDS: Final = 600
_OWN_PAGE: Final = re.compile(r"/(?!/)[^\\\x00-\x1f\x7f]*")  # browsers read `//host` and `/\host` as another site
_NAMESPACE_PATH: Final = re.compile(rf"/ns/{NAMESPACE.pattern}(?=/)")
MAX_PAGE_LENGTH: Final = 3000  # percent-encoded, so that it fits in a cookie


@frozen
class LoginOptions:
    """The ways to sign in to this server."""

    oidc: bool
    token: bool


@frozen
class Session:
    """The caller. With a session cookie, requests other than GET must send `csrf_token` in `X-CSRF-Token`.

    Attributes:
        namespace: The namespace of this request, to which `can_write` and `is_operator` apply.
        namespaces: The namespaces that the caller can switch to.
        admitted_as: The entries of an approval's `by` that admit the caller.
        accepts_tokens: False if the server acts with its own credentials, as `graft ui --server` does.
        data_option: For the owner of `graft ui`, the option by which a command reaches its data directory.
    """

    authenticated: bool
    user: str
    roles: tuple[str, ...]
    csrf_token: str
    can_write: bool
    is_operator: bool
    can_sign_out: bool
    login: LoginOptions
    namespace: str
    namespaces: list[str]
    admitted_as: list[str]
    accepts_tokens: bool
    data_option: str


@frozen
class SignIn:
    """An API token to exchange for a session cookie."""

    token: str = field(repr=False)


async def get_session(call: Call) -> Session:
    """Return the caller's name and roles, and the ways to sign in."""
    access, identity, roles = _access(call), _identity(call), call.caller.roles
    member = access if isinstance(access, MemberAccess) else None
    backend = call.backend
    return Session(
        authenticated=bool(roles),
        user=call.caller.user,
        roles=tuple(sorted(roles)),
        csrf_token=identity.csrf_token,
        can_write=may_call("Workflows/Act", roles, call.caller.namespace),
        is_operator="operator" in call.caller.service_roles,
        can_sign_out=bool(identity.session),
        login=LoginOptions(oidc=bool(member and member.provider), token=bool(member)),
        namespace=call.caller.namespace,
        namespaces=_namespaces(call),
        admitted_as=sorted(admitted_as(call.caller.user, call.caller.service_roles)),
        accepts_tokens=access is not None and access.accepts_tokens,
        data_option=backend.data_option if isinstance(backend, DirectoryBackend) and identity.session else "",
    )


def _namespaces(call: Call) -> list[str]:
    grants, backend = call.caller.roles, call.backend
    names = {*backend.namespaces, *(() if backend.only_namespace else granted_namespaces(grants))}
    return sorted(name for name in names if roles_in(grants, name))


async def sign_in(call: Call, body: SignIn) -> Response:
    """Exchange an API token for a session cookie. Revoking the token ends the session."""
    if not isinstance(access := _access(call), MemberAccess):
        raise not_found("this server has no token login", hint="open the sign-in link that `graft ui` printed")
    call.request.scope[GATE].count_sign_in(call.request)
    if (token := await verify_secret(access.find_token, call.request, body.token.strip())) is None:
        message = "the API token is unknown, expired or revoked"
        call.request.scope[GATE].record_denial(call.request, "token", message)
        raise HttpError(401, "unauthenticated", message, hint="an operator can create one with `graft token create`")
    response = Response(status_code=204)
    await _record_sign_in(call, await access.sign_in(call.request, response, token.user, token.roles, token))
    return response


async def sign_out(call: Call) -> Response:
    """End the browser's session on every member."""
    response = Response(status_code=204)
    if _identity(call).session and (access := _access(call)):
        await access.sign_out(call.request, response)
    return response


async def sign_in_owner(call: Call, code: str = "") -> Response:
    """Redeem the one-time link that `graft ui` prints."""
    if not isinstance(access := _access(call), LocalAccess):
        raise not_found("only `graft ui` has a sign-in link")
    response = _redirect(call, "/")
    if access.redeem(call.request, response, code):
        return response
    return _failure(call, Denied("the sign-in link is wrong or was already used", reason="link"))


async def start_oidc_login(
    call: Call, next: Annotated[str, Meta(description="The page to return to.")] = "/"
) -> Response:
    """Redirect the browser to the OIDC provider."""
    access, _ = _oidc(call)
    return await _redirect_to_provider(call, Login(_redirect_uri(call, access)), next)


async def _redirect_to_provider(call: Call, login: Login, next_page: str) -> Response:
    access, provider = _oidc(call)
    try:
        response = RedirectResponse(await provider.authorization_url(login), 303)
    except Denied as error:
        return _failure(call, error, next_page)
    page = quote(next_page, safe="")
    cookie = f"{login.verifier}.{page if len(page) <= MAX_PAGE_LENGTH else ''}"
    access.origins.set_cookie(call.request, response, LOGIN_COOKIE, cookie, LOGIN_SECONDS)
    return response


async def finish_oidc_login(call: Call) -> Response:
    """Complete a login. Register this URL with the provider as the redirect URI."""
    (access, provider), query = _oidc(call), call.request.query_params
    call.request.scope[GATE].count_sign_in(call.request)
    verifier, _, page = access.origins.cookie(call.request, LOGIN_COOKIE).partition(".")
    login = Login(_redirect_uri(call, access), verifier)
    try:
        if not (verifier and matches_secret(query.get("state", ""), login.state)):
            raise Denied("the OIDC login expired, or was started in another browser", reason="expired")
        if problem := query.get("error"):
            if verifier.endswith(WITH_GROUPS):
                return await _redirect_to_provider(call, login.repeat(WITHOUT_GROUPS), unquote(page))
            reason = "denied" if problem == "access_denied" else "provider"
            raise Denied(f"the OIDC provider reported {describe_error(query)}", reason=reason)
        caller = await provider.authenticate(login, query.get("code", ""))
    except GroupsNotRequested:
        return await _redirect_to_provider(call, login.repeat(WITH_GROUPS), unquote(page))
    except Denied as error:
        return _failure(call, error, unquote(page))
    response = _redirect(call, unquote(page))
    access.origins.delete_cookie(call.request, response, LOGIN_COOKIE)
    identity = await access.sign_in(call.request, response, caller.user, caller.roles, alias=caller.alias)
    await _record_sign_in(call, identity)
    return response


def _access(call: Call) -> Access | None:
    gate = call.request.scope.get(GATE)
    return None if gate is None else gate.access


def _identity(call: Call) -> Identity:
    return call.request.scope.get(IDENTITY) or Identity(call.caller)


def _oidc(call: Call) -> tuple[MemberAccess, OidcProvider]:
    if not isinstance(access := _access(call), MemberAccess) or access.provider is None:
        raise not_found("this server has no OIDC login", hint="on a member, set `web.oidc.issuer`")
    return access, access.provider


def _redirect_uri(call: Call, access: Access) -> str:
    return access.origins.origin(call.request) + PREFIX + CALLBACK


def _redirect(call: Call, page: str) -> Response:
    return RedirectResponse(call.request.scope["root_path"] + (page if _OWN_PAGE.fullmatch(page) else "/"), 303)


def _failure(call: Call, error: Denied, next_page: str = "") -> Response:
    """Return to the sign-in page with the reason and the destination. Only the audit log gets the details."""
    call.request.scope[GATE].record_denial(call.request, f"login_{error.reason}", error.message)
    match = _NAMESPACE_PATH.match(next_page)
    root = match[0] if match else ""
    page = next_page.removeprefix(root)
    destination = "" if page in ("", "/") else f"&next={quote(page, safe='')}"
    return _redirect(call, f"{root}/sign-in?error={error.reason}{destination}")


async def _record_sign_in(call: Call, identity: Identity) -> None:
    """Record a login before its cookie is sent. Raises Rejected."""
    user, roles = identity.caller.user, tuple(sorted(identity.caller.roles))
    record = AuditRecord(SIGNED_IN, f"{user} signed in as {', '.join(roles)}", call.address, user, roles)
    await commit_record(call.audit, record)


ROUTES: Final = (
    Route("GET", "/session", get_session, PUBLIC),
    Route("POST", "/session", sign_in, PUBLIC, status=204, max_body_bytes=1024),
    Route("DELETE", "/session", sign_out, PUBLIC, status=204),
    Route("GET", "/session/owner", sign_in_owner, PUBLIC, status=303),
    Route("GET", "/session/oidc", start_oidc_login, PUBLIC, status=303),
    Route("GET", CALLBACK, finish_oidc_login, PUBLIC, status=303),
)
