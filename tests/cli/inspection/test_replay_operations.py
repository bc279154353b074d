"""`graft replay` and `graft sim --workload` reproduce user operations and check results."""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import trio
from attrs import evolve

from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft.service.runs import Runs
from graft.sim.flow.replay import RecordedAttempt, RunRecording
from graft.use_cases.simulation.recordings import read_recording
from graft.worker.assignment import Outcome
from graft_dsl import compile_text
from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.matrices import release_except
from tests.support.waiting import pause, until, until_sync

PARKS = """
[nodes.up]
run   = "test -e ok && echo 7"
retry = { attempts = 2, initial = "1ms", then = "pause" }
[nodes.next]
run = "true"
env = { N = "${ up.out }" }
"""
UNDO_FAILS = """
[nodes.book]
run  = "true"
undo = { run = "test -e ok" }
[nodes.pay]
needs = ["book"]
run   = "false"
"""
SHIP = """
[nodes.ship]
run = "test -e ok"
env = { N = "${ bill.out.n }" }
"""
ONCE = """
[nodes.bill]
run     = '''%s echo '{"n": 1}' '''
returns = { n = "int" }
effect  = "once"
"""
BILL, KILLED = ONCE % "", ONCE % "test -e tried || { touch tried; kill -9 $$; };"
YES, NO, UNKNOWN, BROKEN = (
    f"check = {{ run = '''{command}''', output = 'json' }}\ncheck_delay = '0s'"
    for command in ("""echo '{"n": 2}' """, "exit 1", "echo null", "kill -9 $$")
)
GIVES = """
[state.seen]
type    = "int"
default = 0
[nodes.bill]
run     = '''echo '{"seen": 5}' > "$GRAFT_STATE"; echo '{"n": 1}' '''
returns = { n = "int" }
effect  = "once"
"""
FIRST = "\nneeds = ['book']\n[nodes.book]\nrun = 'true'\nundo = { run = 'true' }\n"  # a retry runs `bill` again
APPROVAL_FLOW = "[nodes.ask]\nwait = 'approval'\n[nodes.go]\nneeds = ['ask']\nrun = 'test -e ok'\n"
SIGNAL = "[nodes.ask]\nwait = 'signal'\nsignal = 'paid'\n[nodes.go]\nneeds = ['ask']\nrun = 'true'\n"
SLOW_AND_BAD = f"""
[nodes.slow]
run = "sleep 0.3"
[nodes.bad]
run = '''
test -e again || until "{sys.executable}" -m graft events r | grep 'succeeded  *slow'; do sleep 0.3; done
touch again; false
'''
"""
ITEMS = """
[nodes.g]
for_each = [1, 2]
[nodes.g.nodes.up]
run   = "test -e ok"
retry = { attempts = 1, then = "pause" }
"""
ADDS = """
from graft import NodeResult
def plan():
    return NodeResult(7, nodes={"work": {"run": "test -e ok"}})
"""
DID = """resolve r/bill --did --result {"n":3}"""

# Each entry is (flow, commands after `graft run`, text expected in the replay). `ok` fixes a failing step.
STORIES = {
    "parked": (PARKS, [], "gave up after 2 attempts"),
    "parked, did": (PARKS, ['resolve r/up --did --result "9"'], '"9"'),
    "parked, did not": (PARKS, ["ok", "resolve r/up --did-not"], "gave up after 2 attempts"),
    "parked, retried twice": (PARKS, ["retry r", "ok", "retry r"], "gave up after 2 attempts"),
    "parked, retried, did": (PARKS, ["retry r", 'resolve r/up --did --result "9"'], '"9"'),
    "parked, cancelled": (PARKS, ["cancel r"], "cancelled by"),
    "parked, step cancelled": (PARKS, ["cancel r/up"], "cancelled by"),
    "parked, upgraded": (PARKS, ["test -e ok>true", "upgrade r --to flow.toml"], '"7"'),
    "parked, another step upgraded": (
        PARKS,
        ['"true">"echo new"', "upgrade r --to flow.toml", 'resolve r/up --did --result "9"'],
        '"new"',
    ),
    "undo, did": (UNDO_FAILS, ["resolve r/book.undo --did"], "✓ book.undo"),
    "undo, did not": (UNDO_FAILS, ["ok", "resolve r/book.undo --did-not"], "gave up"),
    "undo, cancelled": (UNDO_FAILS, ["cancel r/book.undo"], "cancelled by"),
    "undo, did, retried": (UNDO_FAILS, ["resolve r/book.undo --did", "ok", "retry r"], "✓ book.undo"),
    "doubt": (KILLED + SHIP, [], "uncertain"),
    "doubt, did": (KILLED + SHIP, ["ok", DID], '{"n": 3}'),
    "doubt, did not": (KILLED + SHIP, ["ok", "resolve r/bill --did-not"], "uncertain"),
    "doubt, cancelled": (KILLED + SHIP, ["cancel r"], "uncertain"),
    "check says yes": (KILLED + YES + SHIP, [], '{"n": 2}'),
    "check says no": (KILLED + NO + SHIP, [], "bill/check"),
    "check cannot tell": (KILLED + UNKNOWN + SHIP, [], "inconclusive"),
    "check cannot tell, did": (KILLED + UNKNOWN + SHIP, ["ok", DID], '{"n": 3}'),
    "check fails, did not": (KILLED + BROKEN + SHIP, ["ok", "resolve r/bill --did-not"], "inconclusive"),
    "retried, check says yes": (BILL + YES + FIRST + SHIP, ["ok", "retry r"], '{"n": 1}'),
    "retried, check says no": (BILL + NO + FIRST + SHIP, ["ok", "retry r"], "✓ bill"),
    "retried, check cannot tell": (BILL + UNKNOWN + FIRST + SHIP, ["retry r"], "inconclusive"),
    "retried, check says yes, state": (GIVES + YES + FIRST + SHIP, ["ok", "retry r"], '{"n": 1}'),
    "retried, doubt": (BILL + FIRST + SHIP, ["ok", "retry r"], "earlier generation"),
    "retried, did": (BILL + FIRST + SHIP, ["ok", "retry r", DID], '{"n": 3}'),
    "retried, did not": (BILL + FIRST + SHIP, ["ok", "retry r", "resolve r/bill --did-not"], "✓ bill"),
    "retried, doubt, cancelled": (BILL + FIRST + SHIP, ["retry r", "cancel r"], "earlier generation"),
    "retried, fails sooner": (SLOW_AND_BAD, ["retry r"], "✓ slow"),
    "failed, upgraded": (BILL + SHIP, ["test -e ok>echo new", "upgrade r --to flow.toml"], '"new"'),
    "items, did and retried": (ITEMS, ["resolve r/g[0]/up --did", "ok", "retry r"], "gave up"),
    "an item cancelled": (ITEMS, ["resolve r/g[0]/up --did", "cancel r/g[1]"], "⊘ g[1]/up"),
    "approved": (APPROVAL_FLOW, ["ok", "approve r/ask"], "✓ go"),
    "approved, retried": (APPROVAL_FLOW, ["approve r/ask", "ok", "retry r"], "✓ go"),
    "rejected": (APPROVAL_FLOW, ["reject r/ask"], "rejected by"),
    "rejected, retried, approved": (APPROVAL_FLOW, ["reject r/ask", "ok", "retry r", "approve r/ask"], "✓ go"),
    "signalled": (SIGNAL, ["signal r paid"], "✓ go"),
    "cancelled, retried": (APPROVAL_FLOW, ["cancel r", "ok", "retry r", "approve r/ask"], "✓ go"),
}


def assert_same(graft: Graft, expected: str) -> None:
    result = graft("replay", "r")
    assert (result.code, result.err) == (0, ""), result.out
    assert "\nmatches the recording: " in result.out
    assert expected in result.out
    Path("runs.jsonl").write_text(workload := graft("runs", "--all", "--workload").out)
    if workload:  # excludes active and cancelled runs
        simulated = json.loads(graft("sim", "--workload", "runs.jsonl", "--json").out)
        steps = json.loads(workload.splitlines()[-1])["steps"]
        assert simulated["unfinished"] == 0
        assert simulated["attempts"] >= sum(len(step["attempts"]) for step in steps.values())
        assert all(slot["used"] <= 1 for slot in simulated["slots"].values())


@pytest.mark.parametrize(
    "name", release_except(STORIES, in_ci={1, 33, 3, 35, 5, 37, 7, 38, 9, 12, 14, 17, 20, 22, 27, 30, 31})
)
def test_replay_matches_after_operations(graft: Graft, name: str) -> None:
    text, lines, expected = STORIES[name]
    flow = Path("flow.toml")
    flow.write_text(text)
    assert graft("run", "flow.toml", "--id", "r", "--no-wait").code != 2
    for line in lines:
        if line == "ok":
            Path("ok").touch()
        elif ">" in line:
            old, new = line.split(">")
            flow.write_text(text.replace(old, new))
        else:
            result = graft(*line.split())
            assert "error: " not in result.err, line
    assert_same(graft, expected)


def test_replay_matches_with_dynamic_steps(graft: Graft) -> None:
    Path("adding.py").write_text(ADDS)
    Path("flow.toml").write_text("[nodes.plan]\npython = 'adding:plan'\nexpands = true")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert_same(graft, "✗ plan/work")
    Path("ok").touch()
    assert graft("retry", "r").code == 0
    assert_same(graft, "✓ plan/work")


LONG = "[nodes.long]\nrun = 'test -e began || { touch began; sleep 300; }'\n"


@pytest.mark.parametrize("then", release_except(["", "cancel r", "resume r"], in_ci={2}))
@pytest.mark.parametrize("more", ["", "undo = { run = 'true' }", "effect = 'once'"])
def test_replay_matches_after_crash(graft: Graft, more: str, then: str) -> None:
    Path("flow.toml").write_text(LONG + more)
    with start_forked([sys.executable, "-m", "graft", "run", "flow.toml", "--id", "r", "-q"]) as process:
        try:
            until_sync(Path("began").exists)
        finally:
            process.kill()
    if then:
        assert "error: " not in graft(*then.split()).err
    assert_same(graft, "")


def has(engine: Runs, path: str, what: str) -> Callable[[], bool]:
    return lambda: any((event.path, event.what) == (path, what) for event in engine.events("r"))


def record(text: str, operate: Callable[[Runs], Awaitable[None]], *runs: str) -> None:
    """Start `runs` and then `r`, which must finish or be paused after `operate`."""

    async def main() -> None:
        async with open_embedded(Path(".graft")) as engine:
            for run in (*runs, "r"):
                await engine.start_run(Start(compile_text(text).plan, {}, base=".", run_id=run))
            await operate(engine)
            if not engine.summary("r").paused:
                await engine.wait_end("r")

    trio.run(main)


GATE = "[nodes.a]\nrun = 'until test -e ok; do sleep 0.02; done'\n"
ENDS = {"": "succeeded", "unpause": "succeeded", "cancel": "cancelled"}
AFTER = "[nodes.b]\nneeds = ['a']\nrun = 'true'\nundo = { run = 'true' }\n"


@pytest.mark.parametrize(("then", "expected"), [("", "✓ a"), ("unpause", "✓ b"), ("cancel", "⊘ b")])
def test_replayed_pause_blocks_same_steps(graft: Graft, then: str, expected: str) -> None:
    async def operate(engine: Runs) -> None:
        await until(has(engine, "a", "running"))
        await engine.pause("r")
        await trio.Path("ok").touch()
        await until(has(engine, "a", "succeeded"))
        await pause(0.5)
        if then:
            await getattr(engine, then)("r")

    record(GATE + AFTER, operate)
    assert_same(graft, expected)
    assert graft("replay", "r", "--edit", 'a="x"').out.splitlines()[-1].startswith(f"replayed: {ENDS[then]}")


def test_long_pause_replays_in_virtual_time(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    async def longer(source: RunReader, view: RunView) -> RunRecording:
        recording = await read_recording(source, view)
        month = [
            evolve(operation, delay_us=30 * 86_400 * 10**6) if operation.kind == "unpause" else operation
            for operation in recording.operations
        ]
        assert month != list(recording.operations)
        return evolve(recording, operations=tuple(month))

    async def operate(engine: Runs) -> None:
        await engine.pause("r")
        await engine.unpause("r")
        await trio.Path("ok").touch()

    record(GATE + AFTER, operate)
    monkeypatch.setattr("graft.cli.commands.inspection.replay.read_recording", longer)
    assert_same(graft, "✓ b")


def test_success_despite_cancellation_is_replayed(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    async def operate(engine: Runs) -> None:
        await until(has(engine, "a", "running"))
        await engine.cancel("r")

    async def lucky(source: RunReader, view: RunView) -> RunRecording:
        attempt = RecordedAttempt(60_000_000, Outcome("succeeded", b"7"), operations=1, outlasts_stop=True)
        return evolve(await read_recording(source, view), attempts={"a": (attempt,)})

    record(GATE, operate)
    monkeypatch.setattr("graft.cli.commands.inspection.replay.read_recording", lucky)
    assert "✓ a  7" in graft("replay", "r").out


def test_replay_matches_run_cancelled_while_queued(graft: Graft) -> None:
    record(f"concurrency = {{ limit = 1 }}\n{GATE}undo = {{ run = 'true' }}", lambda engine: engine.cancel("r"), "one")
    assert_same(graft, "")


@pytest.mark.parametrize("path", [None, "g", "g/a"])
@pytest.mark.parametrize(("node", "what"), [("run = 'sleep 300'", "running"), ("run = 'false'", "backing_off")])
def test_replayed_cancel_interrupts_same_step(graft: Graft, path: str | None, node: str, what: str) -> None:
    async def operate(engine: Runs) -> None:
        await until(has(engine, "g/a", what))
        await engine.cancel("r", path)
        await trio.Path("ok").touch()

    record(f"{GATE}[nodes.g.nodes.a]\n{node}\nretry = {{ attempts = 2, initial = '1h', max = '1h' }}", operate)
    assert_same(graft, "⊘ g/a")


def test_replay_matches_after_upgrade_stops_step(graft: Graft) -> None:
    async def operate(engine: Runs) -> None:
        await until(has(engine, "a", "running"))
        await engine.upgrade("r", compile_text(f"[nodes.a]\nrun = 'echo new'\n{AFTER}").plan)

    record(GATE + AFTER, operate)
    assert_same(graft, '"new"')


def test_replayed_deadline_is_suspended_during_downtime(graft: Graft, downtime: Callable[[int], None]) -> None:
    Path("flow.toml").write_text("timeout = '1h'\n[nodes.ask]\nwait = 'approval'")
    assert graft("run", "flow.toml", "--id", "r", "--no-wait").code == 3
    downtime(7200)
    assert graft("approve", "r/ask").code == 0
    assert graft("replay", "r").code == 0


def test_step_parked_by_edit_stays_parked(graft: Graft) -> None:
    Path("flow.toml").write_text(PARKS)
    Path("ok").touch()
    assert graft("run", "flow.toml").code == 0
    output = graft("replay", "--edit", "up=failed").out
    assert output.count("waiting: gave up") == 2, "in the story, and as why the run does not end"


def test_changed_result_is_reported_as_difference(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    async def changed(source: RunReader, view: RunView) -> RunRecording:
        return evolve(await read_recording(source, view), results={"bill": b"null"})

    Path("flow.toml").write_text(BILL)
    assert graft("run", "flow.toml").code == 0
    monkeypatch.setattr("graft.cli.commands.inspection.replay.read_recording", changed)
    result = graft("replay")
    assert (result.code, "different result  bill" in result.out) == (1, True)
