"""Habits that users bring from Make, just and Task."""

import json
import re
from pathlib import Path

import pytest

from graft.errors import InvalidFlow
from graft_dsl import compile_text

NODES = """
nodes.lint = { run = "touch linted", doc = "Check the style" }
nodes.test = { run = "test ! -e broken" }
nodes.all = { needs = ["lint", "test"], doc = "Run every check" }
nodes.clean = { run = "rm linted" }
"""
FLOW = 'name = "project"\ntargets = ["all"]' + NODES


def test_a_node_with_only_needs_runs_them_and_fails_with_them(graft, write):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml").code == 0
    assert Path("linted").exists()
    Path("broken").touch()
    assert graft("run", "flow.toml").code == 1


def test_a_node_with_only_needs_is_a_value_node_in_the_plan():
    explicit = FLOW.replace("{ needs", '{ value = "${ None }", needs')
    assert compile_text(FLOW).plan == compile_text(explicit).plan


@pytest.mark.parametrize(
    "node",
    ["needs = []", "needs = ['lint'], timeout = '1s'", "run = 'true', undo = { needs = ['lint'] }"],
)
def test_other_nodes_still_need_a_kind(graft, write, node):
    write("flow.toml", f"{NODES}nodes.other = {{ {node} }}")
    result = graft("check", "flow.toml")
    assert "has no kind" in result.out + result.err


def test_help_lists_the_nodes(graft, write):
    write("flow.toml", FLOW)
    text = graft("run", "flow.toml", "--help").out
    rows = text.partition("Nodes of project, for --up-to:\n")[2].partition("\n\n")[0].splitlines()
    assert sorted(" ".join(row.split()) for row in rows) == [
        "all Run every check [default]",
        "clean",
        "lint Check the style",
        "test",
    ]


def test_help_lists_no_nodes_of_an_async_flow(graft, write):
    write("no_nodes.py", "import graft\n@graft.flow\nasync def main(n: int): ...")
    text = graft("run", "no_nodes.py", "--help").out
    assert "Parameters of main" in text
    assert "Nodes of" not in text


@pytest.mark.parametrize(
    ("line", "keys", "advice"),
    [
        ("#!/usr/bin/env python3", "", 'shell = ["python3", "-c"]'),
        ("  #! /usr/bin/perl -w", "", 'shell = ["/usr/bin/perl", "-e"]'),
        ("#!/usr/bin/env -S A=1 uv run --script", "", "move the script to a file"),
        ("#!/usr/bin/env node", "shell = ['bash', '-c']", 'shell = ["node", "-e"]'),
        ("#!/usr/bin/env python3", "shell = ['python3', '-c']", None),
        ("#!/usr/bin/env -S bash -e", "", None),
        ("#!/bin/sh", "", None),
        ("#!", "", None),
        ("cat > script <<END\n#!/usr/bin/env python3\nEND", "", None),
    ],
)
def test_a_shebang_that_names_no_shell_is_refused(line, keys, advice):
    text = f"[nodes.a]\n{keys}\nrun = '''\n{line}\nprint(1)'''"
    if advice is None:
        assert not compile_text(text).warnings
    else:
        with pytest.raises(InvalidFlow, match=f"(?s)GR228.*{re.escape(advice)}"):
            compile_text(text)


@pytest.mark.parametrize("option", ["-q", "--json"])
@pytest.mark.parametrize("other", ["", "nodes.clean.value = 1"])
def test_a_skipped_default_target_gets_a_warning(graft, write, other, option):
    nodes = 'nodes.install = { run = "exit 99", skip_on = [99] }\nnodes.test = { run = "false", needs = ["install"] }'
    write("flow.toml", f'targets = ["test"]\n{nodes}\n{other}')
    result = graft("run", "flow.toml", option)
    assert result.code == 0
    assert result.err.count("the target test was skipped") == 1


@pytest.mark.parametrize("selector", ["--only", "--up-to"])
def test_a_default_target_that_was_not_selected_gets_no_warning(graft, write, selector):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml").code == 0
    result = graft("run", "flow.toml", selector, "lint")
    assert result.code == 0
    assert "was skipped" not in result.err


PATHS = """
params.root.type = "string"
outputs.path = "${ build.out.path }"
[nodes.build]
run = "touch built log"
cwd = "${ params.root }/app"
output = "file"
output_path = "${ params.root }/app/built"
artifacts = ["${ params.root }/app/l*"]
"""


@pytest.mark.parametrize("root", ["project", "link"])
def test_a_computed_absolute_path_may_be_inside_the_directory(graft, write, tmp_path, root):
    (tmp_path / "project/app").mkdir(parents=True)
    (tmp_path / "link").symlink_to("project")
    write("project/flow.toml", PATHS)
    result = graft("run", "project/flow.toml", "--root", str(tmp_path / root), "--id", "r")
    assert result.code == 0, result.err
    assert json.loads(result.out) == {"path": "app/built"}
    assert "log" in graft("artifacts", "r").out


@pytest.mark.parametrize("root", ["project/..", "project-2", "."])
def test_a_computed_absolute_path_may_not_leave_the_directory(graft, write, tmp_path, root):
    (tmp_path / "project").mkdir()
    write("project/flow.toml", PATHS)
    result = graft("run", "project/flow.toml", "--root", f"{tmp_path}/{root}")
    assert result.code == 1
    assert "is outside the flow's directory" in result.err


@pytest.mark.parametrize("field", ["out", "status"])
def test_an_output_that_reads_a_finally_node_is_told_why_not(graft, write, field):
    write("flow.toml", f'nodes.a.value = 1\nfinally.tidy.run = "true"\noutputs.x = "${{ tidy.{field} }}"')
    result = graft("check", "flow.toml")
    assert "error[GR209]: `tidy` is a `finally` node" in result.out + result.err
    assert "GR120" not in result.out + result.err
