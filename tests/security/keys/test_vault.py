"""Key rotation against a real Vault."""

import json
import subprocess
from contextlib import suppress

import httpx2
import pytest
import trio
from attrs import evolve

from graft import Client
from graft.config.encryption import EncryptionSettings
from graft.config.fields import SecretText
from graft.errors import GraftError, KeyUnavailable
from graft.member.server.restore import restore
from graft.security.keys.master import unwrap, wrap
from graft_dsl import compile_text
from tests.chaos.fleet import free_port
from tests.security.keys.markers import MARKER, files_with_marker
from tests.support.forking import graft_command
from tests.support.programs import find_program
from tests.support.terminals import graft_process
from tests.support.waiting import until, until_sync
from tests.support.web_cluster import web_cluster

pytestmark = pytest.mark.slow

FLOW = """
name = "echo"
params.text = { type = "string" }
nodes.copy.value = "${ params.text }"
outputs.text = "${ copy.out }"
"""
POLICY = """
path "transit/keys/graft" { capabilities = ["read"] }
path "transit/encrypt/graft" { capabilities = ["update"] }
path "transit/decrypt/graft" { capabilities = ["update"] }
"""


class Vault:
    def __init__(self):
        self.listen = f"127.0.0.1:{free_port()}"
        self.url = f"http://{self.listen}"

    def post(self, path, **body):
        options = {"headers": {"X-Vault-Token": "test"}, "timeout": 60, "trust_env": False}
        return httpx2.post(f"{self.url}/v1/{path}", json=body, **options).raise_for_status()

    def mount(self):
        with suppress(httpx2.HTTPError):
            return self.post("sys/mounts/transit", type="transit")


@pytest.fixture(scope="module")
def vault():
    vault = Vault()
    command = [find_program("vault"), "server", "-dev", "-dev-root-token-id=test", "-dev-no-store-token"]
    with subprocess.Popen([*command, f"-dev-listen-address={vault.listen}"], stdout=subprocess.DEVNULL) as process:
        try:
            until_sync(vault.mount, 120)
            yield vault
        finally:
            process.kill()


@pytest.fixture
def cluster(tmp_path, vault, monkeypatch):
    vault.post("transit/keys/graft")
    vault.post("sys/policies/acl/graft", policy=POLICY)
    token = vault.post("auth/token/create", policies=["graft"]).json()["auth"]["client_token"]
    (tmp_path / "token").write_text(token)
    settings = {"encryption.vault_address": vault.url, "encryption.vault_token_file": str(tmp_path / "token")}
    with web_cluster(tmp_path, settings=settings) as cluster:
        for name, value in settings.items():
            monkeypatch.setenv(f"GRAFT_{name.upper().replace('.', '__')}", value)
        yield cluster


def test_errors_name_their_cause(vault):
    vault.post("transit/keys/derived", derived=True)
    settings = EncryptionSettings(vault_address=vault.url, vault_key="derived", vault_token=SecretText("test"))
    wrapped = wrap(settings, [bytes(32)])
    with pytest.raises(KeyUnavailable, match="create the transit key"):
        wrap(evolve(settings, vault_key="misspelt"), [bytes(32)])
    with pytest.raises(KeyUnavailable, match="check the token"):
        unwrap(evolve(settings, vault_token=SecretText("wrong")), wrapped)
    vault.post("transit/keys/derived/rotate")
    vault.post("transit/keys/derived/config", min_decryption_version=2)
    with pytest.raises(KeyUnavailable, match="retired"):
        unwrap(settings, wrapped)


def test_a_local_run_is_encrypted_and_survives_a_rotation(tmp_path, vault):
    def graft(*arguments):
        code, out, err = graft_process(*arguments, "--data", "data", cwd=tmp_path, env=variables)
        assert code == 0, err
        return out

    settings = {"ADDRESS": vault.url, "KEY": "local", "TOKEN": "test"}
    variables = {f"GRAFT_ENCRYPTION__VAULT_{name}": value for name, value in settings.items()}
    vault.post("transit/keys/local")
    (tmp_path / "flow.toml").write_text(FLOW)
    graft("run", "flow.toml", "--id", "r", "--text", MARKER)
    vault.post("transit/keys/local/rotate")
    assert "vault:v2" in graft("keys", "rotate", "--json")
    vault.post("transit/keys/local/config", min_decryption_version=2)
    assert MARKER in graft("show", "r", "--json")
    assert not files_with_marker(tmp_path / "data")


async def graft_keys(cluster, action):
    command = [*graft_command(), "keys", action, "--json", "--server", cluster.servers]
    result = await trio.run_process(command, capture_stdout=True, check=False)
    return result.returncode, {row["member"]: row.get("master_key") for row in json.loads(result.stdout)["members"]}


async def kill_while_rotating(cluster, name, work):
    async def rotate(task_status):
        async with Client(cluster.addresses[name], patience_seconds=0, call_seconds=60) as member:
            await member.rotate_keys()
            task_status.started()
            with suppress(GraftError):
                while True:
                    await member.rotate_keys()

    async with trio.open_nursery() as nursery:
        await nursery.start(rotate)
        await work()
        cluster.kill(name)


async def start(cluster, names):
    for name in names:
        cluster.start(name)
    await until(lambda: all(map(cluster.is_serving, names)), 180)


@pytest.mark.release
async def test_rotation_with_members_being_killed_loses_nothing(tmp_path, vault, cluster):
    plan, runs = compile_text(FLOW).plan, {}

    async def start_runs():
        for _ in range(5):
            text = f"plaintext-marker-{len(runs)}"
            runs[await client.start(plan, {"text": text})] = text

    async with cluster.client() as client:
        await start_runs()
        with (tmp_path / "old.backup").open("wb") as file:
            await client.backup(file)
        vault.post("transit/keys/graft/rotate")
        await kill_while_rotating(cluster, leader := await cluster.leader(), start_runs)
        vault.post("transit/keys/graft/rotate")
        rotated = dict.fromkeys("abc", "vault:v3")
        assert await graft_keys(cluster, "rotate") == (1, rotated | {leader: None})
        await start(cluster, [leader])
        assert await graft_keys(cluster, "status") == (0, rotated | {leader: "vault:v2"})
        await kill_while_rotating(cluster, leader, start_runs)
    for name in list(cluster.processes):
        cluster.kill(name)
    assert restore(tmp_path / "old.backup", tmp_path / "restored").runs == 5

    vault.post("transit/keys/graft/config", min_decryption_version=3)
    await start(cluster, "abc")
    for address in cluster.addresses.values():
        async with Client(address, patience_seconds=60) as member:
            assert {run_id: (await member.wait(run_id)).outputs["text"] for run_id in runs} == runs
    for name in "abc":
        cluster.kill(name)
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"plaintext-marker" in path.read_bytes()]
