"""`graft replay`: reproducing a recorded run, optionally with edited outcomes."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from attrs import evolve

from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft.sim.flow.replay import RecordedAttempt, RunRecording
from graft.sim.flow.steps import failed
from graft.use_cases.simulation.recordings import read_recording
from graft_dsl import compile_text
from tests.support.commands import CommandResult, Graft
from tests.support.waiting import until

SHOP = """
graft = 1
name  = "shop"

[params.fails]
type    = "bool"
default = false

[nodes.fetch]
run     = 'echo ran >> ran; echo "{\\"total\\": 4900}"'
output  = "json"
returns = { total = "int" }

[nodes.reserve]
run  = "echo r1"
undo = { run = "true" }

[nodes.charge]
needs = ["reserve"]
run   = '[ "$FAILS" = false ] && echo "paid $CENTS" || exit 7'
env   = { CENTS = "${ fetch.out.total }", FAILS = "${ params.fails }" }
retry = { attempts = 2, initial = "1ms" }

[nodes.ship]
needs    = ["charge"]
for_each = ["ams", "fra"]
run      = "echo sent"

[nodes.sum]
value = "${ fetch.out.total + len(ship.out) }"

[nodes.review]
when  = "fetch.out.total > 5000"
wait  = "approval"
ask   = "Ship it?"
needs = ["charge"]

[nodes.review.fields.note]
type = "string"

[outputs]
sum = "${ sum.out }"
"""


@pytest.fixture(autouse=True)
def shop(write: Callable[[str, str], Path]) -> None:
    write("flow.toml", SHOP)


def replay(graft: Graft, *words: str) -> CommandResult:
    assert graft("run", "flow.toml", "--id", "one").code == 0
    return graft("replay", "one", *words)


def summary_lines(result: CommandResult) -> list[str]:
    """Return the summary lines that follow the trace."""
    return result.out.rpartition("\n\n")[2].splitlines()


def test_replay_matches_recording_without_running_steps(graft: Graft) -> None:
    result = replay(graft)
    assert (result.code, result.err) == (0, "")
    assert summary_lines(result)[0].startswith("matches the recording: succeeded after ")
    assert "log entries have been purged" in summary_lines(result)[1]
    assert Path("ran").read_text() == "ran\n"


def test_edit_makes_step_fail(graft: Graft) -> None:
    result = replay(graft, "--edit", "charge=failed:exit.3")
    assert result.code == 0
    *findings, then, now = summary_lines(result)
    assert findings == ["  fails         charge", "  does not run  sum, ship (2 of them)", "  is undone     reserve"]
    assert then.startswith("recorded: succeeded after ")
    assert now.endswith(": a step failed: exit.3: what if")
    assert result.out.count("backing off: exit.3") == 1, "it has two attempts, and both fail"


def test_edit_changes_step_result(graft: Graft) -> None:
    result = replay(graft, "--edit", 'fetch={"total": 5}', "--json")
    head, run, *steps = map(json.loads, result.out.splitlines())
    assert head["differences"] == {"comes to something else": ["fetch", "sum"]}
    assert (head["given_something_else"], head["pretended"]) == (["charge"], [])
    assert run["outputs"] == {"sum": 7}
    assert {step["path"]: step["result"] for step in steps}["charge"] == "paid 4900"


def test_unrecorded_step_is_mocked(graft: Graft) -> None:
    large = ("--edit", 'fetch={"total": 6000}')
    result = replay(graft, *large)
    assert "  runs              review" in summary_lines(result)
    assert "  mocked because no outcome was recorded: review" in summary_lines(result)
    refused = graft("replay", "one", *large, "--edit", "review=failed")
    assert summary_lines(refused)[-1].endswith(": a step failed: rejected: what if")
    silent = graft("replay", "one", *large, "--edit", "review=timed_out")
    assert "  the run does not finish: `review` is waiting: approval: Ship it?" in summary_lines(silent)


def test_replay_stops_at_step_and_shows_state(graft: Graft) -> None:
    result = replay(graft, "--until", "charge")
    assert result.code == 0
    assert "\n  ✓ charge " in result.out
    assert "\n  · ship " in result.out
    assert "\n  · sum" in result.out
    result = graft("replay", "one", "--before", "sum", "--edit", "charge=failed")
    assert (result.code, result.out.splitlines()[-1]) == (1, "the replay never reached sum")


def test_failed_attempts_and_undo_are_replayed(graft: Graft) -> None:
    assert graft("run", "flow.toml", "--fails").code == 1
    result = graft("replay")
    assert result.code == 0
    assert "charge" in result.out
    assert summary_lines(result)[0].endswith(": a step failed: exit.7: the command exited with 7")
    fixed = summary_lines(graft("replay", "--edit", 'charge="paid"'))
    assert "  is not undone  reserve" in fixed
    assert fixed[-1].startswith("replayed: succeeded")


def test_retried_run_replays_to_final_outcome(graft: Graft) -> None:
    Path("flow.toml").write_text('[nodes.a]\nrun = "echo a"\n[nodes.b]\nneeds = ["a"]\nrun = "cat there"\n')
    assert graft("run", "flow.toml").code == 1
    Path("there").write_text("here")
    assert graft("retry", "last").code == 0
    result = graft("replay")
    assert (result.code, summary_lines(result)[0][:32]) == (0, "matches the recording: succeeded")
    assert '✓ b  "here"' in result.out


def test_cancellation_is_replayed(graft: Graft) -> None:
    async def main() -> None:
        async with open_embedded(Path(".graft")) as engine:
            run = await engine.start_run(Start(compile_text('[nodes.a]\nrun = "sleep 60"').plan, {}, base="."))
            await until(lambda: any(event.path == "a" for event in engine.events(run)))
            await engine.cancel(run, reason="too slow", by="ann")
            await until(lambda: engine.status(run) == "cancelled")

    trio.run(main)
    result = graft("replay")
    assert result.code == 0
    assert summary_lines(result)[0].endswith(": cancelled by ann: too slow")


def test_waiting_run_replays_to_current_state(graft: Graft) -> None:
    Path("flow.toml").write_text('[nodes.ask]\nwait = "approval"\n[nodes.go]\nneeds = ["ask"]\nrun = "true"')
    assert graft("run", "flow.toml", "--no-wait").code == 3
    result = graft("replay")
    assert (result.code, summary_lines(result)[0]) == (0, "matches the recording: waiting: ask: approval: Continue?")
    assert summary_lines(graft("replay", "--edit", "ask={}"))[-1].startswith("replayed: succeeded")


def test_divergence_from_recording_is_reported(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    async def forgetful(source: RunReader, view: RunView) -> RunRecording:
        recording = await read_recording(source, view)
        return evolve(recording, attempts={**recording.attempts, "charge": (RecordedAttempt(0, failed("exit.9")),)})

    monkeypatch.setattr("graft.cli.commands.inspection.replay.read_recording", forgetful)
    result = replay(graft)
    assert result.code == 1
    assert summary_lines(result)[:3] == [
        "  fails         charge",
        "  does not run  sum, ship (2 of them)",
        "  is undone     reserve",
    ]
    edited = graft("replay", "one", "--edit", 'fetch={"total": 5}')
    assert edited.code == 0
    unlike = "fails: charge; does not run: sum, ship (2 of them); is undone: reserve"
    assert f"  the replay differs from the recording even without the edit ({unlike})" in summary_lines(edited)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (
            ("--edit", "charge"),
            "--edit charge: expected STEP=OUTCOME\n"
            """  for example, --edit 'charge=failed:http.402' or --edit 'charge={"id": 1}'""",
        ),
        (("--edit", "chrage=failed"), "run one has no step chrage\n  did you mean charge?"),
        (
            ("--edit", "charge=paid"),
            "--edit charge: paid is not JSON: Expecting value: line 1 column 1 (char 0)\n"
            "  a string needs JSON quotes: --edit 'charge=\"…\"'; the unquoted outcomes are"
            " `failed`, `timed_out`, `skipped`",
        ),
        (
            ("--edit", 'fetch={"total": "much"}'),
            "--edit fetch: invalid result: `total`: expected int, got string\n  fetch returns record[total: int]",
        ),
        (
            ("--edit", "charge=failed:http"),
            "--edit charge: it cannot fail with http: expected a single error type, got a family\n"
            """  for example, --edit 'charge=failed:http.402' or --edit 'charge={"id": 1}'""",
        ),
        (
            ("--edit", "sum=3"),
            "sum is a `value` node, which a replay recomputes\n"
            "  only tasks, approvals and signals can be edited; choose one before or inside this node",
        ),
        (
            ("--edit", "review=skipped"),
            "review waits for a response and cannot skip itself\n  use `timed_out` for no response",
        ),
        (("--edit", 'review={"not": ""}'), "invalid response for review:\n  - unknown field `not`"),
        (("--until", "a", "--before", "b"), "--until and --before are mutually exclusive\n  a replay stops once"),
        (("--until", "shipp"), "run one has no step shipp\n  did you mean ship?"),
    ],
)
def test_invalid_options_are_rejected(graft: Graft, words: tuple[str, ...], message: str) -> None:
    result = replay(graft, *words)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(f"error: {message}\n")
