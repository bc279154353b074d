"""`graft retry --redo` at a member that has no worker to replay the waiting runs."""

import subprocess
from functools import partial

import pytest
import trio

import graft
from graft.api.run_query import RunQuery
from graft.client import link
from graft.transport.channel import open_channel
from graft.use_cases.bulk.unreplayable import find_unreplayable
from graft.use_cases.connections.location import Location
from tests.apps.attached import open_workers, result_of
from tests.apps.test_redo import order, screen
from tests.member.server.harness import Field, lazy_hosts, steady_members  # noqa: F401
from tests.support.forking import graft_command
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.release]


def release(extra=None):
    app = graft.App("shop")
    app.flow(name="order")(order(extra))
    return app


async def test_waiting_runs_are_replayed_on_the_member_that_has_a_worker(tmp_path, monkeypatch):
    field = Field(tmp_path, "ab")
    connect = partial(field.client, "b", role="author")
    files = field.clients["author"]
    credentials = {"tls_ca": str(files.authority), "tls_cert": str(files.certificate), "tls_key": str(files.key)}
    command = ["retry", "--flow", "order", "--ran-on", "bad", "--redo", "--yes", "--server", field.address["a"]]
    command += [f"--{name.replace('_', '-')}={path}" for name, path in credentials.items()]

    def open_from_outside(address, **options):
        return open_channel(f"unix:{tmp_path}/nowhere" if address == field.address["b"] else address, **options)

    async def is_at(name):
        return (await client.state("r")).get("at") == name

    for name in ("bad", "good"):
        (tmp_path / name).mkdir()
    async with field.together("ab"), field.client("a") as client, open_workers(release(), tmp_path / "good") as good:
        worker = await good.start(connect, release="first")
        await client.start_flow("order", run_id="r")
        await until(lambda: is_at("paid"))
        await worker.leave(0)
        async with open_workers(release(screen), tmp_path / "bad") as bad:
            worker = await bad.start(connect, release="bad")
            await client.signal("r", "paid")
            await until(lambda: is_at("shipped"))
            await worker.leave(0)
        await good.start(connect, release="fixed")

        warnings = []
        with monkeypatch.context() as patch:
            patch.setattr(link, "open_channel", open_from_outside)
            location = Location(servers=(field.address["a"],), **credentials)
            assert not await find_unreplayable(client, location, RunQuery(name="order"), warnings.append)
        assert "add an address of b to --server" in warnings[0]

        done = await trio.run_process([*graft_command(), *command], capture_stdout=True, stderr=subprocess.STDOUT)
        assert b"redone 1 of 1 run" in done.stdout, done.stdout
        await client.signal("r", "shipped", "by air")
        assert await result_of(client, "r") == "by air"
