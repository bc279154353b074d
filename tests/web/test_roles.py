"""Every route of the table, called with every role and with none, through each kind of credential."""

import re

import pytest

from graft.config.settings import WebSettings
from graft.security.roles import USER_ROLES
from graft.transport.methods import METHODS
from graft.web.auth.local import LocalAccess
from graft.web.auth.member import MemberAccess
from graft.web.routing import PREFIX, PUBLIC, all_routes
from tests.support.web_auth import bearer, connect, session_of, sign_in

PROTECTED = [route for route in all_routes() if route.rule != PUBLIC]


async def call(client, route, root=""):
    return await client.request(route.method, root + PREFIX + re.sub(r"{[^}]*}", "x", route.path))


async def check_routes(client, role, root=""):
    """Compare each outcome with the policy, which is restated here: viewers read, and the other roles also write."""
    actual, expected = {}, {}
    for route in PROTECTED:
        status = (await call(client, route, root)).status_code
        actual[route.name] = status if status in (401, 403) or status >= 500 else "allowed"
        is_for_viewers = route.method == "GET" and route.name != "get_reply"  # A reply is for those who may request it.
        expected[route.name] = 401 if role is None else 403 if role == "viewer" and not is_for_viewers else "allowed"
    assert actual == expected
    for route in sorted(set(all_routes()) - set(PROTECTED), key=lambda route: (route.method == "DELETE", route.name)):
        response = await call(client, route, root)
        assert response.status_code in (200, 204, 303, 400, 401, 404, 415), response.text


def test_only_these_routes_are_public():
    public = {route.path for route in all_routes() if route.rule == PUBLIC and not route.path.startswith("/session")}
    assert public <= {"/openapi.json", "/flows/{name}/triggers/{trigger}"}  # a webhook checks its own secret


def test_a_route_that_can_write_has_the_rule_of_a_write():
    for route in PROTECTED:
        assert METHODS[route.rule].mutates == (route.method != "GET"), route.name
        assert route.method != "GET" or "service" not in route.hints, route.name


@pytest.mark.parametrize("role", USER_ROLES)
async def test_every_route_with_a_token_and_a_session(api, nursery, role):
    access, issued = MemberAccess(api.service, WebSettings()), await api.service.create_token("t", [role], 3600)
    script, browser = connect(api, nursery, access), connect(api, nursery, access)
    script.headers.update(bearer(issued.secret))
    await check_routes(script, role)
    await sign_in(browser, issued.secret)
    await check_routes(browser, role)
    await sign_in(browser, issued.secret)  # the last route signed it out
    await api.service.revoke_tokens([issued.token.id])
    await check_routes(script, None)
    await check_routes(browser, None)


async def test_every_route_without_credentials(api, nursery):
    for access in (MemberAccess(api.service, WebSettings()), LocalAccess()):
        await check_routes(connect(api, nursery, access), None)


async def test_every_route_with_the_local_links(api, nursery):
    client = connect(api, nursery, access := LocalAccess())
    root = (await client.get(access.owner_path)).headers["location"].rstrip("/")
    client.headers["X-CSRF-Token"] = (await session_of(client, root))["csrf_token"]
    await check_routes(client, "viewer", access.shared_path.rstrip("/"))
    await check_routes(client, "operator", root)
    await check_routes(client, "viewer", root)  # signed out


async def test_every_write_with_a_cookie_needs_the_csrf_token(api, nursery):
    access, issued = MemberAccess(api.service, WebSettings()), await api.service.create_token("t", ["operator"], 3600)
    client, other = connect(api, nursery, access), connect(api, nursery, access)
    await sign_in(client, issued.secret)
    await sign_in(other, issued.secret)
    for token in ("", other.headers["X-CSRF-Token"]):
        client.headers["X-CSRF-Token"] = token
        codes = {(await call(client, route)).json()["code"] for route in all_routes() if route.method != "GET"}
        assert codes == {"csrf"}
