"""Data directories and backups that the real releases wrote open with everything in them."""

import json

import pytest

from graft.cli import main
from graft.engine.commands import CLUSTER_VERSION
from tests.compatibility.make_fixture import OUTPUTS, RUNS
from tests.compatibility.releases import (
    RELEASES,
    STORED,
    V0_1_0_FORMAT_1,
    open_mixed_fleet,
    unpack_fixture,
)
from tests.support.matrices import release_unless
from tests.support.terminals import graft_process


@pytest.fixture
def graft(tmp_path, monkeypatch, capsys):
    """A function that calls the CLI in this process, and returns its output."""
    monkeypatch.chdir(tmp_path)

    def call(line, data="standalone"):
        monkeypatch.setenv("GRAFT_DATA", data)
        code = main(line.split())
        out, err = capsys.readouterr()
        assert code == 0, err
        return out

    return call


def outputs_of(directory, line, data):
    """Return the outputs of a command that runs steps, which gets a process of its own."""
    code, out, err = graft_process(*line.split(), cwd=directory, env={"GRAFT_DATA": data})
    assert code == 0, err
    return json.loads(out)


def records(text):
    return [json.loads(line) for line in text.splitlines()]


def is_nap(record):
    return record.get("path") == "group/nap"


def restricted(actual, expected):
    """Drop the keys that were added to the output since `expected` was recorded."""
    if isinstance(actual, dict) and isinstance(expected, dict):
        return {key: restricted(value, expected[key]) for key, value in actual.items() if key in expected}
    if isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        return list(map(restricted, actual, expected, strict=False))
    return actual


def test_read_only_commands_print_what_the_release_printed(stored, graft, tmp_path):
    for line, output in unpack_fixture(stored, tmp_path).items():
        actual, expected = records(graft(f"{line} --json")), records(output)
        if stored == V0_1_0_FORMAT_1:
            for record in expected:  # two changes of presentation that release 90d14b7c made
                record.pop("seq", None)
                if record.get("paused") == "interrupted":
                    record["status"] = "interrupted"
            if line in ("show crashed", "events crashed"):  # its readers ignored the log tail, which skips this step
                assert [row.get("status") or row["what"] for row in actual if is_nap(row)][-1] == "skipped"
                actual, expected = ([row for row in rows if not is_nap(row)] for rows in (actual, expected))
        assert restricted(actual, expected) == expected, line


@pytest.mark.parametrize("data", ["standalone", "restored"])
def test_unfinished_runs_continue_without_repeating_steps(stored, data, graft, tmp_path):
    unpack_fixture(stored, tmp_path)
    if data == "restored":
        graft("restore backup restored")
    assert outputs_of(tmp_path, "resume crashed", data) == OUTPUTS
    assert outputs_of(tmp_path, "retry failed", data) == OUTPUTS
    events = records(graft("events crashed --json", data))
    assert [event["what"] for event in events if event["path"] == "first"].count("running") == 1
    assert "please report" not in graft("replay finished", data)
    graft("cancel sleeping", data)
    graft("rm finished", data)  # needs a newer cluster version than the first
    graft("doctor", data)


@pytest.mark.slow
@pytest.mark.parametrize(
    "stored",
    release_unless(STORED, lambda name: name not in RELEASES[1:-1]),
    indirect=True,
)
async def test_a_stopped_cluster_restarts_and_a_lagging_member_reaches_the_same_state(stored, tmp_path):
    unpack_fixture(stored, tmp_path)
    cluster = json.loads((tmp_path / "data/a/member.json").read_text())["cluster"]
    async with open_mixed_fleet(tmp_path) as fleet:
        for member in "abc":
            fleet.start(member)
        await fleet.all_live()
        assert {status.cluster for status in (await fleet.settled()).values()} == {cluster}
        async with fleet.client("c") as client:
            assert {run.run_id for run in await client.list()} == set(RUNS)
            assert [line.text async for line in client.logs("finished", "first") if line.stream == "err"] == [
                "a log line"
            ]
            await client.retry("failed")
            for run in ("finished", "crashed", "failed"):
                assert (await client.wait(run)).outputs == OUTPUTS
            await client.raise_version()
            assert (await client.step("sleeping", "group/nap")).status == "waiting"
        assert {status.cluster_version for status in (await fleet.settled()).values()} == {CLUSTER_VERSION}
