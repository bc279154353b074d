"""A directory of outputs is protected like a file: from a cache hit that leaves extra files, and from other runs."""

import os
import shutil
from pathlib import Path

import pytest

from graft.worker.cache import output_files

BUILD = """
[nodes.build]
run = "echo build >> calls.log; {clean} mkdir -p site; cp pages/* site"
output = "files"
output_path = "site"
cache = "1d"
"""
CLEAN_BUILD = BUILD.format(clean="rm -rf site;")
LATER = '[nodes.later]\nneeds = ["build"]\n'
SITEMAP = LATER + """exec = ["awk", 'BEGIN { print "" > ("si" "te/map.xml") }']\n"""


@pytest.fixture
def run(graft, write):
    """Return a function that runs a flow, and returns the steps that have logged a call."""
    write("pages/index.html", "welcome")

    def run_flow(flow, *options):
        write("flow.toml", flow)
        log = write("calls.log", "")
        result = graft("run", "flow.toml", *options)
        assert result.code == 0, result.err
        run_flow.err = result.err
        return log.read_text().split()

    return run_flow


@pytest.mark.parametrize("later", ["", LATER + "run = 'touch -c site/draft.html'"], ids=["alone", "touched later"])
def test_a_hit_does_not_leave_a_withdrawn_page(run, write, later):
    run(CLEAN_BUILD + later)
    draft = write("pages/draft.html", "not for the public")
    run(CLEAN_BUILD + later)
    draft.unlink()
    assert run(CLEAN_BUILD + later) == ["build"]
    assert "site/draft.html had appeared" in run.err
    assert os.listdir("site") == ["index.html"]
    assert run(CLEAN_BUILD + later) == []


def test_a_file_that_was_always_there_costs_no_miss(run, write):
    flow = BUILD.format(clean="")
    write("site/CNAME", "example.org")
    run(flow)
    shutil.rmtree("site")
    write("site/CNAME", "example.org")  # As in a fresh checkout.
    assert run(flow) == []
    write("site/robots.txt", "")
    assert run(flow) == ["build"]
    assert run(flow) == []


def test_an_entry_without_a_listing_is_compared_by_time(run, write, monkeypatch):
    async def list_nothing(attempt, value):
        return ()

    flow = BUILD.format(clean="")
    write("site/CNAME", "example.org")
    with monkeypatch.context() as patch:
        patch.setattr(output_files, "list_other_files", list_nothing, raising=False)
        run(flow)
    assert run(flow) == []
    write("site/draft.html", "")
    assert run(flow) == ["build"]


@pytest.mark.parametrize("cache", ["", 'cache = "1d"'], ids=["ordinary", "cached"])
def test_a_file_of_a_later_step_costs_one_miss_while_the_flow_has_that_step(run, cache):
    flow = CLEAN_BUILD + SITEMAP + cache
    assert [run(flow) for _ in range(3)] == [["build"], ["build"], []]
    assert run(CLEAN_BUILD) == ["build"]
    assert os.listdir("site") == ["index.html"]


def test_a_file_that_has_moved_to_a_later_step_costs_one_miss(run, write):
    page = write("pages/map.xml", "")
    run(CLEAN_BUILD)
    page.unlink()
    assert [run(CLEAN_BUILD + SITEMAP) for _ in range(3)] == [["build"], ["build"], []]


ITEMS = """
[nodes.build]
for_each = "${ ['a', 'b', 'c'] }"
run = 'echo $I >> calls.log; mkdir -p site/$I; cp pages/* site/$I'
env.I = "${ item }"
output = "files"
output_path = "site"
cache = "1d"
"""


def test_items_that_share_a_directory_cost_no_miss(run):
    run(ITEMS)
    assert run(ITEMS) == []


DEPLOY = """
take_turns = false
params.branch.type = "string"
[nodes.build]
env.B = "${ params.branch }"
output = "files"
output_path = "dist"
run = '%s'
[nodes.gate]
needs = ["build"]
wait = "signal"
[nodes.deploy]
needs = ["gate"]
%s
"""
OVERWRITE = "mkdir -p dist/bin; echo $B > dist/bin/app"


@pytest.fixture
def overlap(graft, write):
    """Return a function that lets a second run build, and then returns the result of signalling the first.

    An approval would be refused before the step's own check.
    """

    def continue_first(build, deploy, second="experiment"):
        write("flow.toml", DEPLOY % (build, deploy))
        for run_id, branch in (("first", "main"), ("second", second)):
            assert graft("run", "flow.toml", "--id", run_id, "--branch", branch).code == 3
        return graft("signal", "first", "gate")

    return continue_first


@pytest.mark.parametrize(
    ("build", "deploy", "problem"),
    [
        (OVERWRITE, "run = 'cp -r dist/. live'", "overwritten dist/bin/app"),
        (OVERWRITE, "run = 'mkdir live; cp -r dist/* live'", "overwritten dist/bin/app"),
        (OVERWRITE, "python = 'deploying:copy'\nwith.source = 'dist'", "overwritten dist/bin/app"),
        ("rm -rf dist; mkdir dist; touch dist/$B.js", "run = 'cp -r dist live'", "removed dist/main.js"),
    ],
    ids=["directory", "pattern", "function", "other names"],
)
def test_a_step_does_not_read_the_directory_of_another_run(overlap, write, build, deploy, problem):
    write("deploying.py", "import shutil\ndef copy(source):\n    shutil.copytree(source, 'live')")
    result = overlap(build, deploy)
    assert result.code == 1
    assert f"another run has {problem}" in result.err
    assert not Path("live").exists()


@pytest.mark.parametrize(
    ("build", "deploy", "problem"),
    [
        (OVERWRITE, "run = 'grep -rl --include=flow.toml deploy .'", "overwritten dist/bin/app"),
        (OVERWRITE, "run = 'du -s dist; find dist -delete'", "overwritten dist/bin/app"),
        ("mkdir -p dist; touch dist/$B.js", "run = 'ls dist'", "added dist/experiment.js"),
    ],
    ids=["project", "cleanup", "accumulated"],
)
def test_a_step_that_may_not_read_the_file_gets_a_warning(overlap, build, deploy, problem):
    result = overlap(build, deploy)
    assert result.code == 0
    assert f"another run has {problem}" in result.err


def test_the_same_content_is_no_conflict(overlap):
    result = overlap(OVERWRITE, "run = 'cp -r dist live'", second="main")
    assert result.code == 0
    assert "another run" not in result.err


def test_a_directory_that_a_function_returns_gets_a_warning(graft, write):
    write(
        "building.py",
        """
        from pathlib import Path
        def build(branch) -> Path:
            Path("dist").mkdir(exist_ok=True)
            Path("dist/app").write_text(branch)
            return Path("dist")
        """,
    )
    head = (
        'params.branch.type = "string"\nnodes.build = { python = "building:build", with.branch = "${ params.branch }" }'
    )
    write("flow.toml", head + "\n[nodes.gate]" + DEPLOY.partition("[nodes.gate]")[2] % "run = 'cp -r dist live'")
    for branch in ("main", "experiment"):
        assert graft("run", "flow.toml", "--id", branch, "--branch", branch).code == 3
    assert "another run has overwritten dist/app" in graft("signal", "main", "gate").err


TOTAL = '[nodes.total]\nrun = "%s"\ncache = "1d"'


@pytest.mark.parametrize("command", ["cat data/*.csv", "ls data"])
def test_a_miss_names_a_file_that_has_appeared_or_gone(graft, run, write, command):
    may = write("data/may.csv", "1")
    run(TOTAL % command)
    write("data/june.csv", "2")
    assert "`data/june.csv` appeared since" in graft("run", "flow.toml", "--dry-run", "--json").out
    run(TOTAL % command)
    assert "`data/june.csv` appeared since" in run.err
    may.unlink()
    run(TOTAL % command)
    assert "`data/may.csv` disappeared since" in run.err


def test_a_command_that_names_another_file_has_changed_code(run, write):
    for name in ("may.csv", "june.csv"):
        write(name, name)
        run(TOTAL % f"cat {name}")
    assert "`code` changed since" in run.err
