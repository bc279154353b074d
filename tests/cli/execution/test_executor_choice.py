"""`--executor`, and the checks of executors before a run starts."""

import json
import os
from pathlib import Path

import pytest

import graft as library
from graft.errors import InvalidConfig, RunConflict
from tests.support.plugins import install_plugins

HEAD = 'graft = 1\nname = "placed"\n'
TASKS = """
    import os
    import graft

    def pid(fail: bool = False) -> int:
        assert not fail
        return os.getpid()

    def expand():
        return graft.NodeResult(0, nodes={"added": {"run": "true", "executor": "absent"}})
"""


@pytest.fixture
def plugins(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", paths := install_plugins(tmp_path / "site"))
    for path in paths.split(os.pathsep):
        monkeypatch.syspath_prepend(path)


def outputs(result):
    assert result.code == 0, result.err
    return json.loads(result.out)


@pytest.mark.release
@pytest.mark.parametrize("executor", ["process", pytest.param("near", marks=pytest.mark.slow)])
def test_the_choice_stays_with_the_run_and_out_of_cache_keys(graft, write, plugins, executor):
    write("project/graft.toml", '[executors.near]\ntype = "detached"')
    write("project/placed_tasks.py", TASKS)
    text = f"""{HEAD}
        nodes.a = {{ python = "placed_tasks:pid", cache.ttl = "1h" }}
        nodes.b = {{ needs = ["a"], python = "placed_tasks:pid", with.fail = true, executor = "absent" }}
        nodes.c = {{ needs = ["b"], python = "placed_tasks:expand", expands = true }}
        outputs = {{ a = "${{ a.out }}", b = "${{ b.out }}" }}
    """
    write("project/flow.toml", text)
    assert graft("run", "project", "--id", "r", "--executor", executor).code == 1
    retried = graft("retry", "r").err
    assert "AssertionError" in retried
    assert "graft upgrade" not in retried
    assert "already finished" in graft("run", "project", "--id", "r").err
    assert "not started on the executor thread" in graft("run", "project", "--id", "r", "--executor", "thread").err
    write("project/flow.toml", text.replace("fail = true", "fail = false"))
    moved = outputs(graft("upgrade", "r", "--to", "project"))
    assert os.getpid() not in moved.values()
    assert outputs(graft("run", "project", "--executor", "thread")) == {"a": moved["a"], "b": os.getpid()}


@pytest.mark.slow
def test_a_job_can_request_more_than_this_machine_has(graft, write, plugins):
    write("flow.toml", HEAD + 'nodes.a = { run = "echo big", resources.gpu = 8 }\noutputs.a = "${ a.out }"')
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert outputs(graft("upgrade", "r", "--to", "flow.toml", "--executor", "detached")) == {"a": "big"}
    result = graft("run", "flow.toml", "--executor", "detached")
    assert outputs(result) == {"a": "big"}
    assert "gpu" not in result.err
    assert graft("replay", "last").code == 0
    write("runs.jsonl", graft("runs", "--all", "--workload").out)
    assert "2 runs with 2 attempts" in graft("sim", "--workload", "runs.jsonl").out


def test_problems_are_reported_before_any_step_runs(graft, write, plugins):
    write("graft.toml", '[executors.hpc]\ntype = "detached"\n[executors.bad]\ntype = "detached"\nmax_jobs = 0')
    write("flow.toml", HEAD + 'nodes.a = { run = "touch ran", undo = { run = "true", executor = "hcp" } }')
    for executor, expected in {
        "": "node `a`: unknown executor 'hcp'",
        "proces": "did you mean `process`?",
        "bad": "graft.toml:5",
        "dask://localhost": "expected a name or dask://HOST:PORT",
    }.items():
        result = graft("run", "flow.toml", "--executor", executor)
        assert (result.code, expected in result.err) == (2, True), result.err
    assert not Path("ran").exists()
    checked = graft("check", "flow.toml")
    assert (checked.code, "did you mean `hpc`?" in checked.err) == (0, True)
    doctor = graft("doctor", "--json")
    problems = json.loads(doctor.out)["executors"]
    assert (doctor.code, problems["hpc"], "max_jobs" in problems["bad"]) == (1, "", True)


def test_a_param_keeps_the_flag(graft, write, monkeypatch):
    nodes = 'nodes.a = { exec = ["echo", "${ params.executor }"], executor = "absent" }\noutputs.a = "${ a.out }"'
    write("flow.toml", HEAD + 'params.executor.type = "string"\n' + nodes)
    monkeypatch.setenv("GRAFT_EXECUTOR", "thread")
    assert outputs(graft("run", "flow.toml", "--executor", "Ada L.")) == {"a": "Ada L."}


@pytest.mark.release
def test_the_library_moves_a_flow(plugins):
    @library.task(executor="absent")
    def double(number: int) -> int:
        return 2 * number

    @library.flow
    def doubled():
        return double(2)

    try:
        with pytest.raises(InvalidConfig, match="unknown executor 'absent'"):
            library.run(doubled)
        assert library.run(doubled, id="r", executor="detached") == library.run(doubled, id="r") == 4
        with pytest.raises(RunConflict):
            library.run(doubled, id="r", executor="thread")
    finally:
        library.shutdown()


def test_job_failures_can_be_mocked_retried_and_caught(graft, write):
    flow = """
        defaults = { executor = "absent", resources.gpu = 8 }
        nodes.a.run = "false"
        nodes.a.retry.on = ["executor.preempted"]
        nodes.a.catch = [{ on = ["executor.out_of_memory"], to = "b" }]
        nodes.b.run = "false"
    """
    write("flow.toml", HEAD + flow)
    case = """
        [tests.fallback]
        mock.a.errors = ["executor.preempted", "executor.out_of_memory"]
        steps = { a = "failed", b = "succeeded" }
    """
    write("flow.flowtest.toml", case)
    result = graft("test", "flow.toml")
    assert (result.code, "warning" in result.err) == (0, False), result.out + result.err
