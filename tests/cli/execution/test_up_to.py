"""`graft run --up-to` runs its targets with their dependencies, handlers and `finally` nodes."""

import json
from pathlib import Path

import pytest

FLOW = """
    name = "ci"
    [nodes.docs.nodes.html]
    run = "echo docs >> ran"
    [nodes.lint.nodes.style]
    run = "echo lint >> ran; echo clean"
    [nodes.build]
    run = "echo build >> ran"
    [nodes.test]
    needs = ["build"]
    run = "echo test >> ran; test ! -e broken && echo passed"
    [nodes.release]
    needs = ["test"]
    for_each = [1]
    run = "echo release >> ran"
    [outputs]
    released = "${ release.out }"
"""
FINALLY = """
    [finally.tidy]
    run = 'echo "tidy-$STATUS" >> ran'
    env.STATUS = "${ release.status }-${ len(default(release.errors, [])) }-${ len(default(release.out, [])) }"
"""
UP_TO_TEST = ("run", "flow.toml", "--up-to", "test")


def take_executed():
    names = Path("ran").read_text().split()
    Path("ran").unlink()
    return sorted(names)


def fail_test(graft, write, flow=FLOW):
    write("flow.toml", flow)
    Path("broken").touch()
    assert graft(*UP_TO_TEST, "--id", "part").code in (1, 3)
    Path("broken").unlink()
    return take_executed()


def test_targets_run_with_their_dependencies_and_replace_the_outputs(graft, write):
    write("flow.toml", FLOW + FINALLY)
    result = graft(*UP_TO_TEST, "--up-to", "lint")
    assert result.code == 0, result.err
    assert json.loads(result.out) == {"lint": {"style": "clean"}, "test": "passed"}
    assert take_executed() == ["build", "lint", "test", "tidy-skipped-0-0"]
    assert "up to lint, test" in graft("show").out


def test_a_node_that_was_left_out_is_not_said_to_have_a_condition(graft, write):
    write("flow.toml", FLOW + FINALLY)
    texts = [graft(*UP_TO_TEST, "--id", "part").err]
    texts += (graft(command, "part").out for command in ("show", "explain", "events"))
    for text in texts:
        assert "`when`" not in text
        assert "left out of the run" in text


def test_a_whole_run_shares_the_cache_and_alone_fires_the_success_hook(graft, write):
    write("flow.toml", 'nodes.test = { run = "echo $$", cache = "1d" }\non.success.run = "true"')
    whole = json.loads(graft("run", "flow.toml", "--json").out.splitlines()[-1])
    part = json.loads(graft(*UP_TO_TEST, "--json").out.splitlines()[-1])
    assert whole["hooks"]
    assert not part["hooks"]
    assert part["up_to"] == ["test"]
    assert "taken from" in graft("show").out


def test_a_shared_handler_gets_its_inputs_and_successors_but_not_its_other_sources(graft, write):
    flow = """
        nodes.channel.run = "echo channel >> ran"
        nodes.test = { run = "false", catch = [{ on = ["*"], to = "alert" }] }
        nodes.release = { run = "echo release >> ran", catch = [{ on = ["*"], to = "alert" }] }
        nodes.stop = { needs = ["alert"], fail = "broken" }
        [nodes.alert]
        run = "echo alert >> ran"
        env = { TO = "${ default(channel.out, '') }", RELEASE = "${ release.status }" }
    """
    assert fail_test(graft, write, flow) == ["alert", "channel"]


def test_a_retry_keeps_the_selection(graft, write):
    fail_test(graft, write)
    assert "release" not in graft("retry", "part", "--plan").out
    assert "the plans are the same" in graft("diff", "--run", "part", "flow.toml").err
    result = graft("retry", "part")
    assert json.loads(result.out) == {"test": "passed"}
    assert "has changed" not in result.err
    assert take_executed() == ["test"]


@pytest.mark.parametrize("retry", ["", 'retry = { attempts = 1, then = "pause" }'], ids=["failed", "parked"])
def test_an_upgrade_runs_new_dependencies_and_no_other_new_node(graft, write, retry):
    flow = FLOW.replace("[nodes.test]", f"[nodes.test]\n{retry}") + '[finally.log]\nvalue = "${ lint.status }"\n'
    fail_test(graft, write, flow)
    write("flow.toml", flow.replace("test", "verify"))
    assert "started with --up-to test" in graft("upgrade", "part", "--to", "flow.toml").err
    flow = flow.replace('["build"]', '["build", "lint", "docs"]') + '[nodes.announce]\nrun = "echo announce >> ran"'
    write("flow.toml", flow)
    result = graft("upgrade", "part", "--to", "flow.toml")
    assert result.code == 0, result.err
    assert take_executed() == ["docs", "lint", "test"]
    assert "announce" not in result.out + result.err


@pytest.mark.parametrize("flow", ["flow.toml", "ci"])
def test_the_id_of_a_partial_run_does_not_stand_for_the_whole_flow(graft, write, flow):
    write("flow.toml", 'name = "ci"\nnodes.test.value = 1\nnodes.release.value = 2')
    assert graft("deploy", "flow.toml").code == 0
    for _ in range(2):
        assert json.loads(graft("run", flow, "--up-to", "test", "--id", "part").out) == {"test": 1}
    result = graft("run", flow, "--id", "part")
    assert result.code == 2
    assert "was started with --up-to test" in result.err


def test_a_later_run_reuses_only_the_nodes_that_ran(graft, write):
    write("flow.toml", FLOW + '[finally.log]\nvalue = "${ test.status }"')
    assert graft("run", "flow.toml", "--up-to", "build").code == 0
    assert "has results for test" in graft("run", "flow.toml", "--only", "release", "--accept-changed").err
    assert graft("run", "flow.toml", "--only", "test", "--accept-changed").code == 0
    assert take_executed() == ["build", "test"]


def test_a_dry_run_shows_what_is_left_out(graft, write):
    write("flow.toml", FLOW + FINALLY)
    records = map(json.loads, graft(*UP_TO_TEST, "--dry-run", "--json").out.splitlines())
    assert {record["path"] for record in records if record["fate"] != "left out"} == {"build", "test", "tidy"}


def test_a_param_keeps_the_flag_and_steps_do_not_inherit_the_variable(graft, write, monkeypatch):
    flow = """
        params.up_to.default = 1
        nodes.a.value = "${ params.up_to }"
        nodes.b.run = "printenv GRAFT_UP_TO || echo unset"
        nodes.c.run = "false"
    """
    write("flow.toml", flow)
    monkeypatch.setenv("GRAFT_UP_TO", "a b")
    assert json.loads(graft("run", "flow.toml", "--up-to", "7").out) == {"a": 7, "b": "unset"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--up-to tests", "did you mean test?"),
        ("--up-to lint/style", "use --up-to lint,"),
        ("--up-to style", "style is inside lint"),
        ("--up-to lint,test", "--up-to lint --up-to test"),
        ("--up-to tidy", "is a `finally` node"),
        ("--up-to test --from build", "cannot be used with --from"),
        ("--up-to test --alias nightly", "cannot be used with an alias"),
        ("--only test", "use --up-to NODE"),
    ],
)
def test_an_invalid_selection_is_explained(graft, write, options, message):
    write("flow.toml", FLOW + FINALLY)
    result = graft("run", "flow.toml", *options.split())
    assert result.code == 2
    assert message in result.err


def test_a_shortened_list_of_nodes_counts_the_rest(graft, write):
    write("flow.toml", "\n".join(f"nodes.{name}.value = 1" for name in "abcdefghij"))
    assert "g, h and 2 more" in graft("run", "flow.toml", "--up-to", "unknown").err
