"""Members that communicate through the example transport plugin."""

import tomllib
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio

from graft import Factory
from graft.client import Client, Start
from graft.config import load
from graft.errors import Denied, Unreachable, UsageError
from graft.member.server.transports import GROUP, load_transport
from graft.transport.custom import use_transport
from tests.member.server.harness import Field
from tests.support.servers import plan_of
from tests.support.waiting import until

EXAMPLE = Path(__file__).parents[3] / "examples" / "transport-plugin"
LARGE_FILE = """
graft = 1
name = "large"
[nodes.write]
run = "head -c 20000000 /dev/zero > out.bin"
output = "file"
output_path = "out.bin"
"""


@pytest.fixture(autouse=True)
def plugins(tmp_path, monkeypatch):
    target = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["entry-points"][GROUP]["sockets"]
    metadata = tmp_path / "transports-1.0.dist-info"
    metadata.mkdir()
    (metadata / "entry_points.txt").write_text(f"[{GROUP}]\nsockets = {target}\nbroken = graft_sockets:missing\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.syspath_prepend(EXAMPLE)
    for module in ("sockets", "server"):
        monkeypatch.setattr(f"graft.transport.{module}.resolve", lambda address, **_: pytest.fail(f"TCP: {address}"))


@pytest.fixture
def options():
    with TemporaryDirectory() as directory:  # short enough for socket paths
        yield {"transport.options.directory": directory, "engine.lease": "60s", "engine.election_timeout": "3s"}


@pytest.mark.release
@pytest.mark.slow
async def test_cluster_runs_without_tcp(tmp_path, options):
    field, open_transport = Field(tmp_path, ["a", "b"]), load_transport("sockets")
    settings = field.settings("a", ["a"], **options, **{"transport.kind": "sockets"})

    async def run(factory, *, task_status):
        async with factory.open() as cluster:
            task_status.started(cluster)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        await nursery.start(run, Factory(settings))
        joined = await nursery.start(run, Factory(field.settings("b", [], **options), transport=open_transport))
        run_id = await joined.runs.start_run(Start(plan_of(LARGE_FILE, tmp_path), {}, base=tmp_path))
        await joined.runs.wait(run_id)
        assert joined.runs.run_view(run_id).status == "succeeded"
        digest = sha256(bytes(20_000_000)).hexdigest()
        await until(lambda: len(list(tmp_path.glob(f"[ab]/files/{digest}"))) == 2)
        async with open_transport(settings) as transport, use_transport(transport):
            async with field.client("b") as client:
                assert [member.id for member in await client.members()] == ["a", "b"]
            async with Client(field.address["a"], patience_seconds=0) as anonymous:
                with pytest.raises((Denied, Unreachable)):
                    await anonymous.members()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"transport.kind": "pigeon"}, "unknown transport `pigeon`"),
        ({"transport.kind": "broken"}, "cannot be loaded"),
        ({"security.force_plaintext": False}, "without TLS"),
        ({"transport.listen_port": 0}, "cannot pick a free port"),
        ({}, "must be an existing directory"),
    ],
)
async def test_invalid_settings(flags, message):
    base = {"transport.kind": "sockets", "security.plaintext": True, "security.force_plaintext": True}
    with pytest.raises(UsageError, match=message):
        async with Factory(load(flags=base | flags, host_name="h").settings).open():
            pytest.fail("the member started")


async def test_plugin_without_its_decorator():
    async def undecorated(settings):
        yield

    settings = load(flags={"security.plaintext": True, "security.force_plaintext": True}, host_name="h").settings
    with pytest.raises(UsageError, match="async context manager"):
        async with Factory(settings, transport=undecorated).open():
            pytest.fail("the member started")
