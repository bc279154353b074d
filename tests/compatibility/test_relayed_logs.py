"""A cluster of mixed releases serves live logs to clients of either release, through either member."""

from contextlib import aclosing

import pytest
import trio

from graft.client import link
from graft.transport.channel import open_channel
from tests.compatibility.releases import PREVIOUS, V0_1_0, open_command_line, open_mixed_fleet
from tests.support.network import open_proxy
from tests.support.servers import plan_of
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

pytestmark = pytest.mark.release

FLOW = """
[nodes.work]
for_each = "${ [1, 2] }"
run = "echo begins >&2; until [ -e go ]; do sleep 0.05; done"
"""


async def steps_with_lines(client):
    """Return the paths of the first two lines, which no member has archived yet."""
    lost = []
    async with aclosing(client.logs("r", follow=True, lost=lambda *loss: lost.append(loss))) as lines:
        first = [await anext(lines), await anext(lines)]
    assert not lost
    return sorted(line.path for line in first)


@pytest.mark.parametrize("release", [PREVIOUS, V0_1_0])
async def test_mixed_releases_serve_live_logs(release, program_of, tmp_path, monkeypatch):
    program = program_of(release)
    async with open_mixed_fleet(tmp_path, ["new", "old"], {"resources.total": 1}) as fleet:
        fleet.start("new")
        fleet.start("old", program)
        await fleet.all_live("new", "old")
        advertised = [process.address for process in fleet.processes.values()]
        with trio.fail_after(2 * DEFAULT_TIMEOUT_SECONDS):
            # The older member cannot relay, so the client dials the other.
            async with fleet.client("old") as client:
                await client.start(plan_of(FLOW), base=tmp_path, run_id="r")
                assert await steps_with_lines(client) == ["work[0]", "work[1]"]

            async with open_command_line(program) as released:
                for address in advertised:
                    assert (await released("logs", "r", "--server", address)).count("begins") == 2

            def open_from_outside(address, **options):
                assert address not in advertised
                return open_channel(address, **options)

            monkeypatch.setattr(link, "open_channel", open_from_outside)
            async with open_proxy(fleet.processes["new"].address) as proxy, fleet.client_at(proxy.address) as client:
                assert await steps_with_lines(client) == ["work[0]", "work[1]"]
            (tmp_path / "go").touch()
