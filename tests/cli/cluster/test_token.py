"""`graft token`, the OIDC settings, and the use of a data directory's tokens with `graft ui`."""

import json
from pathlib import Path

import httpx2
import pytest
import trio

from graft.api.access import TokenView
from graft.cli.commands.setup.token import _select
from graft.use_cases.connections.data_directory import has_owner
from graft.use_cases.connections.location import Location
from graft.web.local import open_backend, open_local_web
from tests.support.waiting import until_sync


def create(graft, *arguments):
    return json.loads(graft("token", "create", *arguments, "--json").out)


def test_a_session_is_also_selected_by_its_users_alias():
    session = TokenView("a", "ann@x.test", ("viewer",), 0, 1, created_by="u1", is_session=True)
    assert _select([session, TokenView("b", "token:ci", ("viewer",), 0, 1, created_by="u1")], "u1", "x") == [session]


def test_a_token_is_revoked_by_id_secret_or_name(graft):
    first, second, *others = (create(graft, "ci") for _ in range(4))
    assert (first["user"], first["roles"]) == ("token:ci", ["viewer"])
    assert first["id"][:12] in graft("token", "ls").out
    assert graft("token", "revoke", "").code == 2
    for selector, tokens in ((first["id"][:12], [first]), (second["secret"], [second]), ("ci", others)):
        assert json.loads(graft("token", "revoke", selector, "--json").out) == {"revoked": [t["id"] for t in tokens]}
    assert graft("token", "ls", "--json").out == ""
    assert "no valid token or session matches this secret" in graft("token", "revoke", first["secret"]).err
    audit = Path(".graft/audit.log").read_text()
    assert (audit.count("created token"), audit.count("revoked token"), audit.count("graft_")) == (4, 4, 0)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["a:b"], "invalid token name"),
        (["a", "--role", "member"], "--role"),
        (["a", "--expires", "30"], "--expires"),
        (["a", "--expires", "400d"], "between 1s and 366d"),
    ],
)
def test_bad_arguments(graft, arguments, message):
    result = graft("token", "create", *arguments)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


def test_oidc_settings_are_validated_and_the_secret_is_masked(graft, monkeypatch):
    monkeypatch.setenv("GRAFT_SECURITY__PLAINTEXT", "true")
    for name, value, problem in (
        ("ISSUER", "http://login.invalid", "an https URL"),
        ("ISSUER", "https://login.invalid", "web.oidc.client_id"),
        ("CLIENT_ID", "graft", "viewer_groups"),
    ):
        monkeypatch.setenv(f"GRAFT_WEB__OIDC__{name}", value)
        assert problem in graft("config", "show").err
    monkeypatch.setenv("GRAFT_WEB__OIDC__VIEWER_GROUPS", "*")
    monkeypatch.setenv("GRAFT_WEB__OIDC__CLIENT_SECRET", "hunter2")
    shown = graft("config", "show").out
    assert "client_secret" in shown
    assert "hunter2" not in shown


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the background process is detached
def test_graft_ui_accepts_a_token_but_does_not_approve_for_it(graft, write):
    flow = write("f.toml", "graft = 1\n[nodes.ok]\nwait = 'approval'\n")
    graft("run", str(flow), "--id", "r")
    headers = {"Authorization": f"Bearer {create(graft, 'ci', '--role', 'author')['secret']}"}

    async def main():
        async with (
            open_backend(Location(data=".graft"), print) as backend,
            open_local_web(backend) as links,
            httpx2.AsyncClient(base_url=httpx2.URL(links.shared).join("/api/v1"), trust_env=False, timeout=60) as api,
        ):
            assert (await api.get("/runs")).status_code == 401
            assert (await api.get("/runs", headers=headers)).is_success
            assert (await api.post("/runs/r/approve", json={"path": "ok"}, headers=headers)).status_code == 403
            assert (await api.post("/runs/r/cancel", headers=headers)).is_success

    trio.run(main)
    until_sync(lambda: not has_owner(".graft"))
