"""Text such as "false" is an error in a condition, and so is comparing a number with text that spells one."""

import json
from pathlib import Path

import pytest

FLOW = """
[params.release]
default = true

[nodes.changed]
run = "echo %s"

[nodes.deploy]
%s
"""
GUARDED = 'when = "changed.out and params.release"\nrun = "touch deployed"'
ERROR = '`changed.out` is the text "false", which would count as true'


def test_printed_false_fails_the_step_before_it_starts(graft, write):
    write("flow.toml", FLOW % ("false", GUARDED))
    result = graft("run", "flow.toml")
    assert (result.code, Path("deployed").exists()) == (1, False)
    assert ERROR in result.err
    assert 'returns = "bool"' in result.err


@pytest.mark.parametrize("is_new_run", [True, False])
@pytest.mark.parametrize(
    "keys", ['when = "changed.out != true"', "env = { LIVE = '${ changed.out != true }' }"], ids=["member", "worker"]
)
def test_only_a_new_run_refuses_a_spelled_boolean(graft, write, monkeypatch, keys, is_new_run):
    if not is_new_run:
        monkeypatch.setattr("graft.engine.members.GUARD_RULES", 1000)
    flow = FLOW % ("""'\\"true\\"'""", f"run = 'touch deployed'\n{keys}")
    write("flow.toml", flow.replace("[nodes.deploy]", 'output = "json"\n[nodes.deploy]'))
    result = graft("run", "flow.toml")
    assert ("cannot compare the boolean" in result.err, Path("deployed").exists()) == (is_new_run, not is_new_run)


@pytest.mark.parametrize("is_new_run", [True, False])
def test_only_a_new_run_refuses_a_sub_flow_with_an_idle_guard(graft, write, monkeypatch, is_new_run):
    if not is_new_run:
        monkeypatch.setattr("graft.engine.members.GUARD_RULES", 1000)
    write(
        "flow.py",
        """
        from graft import fail, flow, shell

        @flow
        def purge(backups: int):
            fail("there is no backup").when(backups == 0)
            shell("touch purged")

        @flow
        async def main():
            await purge(1)
        """,
    )
    result = graft("run", "flow.py:main")
    assert ("no step waits" in result.err or not is_new_run, Path("purged").exists()) == (True, not is_new_run)


def test_a_search_compares_params_of_any_type(graft, write):
    write("flow.toml", "params.n.default = '3'\nnodes.a.value = 1")
    graft("run", "flow.toml", "--id", "text")
    result = graft("runs", "--where", "params.n != 3")
    assert (result.code, "text" in result.out) == (0, True), result.err


def test_the_recommended_fix_skips_the_step(graft, write):
    write("flow.toml", (FLOW % ("false", GUARDED)).replace("[nodes.deploy]", 'returns = "bool"\n[nodes.deploy]'))
    result = graft("run", "flow.toml")
    assert (result.code, "warning" in result.err, Path("deployed").exists()) == (0, False, False)


@pytest.mark.parametrize(
    "keys",
    [
        'when = "not changed.out"\nvalue = 1',
        'repeat = { until = "changed.out and params.release", max = 2 }\nrun = "true"',
        "for_each = [1, 2, 3]\nvalue = '${ 1 if changed.out else 2 }'",
        "for_each = '${ [n for n in [1, 2] if changed.out] }'\nvalue = 1",
        "run = 'true'\nenv = { MODE = \"${ 'live' if changed.out else 'dry' }\" }",
        "for_each = [1]\neach_key = '${ item if changed.out else 2 }'\nvalue = 1",
        "value = 1\n[outputs]\nmode = '${ 1 if changed.out else 2 }'",
    ],
)
def test_every_place_of_a_condition_refuses_it(graft, write, keys):
    write("flow.toml", FLOW % ("false", keys))
    result = graft("run", "flow.toml", "--quiet")
    assert (result.code, ERROR in result.err) == (1, True), result.err


@pytest.mark.parametrize("keys", ['when = "params.flag"', 'repeat = { until = "params.flag", max = 2 }'])
def test_an_untyped_value_as_the_whole_condition_is_refused(graft, write, keys):
    write("flow.toml", f"[params.flag]\ntype = 'any'\n[nodes.a]\nrun = 'true'\n{keys}")
    result = graft("run", "flow.toml", "--flag", '"0"', "--json")
    assert json.loads(result.out.splitlines()[-1])["status"] == "failed"
    assert '`params.flag` is the text \\"0\\"' in result.out


@pytest.mark.parametrize(
    ("printed", "keys"),
    [
        ("main.c", GUARDED),
        ("", GUARDED),
        ("false", "when = \"changed.out != ''\"\nvalue = 1"),
        ("0", "value = \"${ changed.out or '5' }\""),
    ],
)
def test_other_uses_of_text_pass(graft, write, printed, keys):
    write("flow.toml", FLOW % (printed, keys))
    result = graft("run", "flow.toml")
    assert (result.code, "warning" in result.err) == (0, False), result.err


@pytest.mark.parametrize(
    ("name", "arguments", "expected"),
    [
        ("deploy", ["--deploy=false"], False),
        ("deploy", ["--no-deploy", "--deploy=True"], True),
        ("deploy", ["--deploy=true", "--no-deploy"], False),
        ("deploy", ["--deploy=0", "--deploy"], True),
        ("go_live", ["--go_live=no"], False),
        ("cache", ["--cache=false"], False),  # `--no-cache` belongs to `graft run`
    ],
)
def test_a_bool_param_takes_a_value(graft, write, name, arguments, expected):
    write("flow.toml", f"params.{name}.type = 'bool'\nnodes.a.value = 1\noutputs.v = '${{ params.{name} }}'")
    result = graft("run", "flow.toml", *arguments)
    assert json.loads(result.out) == {"v": expected}, result.err


@pytest.mark.parametrize("text", ["", "flase"])
def test_a_bool_param_rejects_other_text(graft, write, text):
    write("flow.toml", "params.deploy.default = true\nnodes.a.value = 1")
    result = graft("run", f"--deploy={text}", "flow.toml")
    assert (result.code, "expected bool (true or false)" in result.err) == (2, True), result.err


def test_the_value_of_another_option_is_not_a_bool_param(graft, write):
    write("flow.toml", "params = { go.default = true, s.default = '' }\nnodes.a.value = 1\noutputs.v = '${ params }'")
    assert json.loads(graft("run", "flow.toml", "--s", "--go=false").out) == {"v": {"go": True, "s": "--go=false"}}


@pytest.mark.parametrize("condition", ["changed & release", "fn.any([changed])", "~changed"])
def test_a_python_dag_refuses_it(graft, write, condition):
    write(
        "dag.py",
        f"""
        from graft import flow, fn, shell

        @flow
        def ship(release: bool = True):
            changed = shell("echo false")
            shell("touch deployed").when({condition})
        """,
    )
    result = graft("run", "dag.py:ship")
    assert (result.code, 'the text "false", which would count as true' in result.err) == (1, True), result.err


@pytest.mark.parametrize(
    ("condition", "advice"),
    [
        ("not params.country", "`params.country != ''`"),
        ("count(names.out)", "`[x != '' for x in names.out]`"),
    ],
)
def test_the_help_fits_the_source_of_the_text(graft, write, condition, advice):
    flow = "params.country.default = 'no'\nnodes.names.value = ['no']\noutputs.x = '${ %s }'"
    write("flow.toml", flow % condition)
    result = graft("run", "flow.toml")
    assert (result.code, advice in result.err, "its step" in result.err) == (1, True, False), result.err
