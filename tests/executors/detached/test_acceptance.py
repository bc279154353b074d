"""The acceptance tests on the example plug-in, and executors in combination with Graft's other features."""

import json
import time
from collections import Counter

import pytest
import trio

from graft.api.exit_codes import FAILED
from graft_dsl import compile_file
from tests.executors.acceptance import HELD, WITH_CHILD, Acceptance, Engine, WithProject, is_alive
from tests.member.server.harness import Field
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.release

FEATURES = """
defaults.executor = "remote"
outputs = { squares = "${ square.out }", cached = "${ cached.out }" }
[nodes.cached]
run = "echo cached >> @HERE/calls; echo value"
cache = "1d"
[nodes.flaky]
run = "echo flaky >> @HERE/calls; echo try >&2; test $(grep -c flaky @HERE/calls) -gt 1"
retry = { attempts = 2, initial = "10ms" }
[nodes.square]
for_each = [2, 3]
python = "steps:square"
with.number = "${ item }"
"""
UNDO = """
defaults.executor = "remote"
[nodes.book]
run = "echo book >> @HERE/calls"
undo.run = "echo undo >> @HERE/calls"
[nodes.pay]
needs = ["book"]
run = "echo pay >> @HERE/calls; test ! -e @HERE/hold"
"""


@pytest.fixture
def engine(tmp_path):
    return Engine({"type": "detached", "directory": str(tmp_path / "engine")})


def jobs(tmp_path):
    return list(tmp_path.glob("engine/processes/*/*"))


class TestDetached(Acceptance):
    pass


class TestWithOtherFeatures(WithProject):
    def test_retries_maps_and_the_cache(self, project, tmp_path):
        project.write(FEATURES)
        project.write("def square(number): return number * number", "steps.py")
        for run_id in "ab":
            outputs = project.graft("run", "flow.toml", "--id", run_id)
            assert json.loads(outputs) == {"squares": [4, 9], "cached": "value"}
        assert Counter(project.calls()) == {"cached": 1, "flaky": 3}
        lines = map(json.loads, project.graft("logs", "a", "flaky", "--json").splitlines())
        assert [line["attempt"] for line in lines if line["text"] == "try"] == [1, 2]
        assert jobs(tmp_path) == []

    @pytest.mark.release
    def test_a_job_costs_its_own_running_time(self, project, tmp_path):
        project.configure(hourly_cost=3600)
        started_at = time.monotonic()
        with project.running(HELD):
            (job,) = jobs(tmp_path)
        project.release()
        until_sync((job / "exit_code").exists)
        seconds = time.monotonic() - started_at
        project.graft("resume", "r")
        run, step = map(json.loads, project.graft("show", "r", "--json").splitlines())
        assert 0 < run["cost"] == step["cost"] < seconds
        project.write(project.graft("runs", "--workload"), "runs.jsonl")
        report = json.loads(project.graft("sim", "--workload", "runs.jsonl", "--json"))
        assert report["cost"] == pytest.approx(
            dict.fromkeys(("jobs", "runs", "recorded"), run["cost"]) | {"members": 0}
        )

    @pytest.mark.release
    def test_undo_and_a_manual_retry(self, project):
        project.write(UNDO)
        project.graft("run", "flow.toml", "--id", "r", code=FAILED)
        project.release()
        project.graft("retry", "r")
        assert project.calls() == ["book", "pay", "undo", "book", "pay"]

    @pytest.mark.release
    def test_a_job_that_finished_while_graft_was_down_survives_other_runs(self, project, tmp_path):
        with project.running(HELD):
            (job,) = jobs(tmp_path)
        project.release()
        until_sync((job / "exit_code").exists)
        project.write('nodes.other = { executor = "remote", run = "true" }', "other.toml")
        project.graft("run", "other.toml")
        assert json.loads(project.graft("resume", "r")) == {"answer": 42}
        assert (project.calls(), jobs(tmp_path)) == (["work"], [])

    def test_cancelling_a_crashed_run_stops_its_job(self, project, tmp_path):
        with project.running(WITH_CHILD):
            pass
        assert all(map(is_alive, project.calls()))
        project.graft("cancel", "r")
        assert not any(map(is_alive, project.calls()))
        assert jobs(tmp_path) == []

    @pytest.mark.release
    def test_an_upgrade_stops_only_the_changed_job(self, project):
        changed = '[nodes.changed]\nexecutor = "remote"\nrun = "{}"'
        with project.running(HELD + changed.format("echo $$ >> @HERE/calls; @HOLD")) as run:
            project.wait(run, lambda: len(project.calls()) == 2)
            old = min(project.calls())
            project.write(HELD + changed.format("echo new >> @HERE/calls"))
            with project.start("upgrade", "r", "--to", "flow.toml") as upgrade:
                project.wait(run, lambda: "new" in project.calls())
                assert not is_alive(old)
                project.release()
                project.finish(upgrade)
            assert json.loads(project.finish(run)) == {"answer": 42}
        assert sorted(project.calls()) == [old, "new", "work"]

    @pytest.mark.parametrize("options", [["--id", "s"], ["--id", "r", "--data", "../other"]], ids=["shared", "apart"])
    @pytest.mark.release
    def test_concurrent_runs_do_not_disturb_each_other(self, project, options):
        project.write(HELD.replace("42", "43").replace("@HOLD;", ""), "other.toml")
        with project.running(HELD) as run:
            assert json.loads(project.graft("run", "other.toml", *options)) == {"answer": 43}
            project.release()
            assert json.loads(project.finish(run)) == {"answer": 42}
        assert project.calls() == ["work", "work"]

    @pytest.mark.release
    async def test_another_member_reattaches_after_a_failover(self, project, tmp_path, monkeypatch):
        for path in project.variables["PYTHONPATH"].split(":"):
            monkeypatch.syspath_prepend(path)
        project.write(HELD)
        field, plan = Field(tmp_path, "abc"), compile_file(project.directory / "flow.toml").plan
        settings = {"executors": {"remote": project.settings}, "engine.lease": "2s"}  # any further handover is harmless
        async with field.together("abc", **settings) as members, field.client() as client:

            async def texts():
                return [line.text async for line in client.logs("r") if line.stream == "err"]

            async def owner():
                return (await client.get("r")).steps[0].member

            async def has_moved():
                return await owner() not in ("", None, lost)

            await client.start(plan, bundle=project.directory, run_id="r")
            await until(texts)
            await client.pause("r")  # an event, after which the member archives the first line
            await client.unpause("r")
            lost = await until(owner)
            await until(lambda: members[lost].member.runs.log_chunks("r"))
            field.scopes[lost].cancel()
            await until(has_moved)
            project.release()
            with trio.fail_after(120):
                view = await client.wait("r")
            assert (view.outputs, project.calls()) == ({"answer": 42}, ["work"]), view.error
            assert await texts() == ["first", "second"]
            # The claim stays, to fence a late submission by the lost member.
            await until(lambda: not jobs(tmp_path) and [file.name for file in project.job_files()] == ["claim"])
