"""Roles by namespace in certificates, tokens and OIDC groups."""

import pytest
import trio

from graft.client import Client
from graft.config.oidc import OidcSettings
from graft.errors import Denied, UsageError
from graft.member.server.restore import restore
from graft.security.grants import is_grant
from graft.service import tokens
from graft.transport import namespacing
from graft.transport.methods import may_call
from tests.support.servers import open_engine, open_services
from tests.support.teams import open_teams
from tests.support.web_api import open_api


@pytest.mark.parametrize(
    ("grant", "namespace", "expected"),
    [
        ("operator", "red", "Status List Start Tokens Audit Backup"),
        ("operator@red", "red", "Status List Start Tokens"),
        ("operator@default", "default", "Status List Start Tokens"),
        ("operator@red", "default", "Status"),
        ("author", "default", "Status List Start"),
        ("author", "red", "Status"),
        ("viewer@red", "red", "Status List"),
    ],
)
def test_what_a_grant_permits(grant, namespace, expected):
    methods = [
        "Cluster/Status",
        *(f"Workflows/{name}" for name in ("List", "Start", "Tokens", "Audit")),
        "Cluster/Backup",
    ]
    assert [
        name.partition("/")[2] for name in methods if may_call(name, frozenset({grant}), namespace)
    ] == expected.split()


def test_malformed_grants():
    assert not any(map(is_grant, ["member@red", "operator@", "@red", "author@Red", "author@a@b"]))


def test_oidc_groups_map_to_grants():
    settings = OidcSettings(viewer_groups=("*",), grants=("author@red=cn=devs", "viewer@blue=*", "operator@red=ops"))
    assert settings.roles_for(["cn=devs"]) == {"viewer", "author@red", "viewer@blue"}


async def test_a_namespace_operator_manages_only_its_own_tokens(tmp_path, monkeypatch):
    async with (
        open_teams(tmp_path) as teams,
        teams.client("operator") as admin,
        teams.client("red-operator", "red") as red,
    ):
        shared, own = (
            await admin.create_token("ci", ["viewer@red", "author@blue"]),
            await red.create_token("ci", ["operator"]),
        )
        assert (own.token.user, own.token.roles) == ("token:ci@red", ("operator@red",))
        assert list(await red.tokens()) == [own.token]
        with pytest.raises(Denied, match="outside"):
            await red.create_token("more", ["viewer@blue"])
        monkeypatch.setattr(tokens, "MAX_NAMESPACE_TOKENS", 1)
        with pytest.raises(UsageError, match="limit of 1"):
            await red.create_token("more", ["viewer"])
        await red.revoke_tokens([shared.token.id, own.token.id])
        assert list(await admin.tokens()) == [shared.token]
        async with teams.http(shared.secret) as http:
            for name in ("red", "blue"):
                session = (await http.get("/session", params={"namespace": name})).json()
                assert (session["namespaces"], session["can_write"]) == (["blue", "red"], name == "blue")


async def test_a_server_without_namespaces_rejects_a_namespaced_call(tmp_path, monkeypatch):
    monkeypatch.setattr(namespacing, "remove_suffix", lambda headers: headers)
    async with (
        open_engine(tmp_path) as engine,
        open_services(engine) as address,
        Client(address, namespace="red") as red,
    ):
        with pytest.raises(UsageError, match="older Graft release"):
            await red.list()


async def test_a_local_server_has_one_namespace(tmp_path):
    async with open_api(tmp_path) as api:
        api.backend.only_namespace = "red"
        assert (await api.read("/session"))["namespace"] == "red"
        for name, status in (("red", 200), ("default", 404), ("Red", 400), ("red\n", 400), (["red", "blue"], 400)):
            assert (await api.get("/runs", params={"namespace": name})).status_code == status


async def test_an_operator_resumes_only_the_tokens_of_its_namespace(tmp_path):
    async with open_teams(tmp_path / "old") as teams, teams.client("operator") as admin:
        issued = [await admin.create_token(name, [f"viewer@{name}"]) for name in ("red", "blue")]
        with (tmp_path / "backup").open("wb") as file:
            await admin.backup(file)
    (tmp_path / "new").mkdir()
    await trio.to_thread.run_sync(restore, tmp_path / "backup", tmp_path / "new" / "a")

    async def statuses():
        async with teams.http(issued[0].secret) as red, teams.http(issued[1].secret) as blue:
            return [
                (await red.get("/runs?namespace=red")).status_code,
                (await blue.get("/runs?namespace=blue")).status_code,
            ]

    async with open_teams(tmp_path / "new") as teams, teams.client("red-operator", "red") as operator:
        assert await statuses() == [401, 401]
        await operator.resume_tokens([item.token.id for item in issued])
        assert await statuses() == [200, 401]
        assert [record.text.split()[:3] for record in teams.audited if record.text.startswith("resumed")] == [
            ["resumed", "token", issued[0].token.id]
        ]
