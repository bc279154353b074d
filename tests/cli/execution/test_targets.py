"""A flow's `targets`, the params that a selection requires, and targets that are skipped."""

import json
from pathlib import Path

import pytest

from graft import run
from graft.api.bundle_contents import flow_roots
from graft.api.bundles import reads_files
from graft_dsl import compile_text

NODES = """
    name = "app"
    params.version.type = "string"
    [nodes.build]
    run = "echo build >> ran; echo built"
    [nodes.test]
    needs = ["build"]
    run = "echo test >> ran; test ! -e broken"
    [nodes.release]
    needs = ["test"]
    run = 'echo "release-$VERSION" >> ran'
    env.VERSION = "${ params.version }"
    [nodes.clean.nodes.remove]
    run = "echo clean >> ran; test ! -e broken"
    [outputs]
    program = "${ build.out }"
"""
FLOW = 'targets = ["test"]\n' + NODES.replace("\n    ", "\n")
FINALLY = '[finally.log]\nvalue = "${ release.status }"\n'


def take_executed():
    names = Path("ran").read_text().split()
    Path("ran").unlink()
    return sorted(names)


def succeed(graft, *arguments):
    result = graft(*arguments)
    assert result.code == 0, result.out + result.err
    return result


def fail_once(graft, *options):
    Path("broken").touch()
    assert graft("run", "flow.toml", "--id", "first", *options).code == 1
    Path("broken").unlink()
    take_executed()


@pytest.mark.parametrize("flow", ["flow.toml", "app"])
def test_other_nodes_run_only_when_named(graft, write, flow):
    # A deployed flow runs in a copy of its directory.
    write("flow.toml", FLOW.replace(">> ran", f">> {Path.cwd()}/ran"))
    succeed(graft, "deploy", "flow.toml")
    assert json.loads(succeed(graft, "run", flow).out) == {"program": "built"}
    assert take_executed() == ["build", "test"]
    succeed(graft, "run", flow, "--up-to", "clean")
    assert take_executed() == ["clean"]
    assert "`version` is missing" in graft("run", flow, "--up-to", "release").err
    succeed(graft, "run", flow, "--up-to", "release", "--version", "2")
    assert take_executed() == ["build", "release-2", "test"]


def test_a_plain_run_is_a_whole_run(graft, write):
    write("flow.toml", FLOW + FINALLY + '[on.success]\nrun = "true"')
    result = json.loads(succeed(graft, "run", "flow.toml", "--json", "--alias", "nightly").out.splitlines()[-1])
    assert result["hooks"]
    assert "up_to" not in result
    assert take_executed() == ["build", "test"]


def test_a_sub_flow_runs_its_targets(graft, write):
    write("app.toml", FLOW)
    write("flow.toml", 'nodes.app = { flow = "app.toml", with.version = "1" }\noutputs.app = "${ app.out }"')
    assert json.loads(succeed(graft, "run", "flow.toml").out) == {"app": {"program": "built"}}
    assert take_executed() == ["build", "test"]


def test_a_python_flow_has_targets_and_needs_no_validator_for_an_unread_param(graft, write):
    flow = """
        from typing import Annotated
        from pydantic import AfterValidator
        from graft import flow, shell, task

        @task
        def release(version: str) -> str:
            return version

        @flow(targets=["build"])
        def app(version: Annotated[str, AfterValidator(str.upper)]):
            shell("build", "echo build >> ran")
            release(version)
    """
    write("app_with_targets.py", flow)
    succeed(graft, "run", "app_with_targets.py")
    assert take_executed() == ["build"]
    result = succeed(graft, "run", "app_with_targets.py", "--up-to", "release", "--version", "v1")
    assert json.loads(result.out) == {"release": "V1"}


@pytest.mark.parametrize(("options", "executed"), [((), ["test"]), (("--up-to", "clean"), ["clean"])])
def test_a_retry_and_an_upgrade_keep_the_selection(graft, write, options, executed):
    write("flow.toml", FLOW)
    fail_once(graft, *options)
    assert "has changed" not in graft("retry", "first", "--plan").err
    assert "the plans are the same" in graft("diff", "--run", "first", "flow.toml").err
    write("flow.toml", FLOW.replace("; test ! -e broken", "") + '[nodes.push]\nrun = "echo push >> ran"')
    succeed(graft, "upgrade", "first", "--to", "flow.toml")
    assert take_executed() == executed


def test_from_stays_within_the_targets_and_only_may_leave_them(graft, write):
    write("flow.toml", FLOW)
    succeed(graft, "run", "flow.toml", "--version", "1")
    take_executed()
    succeed(graft, "run", "flow.toml", "--version", "1", "--from", "test", "--accept-changed")
    assert take_executed() == ["test"]
    succeed(graft, "run", "flow.toml", "--version", "1", "--only", "release", "--accept-changed")
    assert take_executed() == ["release-1"]
    result = graft("run", "flow.toml", "--from", "release")
    assert result.code == 2
    assert "--up-to release" in result.err


def test_from_needs_no_result_of_a_node_that_only_finally_reads(graft, write):
    write("flow.toml", FLOW + FINALLY)
    succeed(graft, "run", "flow.toml")
    succeed(graft, "run", "flow.toml", "--from", "test", "--accept-changed")


def test_a_diff_with_a_run_uses_the_keys_of_the_file(graft, write):
    write("flow.toml", FLOW)
    succeed(graft, "run", "flow.toml", "--id", "first")
    write("flow.toml", NODES)
    assert "all_blocks" not in succeed(graft, "diff", "--run", "first", "flow.toml").out


def test_a_program_runs_the_targets(graft, write):
    write("flow.toml", FLOW)
    for _ in range(2):
        assert run("flow.toml", id="first") == {"program": "built"}
    assert take_executed() == ["build", "test"]


def test_a_schedule_runs_the_targets(graft, write):
    write("flow.toml", FLOW + '[[schedules]]\ncron = "@yearly"\nparams.version = "1"')
    succeed(graft, "schedule", "add", "flow.toml")
    succeed(graft, "schedule", "trigger", "app")
    assert take_executed() == ["build", "test"]


def test_a_bundle_has_the_sub_flows_of_the_other_nodes(tmp_path):
    for name in ("app", "tools"):
        (tmp_path / name).mkdir()
    (tmp_path / "tools/flow.toml").write_text('nodes.remove.run = "true"')
    flow = 'targets = ["build"]\nnodes.build.value = 1\nnodes.clean.flow = "../tools/flow.toml"'
    plan = compile_text(flow, base=tmp_path / "app", allow_outside=True).plan
    assert reads_files(plan)
    assert flow_roots(tmp_path / "app", plan) == [tmp_path / "app", tmp_path / "tools"]


def test_an_upgrade_keeps_only_for_a_node_outside_the_targets(graft, write):
    write("flow.toml", FLOW)
    succeed(graft, "run", "flow.toml")
    fail_once(graft, "--only", "clean", "--version", "1")
    write("flow.toml", FLOW.replace("; test ! -e broken", ""))
    succeed(graft, "upgrade", "first", "--to", "flow.toml")
    assert take_executed() == ["clean"]


def test_a_simulation_runs_the_targets_and_accepts_mocks_of_other_nodes(graft, write):
    write("flow.toml", FLOW + FINALLY + '[sim.mock.release]\nreturns = "done"\n')
    assert "3 of 3 steps ran" in succeed(graft, "sim", "flow.toml", "--seeds", "10").out


def test_a_flow_test_need_not_cover_the_other_nodes(graft, write):
    write("flow.toml", FLOW + FINALLY)
    write("flow.flowtest.toml", """tests.plain.expect = ["run.status == 'succeeded'"]""")
    assert "not covered" not in succeed(graft, "test", "flow.toml").out


def test_a_dry_run_a_graph_and_a_diff_show_the_other_nodes(graft, write):
    write("flow.toml", FLOW)
    records = map(json.loads, succeed(graft, "run", "flow.toml", "--dry-run", "--json").out.splitlines())
    assert {record["path"] for record in records if record["fate"] == "left out"} == {
        "release",
        "clean",
        "clean/remove",
    }
    assert "clean" in succeed(graft, "graph", "flow.toml").out
    write("new.toml", FLOW.replace("echo clean", "echo tidy").replace('["test"]', '["build"]', 1))
    changes = map(json.loads, graft("diff", "flow.toml", "new.toml", "--json").out.splitlines())
    assert {change["path"]: len(change["facts"]) for change in changes} == {"": 1, "clean/remove": 1}


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('["test"]', '["tset"]', "did you mean `test`?"),
        ('["test"]', '["remove"]', "inside the group `clean`"),
        ('["test"]', '["log"]\nfinally.log.value = 1', "`log` is a `finally` node"),
        ('["test"]', "[]", "is an empty list"),
        ('["test"]', '"test"', '["test"]'),
        ("build.out }", "release.out }", "add `release` to `targets`"),
    ],
)
def test_invalid_targets_are_explained(graft, write, old, new, message):
    write("flow.toml", FLOW.replace(old, new, 1))
    result = graft("check", "flow.toml")
    assert result.code == 2
    assert message in result.out + result.err


def test_up_to_requires_only_the_params_that_its_nodes_read(graft, write):
    write("flow.toml", NODES)
    succeed(graft, "run", "flow.toml", "--up-to", "test")
    succeed(graft, "run", "flow.toml", "--up-to", "test", "--version", "1")
    assert "`version` is missing" in graft("run", "flow.toml").err


@pytest.mark.parametrize(
    "reader",
    [
        '[finally.log]\nvalue = "${ params.version }"',
        '[finally.log.nodes.inner]\nvalue = "${ params.version }"',
        '[finally.log]\nvalue = "${ params }"',
        '[on.failure]\nrun = "true"\nenv.VERSION = "${ params.version }"',
        '[concurrency]\nkey = "${ params.version }"',
    ],
)
def test_up_to_requires_a_param_that_another_part_of_the_run_reads(graft, write, reader):
    write("flow.toml", NODES + reader)
    assert "`version` is missing" in graft("run", "flow.toml", "--up-to", "test").err


@pytest.mark.parametrize("given", [(), ("--version", "1")])
def test_an_upgrade_needs_a_param_once_a_selected_node_reads_it(graft, write, given):
    write("flow.toml", NODES)
    fail_once(graft, "--up-to", "test", *given)
    assert "the plans are the same" in graft("diff", "--run", "first", "flow.toml").err
    write("flow.toml", NODES.replace("[nodes.test]", '[nodes.test]\nenv.VERSION = "${ params.version }"'))
    result = graft("upgrade", "first", "--to", "flow.toml")
    assert (result.code == 0) == bool(given)
    assert given or "`version` is missing" in result.err


@pytest.mark.parametrize("option", ["-q", "--json"])
@pytest.mark.parametrize("selector", ["--up-to", "--only"])
def test_a_named_target_that_was_skipped_says_so(graft, write, selector, option):
    write("flow.toml", 'nodes.build.value = 1\nnodes.clean = { run = "true", when = false }')
    assert "warning" not in succeed(graft, "run", "flow.toml", "--up-to", "build", option).err
    assert "the target clean was skipped" in succeed(graft, "run", "flow.toml", selector, "clean", option).err
