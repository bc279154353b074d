"""Commands against a multiprocess cluster whose members fail mid-request."""

from __future__ import annotations

import json
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest
import trio

from graft.api.logs import LogLine
from tests.chaos.fleet import Fleet, open_fleet
from tests.support.commands import CommandResult
from tests.support.forking import graft_command
from tests.support.waiting import until

pytestmark = pytest.mark.slow

LEASE = "10m"  # it must not expire: a member loses its steps only by stopping or restarting

# Six items on three members. Each runs until the gate file exists, leaving time to stop members.
FLOW = """
    graft = 1
    name = "tick"
    [params.gate]
    type = "string"
    [nodes.items]
    for_each = "${ [0, 1, 2, 3, 4, 5] }"
    as = "i"
    run = 'echo begin $I; n=0; while [ ! -e "$GATE" ]; do n=$((n+1)); echo $I tick $n; sleep 0.2; done; echo end $I'
    env = { I = "${ i }", GATE = "${ params.gate }" }
"""


@pytest.fixture
def flow(tmp_path: Path) -> str:
    """Write the flow to a dedicated directory, so that the members' changing files are not uploaded with it."""
    path = tmp_path / "flow" / "tick.toml"
    path.parent.mkdir()
    path.write_text(dedent(FLOW))
    return str(path)


async def command(*words: str) -> CommandResult:
    done = await trio.run_process([*graft_command(), *words], capture_stdout=True, capture_stderr=True, check=False)
    return CommandResult(done.returncode, done.stdout.decode(), done.stderr.decode())


def server(fleet: Fleet, *ids: str) -> tuple[str, str]:
    return ("--server", ",".join(f"127.0.0.1:{fleet.processes[id].port}" for id in ids or fleet.processes))


async def read_logs(*words: str, warnings: int = 0) -> CommandResult:
    """Run `graft logs r --json` until it omits no more members than expected. It does not wait for slow ones."""

    async def read() -> CommandResult | None:
        result = await command("logs", "r", "--json", *words)
        return result if len(result.err.splitlines()) == warnings else None

    return await until(read)


def records(result: CommandResult) -> list[Any]:
    return [json.loads(line) for line in result.out.splitlines()]


@pytest.mark.release
async def test_follow_survives_member_shutdown_and_crash(tmp_path: Path, flow: str) -> None:
    """Each command connects to the member that shuts down gracefully, then to the one that is killed."""
    gate = tmp_path / "gate"
    settings: Any = {"lease": LEASE, "grace": "0.5s", "drain_timeout": "1s"}
    async with open_fleet(tmp_path / "fleet", "abc", plaintext=True, **settings) as fleet:
        at = server(fleet, "a", "b", "c")
        params = ("--gate", str(gate))
        results: dict[str, CommandResult] = {}

        async def lines() -> list[LogLine]:
            async with fleet.client() as client:
                return [line async for line in client.logs("r")]

        async def ticks() -> Counter[str]:
            return Counter(line.path for line in await lines())

        async def all_members_log() -> bool:
            return {line.member for line in await lines()} == set("abc")

        async def all_items_log(since: Counter[str]) -> bool:
            return len(await ticks() - since) == 6

        async def follow(name: str, *words: str) -> None:
            with (tmp_path / name).open("wb") as stdout:
                argv = [sys.executable, "-m", "graft", *words, *at]
                done = await trio.run_process(argv, stdout=stdout, capture_stderr=True, check=False)
            results[name] = CommandResult(done.returncode, (tmp_path / name).read_text(), done.stderr.decode())

        async with trio.open_nursery() as nursery:
            assert (await command("run", flow, *params, "--id", "r", "--detach", *at)).code == 0
            nursery.start_soon(follow, "run", "run", flow, *params, "--id", "r", "--json", "--logs", "all")
            nursery.start_soon(follow, "events", "events", "r", "-f", "--json")
            nursery.start_soon(follow, "logs", "logs", "r", "-f", "--json")
            await until(all_members_log)
            await until(lambda: all((tmp_path / name).stat().st_size for name in ("run", "events", "logs")))
            assert await fleet.shut_down("a") == 0
            fleet.start("a")
            await fleet.all_live()
            fleet.kill("b")
            await fleet.leader()
            fleet.start("b")
            await fleet.all_live()
            await until(partial(all_items_log, await ticks()))  # the items on `b` have restarted
            gate.touch()
        assert {name: result.code for name, result in results.items()} == {"run": 0, "events": 0, "logs": 0}, results
        whole = records(await command("events", "r", "--json", *at))
        assert records(results["events"]) == whole
        shown = [record for record in records(results["run"]) if record["type"] == "event"]
        assert shown == whole[-len(shown) :]
        assert whole[-1]["what"] == "succeeded"
        stored = Counter(map(key, records(await read_logs(*at))))
        followed = Counter(map(key, records(results["logs"])))
        assert {line for line, count in followed.items() if count > 1} == set()
        assert stored.keys() == followed.keys()
        assert {line[1] for line in stored} == {"a", "b", "c"}


def key(record: Any) -> tuple[Any, ...]:
    return (record["path"], record["member"], record["attempt"], record["text"], record["at"])


@pytest.mark.release
async def test_disconnected_client_reports_that_run_continues(tmp_path: Path, flow: str) -> None:
    output_file = tmp_path / "said"
    async with open_fleet(tmp_path / "fleet", "a", plaintext=True) as fleet:
        words = ("run", flow, "--gate", str(tmp_path / "gate"), "--id", "r", *server(fleet))
        with output_file.open("wb") as stderr:
            follower = await trio.lowlevel.open_process([sys.executable, "-m", "graft", *words], stderr=stderr)
        await until(lambda: "running" in output_file.read_text())
        fleet.kill("a")
        assert await follower.wait() == 6
        where = " ".join(server(fleet))
        assert output_file.read_text().endswith(f"\n  r continues without this command: `graft show r {where}`\n")


@pytest.mark.release
async def test_logs_span_members_and_minority_reports_no_quorum(tmp_path: Path, flow: str) -> None:
    gate = tmp_path / "gate"
    gate.touch()
    async with open_fleet(tmp_path / "fleet", "abc", plaintext=True, lease=LEASE) as fleet:
        assert (await command("run", flow, "--gate", str(gate), "--id", "r", *server(fleet))).code == 0
        for id in "abc":
            lines = records(await read_logs(*server(fleet, id)))
            assert Counter(line["text"] for line in lines) == Counter(
                f"{word} {number}" for word in ("begin", "end") for number in range(6)
            )
            assert {line["member"] for line in lines} == set("abc")
            assert [line["at"] for line in lines] == sorted(line["at"] for line in lines)
        leader = await fleet.leader()
        gone, *others = [id for id in "abc" if id != leader]
        fleet.kill(gone)
        for more in ((), ("-f",)):
            result = await read_logs(*more, *server(fleet, leader), warnings=1)
            assert result.code == 0
            assert {line["member"] for line in records(result)} >= {leader, *others}  # the rest once it is archived
            assert result.err.startswith(f"{gone} is not responding, so its latest logs may be missing: ")
            assert len(result.err.splitlines()) == 1
        fleet.kill(leader)
        (last,) = others
        for words in ("runs",), ("logs", "r"):
            result = await command(*words, *server(fleet))
            assert (result.code, result.out) == (6, "")
            assert "no quorum" in result.err
            assert "use `--stale` to read one member's state" in result.err
            result = await command(*words, "--stale", *server(fleet))
            assert result.code == 0
            assert result.out
            address = server(fleet, last)[1]
            assert f"read from the member at {address}; may be out of date" in result.err
        result = await command("status", *server(fleet))
        assert result.code == 6
        assert "no quorum: writes are rejected, and this status may be stale" in result.out
