"""`graft cancel` with filters."""

import json
from pathlib import Path

import pytest

FLOW = """
graft = 1
name = "job"
params.n = { type = "int" }
nodes.hold = { wait = "signal", signal = "go" }
finally.clean.run = "echo cleaned >> ledger"
"""


def unfinished(graft):
    return sorted(json.loads(line)["run"] for line in graft("runs", "--live", "--json").out.splitlines())


@pytest.mark.slow
def test_a_preview_changes_nothing_and_its_hint_spares_later_runs(graft, write):
    write("job.toml", FLOW)
    for n in "012":
        started = graft("run", "job.toml", "--n", n, "--id", f"r{n}", "--no-wait")
        assert started.code == 3, started.err
    command = ("cancel", "--flow", "job", "--where", "params.n > 0")
    preview = graft(*command)
    assert "nothing was cancelled" in preview.err
    assert preview.out.splitlines()[1].split() == ["job", "waiting", "2"]
    assert [json.loads(line)["outcome"] for line in graft(*command, "--json").out.splitlines()] == ["selected"] * 2
    assert unfinished(graft) == ["r0", "r1", "r2"]

    graft("run", "job.toml", "--n", "3", "--id", "r3", "--no-wait")
    hint = preview.err.partition("add: ")[2].split()
    result = graft(*command, *hint)
    assert result.code == 0
    assert "cancelled 2 of 2 runs" in result.err
    assert unfinished(graft) == ["r0", "r3"]
    assert Path("ledger").read_text().split() == ["cleaned"] * 2
    assert "no runs to cancel" in graft(*command, *hint).err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--yes"], "no runs selected"),
        (["--flow", "", "--since", "1h", "--yes"], "--flow is empty"),
        (["--queue", " ", "--all"], "--queue is empty"),
        (["--queue", "a,b"], "not a valid name for a queue"),
        (["job", "--all"], "either RUN or filters"),
        (["--where", "statsu == 'queued'"], "statsu"),
    ],
)
@pytest.mark.parametrize("command", ["cancel", "retry", "resolve --did-not", "pause", "unpause", "dismiss"])
def test_an_unclear_selection_is_refused(graft, command, arguments, message):
    result = graft(*command.split(), *arguments)
    assert result.code == 2
    assert message in result.err
