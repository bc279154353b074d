"""What `graft run --dry-run` predicts about the cache, and how a run explains its cache misses."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from graft.dispatch.python_environments import PythonEnvironments
from graft.worker.hosts.caller import CallerEnvironment

ALIGN = """
    name = "samples"
    [params.samples]
    default = ["a", "b", "c"]
    [nodes.align]
    for_each = "${ params.samples }"
    each_key = "${ item }"
    run = 'echo "align[$S]" >> calls.log; cat "$S.raw" > "$S.bam"'
    env = { S = "${ item }" }
    cache = "1d"
"""
WHOLE_MAP = f"""{ALIGN}
    [nodes.call]
    needs = ["align"]
    for_each = "${{ params.samples }}"
    each_key = "${{ item }}"
    run = 'echo "call[$S]" >> calls.log; cat "$S.bam" > "$S.vcf"'
    env = {{ S = "${{ item }}" }}
    cache = "1d"
"""
ONE_ITEM = f"""{ALIGN}
    output = "file"
    output_path = "${{ item }}.bam"
    [nodes.call]
    for_each = "${{ params.samples }}"
    each_key = "${{ item }}"
    run = 'echo "call[$S]" >> calls.log; cat "$BAM" > "$S.vcf"'
    env = {{ S = "${{ item }}", BAM = "${{ align.out[index] }}" }}
    cache = "1d"
"""
FUNCTIONS = """
    [params.rate]
    default = 2
    [nodes.load]
    python = "forecast_tasks:load"
    cache = "1d"
    [nodes.report.nodes.scale]
    python = "forecast_tasks:scale"
    with = { text = "${ load.out }", rate = "${ params.rate }" }
    cache = "1d"
"""
TASKS = """
    def log(name):
        with open("calls.log", "a") as file:
            file.write(name + " ")

    def load():
        log("load")
        with open("a.raw") as file:
            return file.read() * 300_000

    def scale(text, rate):
        log("report/scale")
        return len(text) * rate
"""


class Project:
    def __init__(self, graft, write):
        self.graft = graft
        self.write = write
        self.runs = 0
        self.output = ""

    def run(self, *args):
        """Run the flow, and return the steps that executed."""
        self.runs += 1
        log = Path("calls.log")
        log.touch()
        earlier = log.read_text()
        result = self.graft("run", "flow.toml", "--id", f"r{self.runs}", *args)
        assert result.code == 0, result.err
        self.output = " ".join(result.err.split())
        return set(log.read_text().removeprefix(earlier).split())

    def forecast(self, *args):
        """Return the predictions of a dry run, by path."""
        result = self.graft("run", "flow.toml", "--dry-run", "--json", *args)
        assert result.code == 0, result.err
        records = map(json.loads, result.out.splitlines())
        return {step["path"]: step for record in records for step in record.get("cache", ())}

    def fates(self, *args):
        return {path: step["fate"] for path, step in self.forecast(*args).items()}

    def check(self, *args, expected):
        """Assert which steps are predicted to run, and that the real run agrees with every prediction."""
        before = files()
        fates = self.fates(*args)
        assert files() == before
        ran = self.run(*args)
        assert {path for path, fate in fates.items() if fate == "run"} == expected
        assert expected <= ran
        assert not ran & {path for path, fate in fates.items() if fate == "reused"}
        for path in ran - expected:
            assert fates.get(path, fates.get(path.partition("[")[0])) == "undecided"


def files():
    """Return the contents of the project and its data directory, apart from what any reader or import may write."""
    paths = (path for path in Path().rglob("*") if path.is_file() and "__pycache__" not in path.parts)
    return {path: path.read_bytes() for path in paths if "lock" not in path.name}


@pytest.fixture
def project(graft, write):
    write("flow.toml", WHOLE_MAP)
    for sample in "abc":
        write(f"{sample}.raw", sample)
    return Project(graft, write)


def test_a_dry_run_shows_what_would_be_reused_and_what_changed(project):
    project.run()
    assert project.graft("run", "flow.toml", "--dry-run").out.count("3 cached") == 2
    project.write("b.raw", "more")
    shown = project.graft("run", "flow.toml", "--dry-run").out
    assert "2 cached, 1 would run" in shown
    assert "align[b]: `b.raw` changed since r1/align[b]" in shown
    assert "decided after align runs" in shown
    assert project.forecast()["call"] == {"path": "call", "fate": "undecided", "reason": "", "after": ["align"]}


@pytest.mark.parametrize("flow", [WHOLE_MAP, ONE_ITEM], ids=["whole map", "one item"])
def test_a_dry_run_agrees_with_the_run_of_commands(project, flow):
    project.write("flow.toml", flow)
    project.run()
    project.check(expected=set())
    project.write("b.raw", "more")
    project.check(expected={"align[b]"})
    Path("c.vcf").unlink()
    project.check(expected={"call[c]"})
    project.write("flow.toml", flow.replace('"$S.vcf"', '"$S.out"'))
    project.check(expected={"call[a]", "call[b]", "call[c]"})
    project.write("d.raw", "d")
    project.write("params.json", '{"samples": ["a", "b", "c", "d"]}')
    project.check("--params-file", "params.json", expected={"align[d]"})
    project.check("--up-to", "align", expected=set())


@pytest.mark.release
def test_a_dry_run_agrees_with_the_run_of_functions(project):
    project.write("flow.toml", FUNCTIONS)
    project.write("forecast_tasks.py", TASKS)
    project.run()
    assert project.fates() == {"load": "reused", "report/scale": "reused"}
    assert project.forecast("--rate", "3")["report/scale"]["reason"] == "`inputs` changed since r1/report/scale"
    project.check("--rate", "3", expected={"report/scale"})
    project.write("a.raw", "other")
    assert project.forecast()["load"]["reason"] == "`a.raw` changed since r1/load"
    project.check(expected={"load"})


@pytest.mark.parametrize("hosts", ["in this process", "in a worker host"])
def test_a_dry_run_does_not_restore_a_file_or_guess_what_its_readers_do(project, monkeypatch, hosts):
    declared = 'output = "file"\n    output_path = "${ item }.bam"\n    [nodes.call]'
    project.write("flow.toml", WHOLE_MAP.replace("[nodes.call]", declared))
    project.run()
    Path("b.bam").unlink()
    with monkeypatch.context() as patch:
        if hosts == "in a worker host":  # This is where the steps of a flow with its own Python environment run.
            start = PythonEnvironments._start_here
            caller = CallerEnvironment.capture()
            patch.setattr(
                PythonEnvironments, "_start_here", lambda self, route, _, *rest: start(self, route, caller, *rest)
            )
        forecast = project.forecast()
    assert not Path("b.bam").exists()
    assert forecast["align[b]"]["fate"] == "reused"
    assert forecast["align[b]"]["reason"] == "its output files would be restored"
    assert forecast["call"]["fate"] == "undecided"
    assert project.run() == set()


def test_a_missing_output_leaves_nothing_undecided_if_no_step_follows(project):
    project.write("flow.toml", ALIGN + 'output = "file"\n    output_path = "${ item }.bam"')
    project.run()
    Path("b.bam").unlink()
    assert project.fates() == {"align[a]": "reused", "align[b]": "reused", "align[c]": "reused"}
    assert not Path("b.bam").exists()


def test_a_missing_output_is_not_blamed_on_an_older_edit(project):
    project.write("flow.toml", ALIGN)
    project.run()
    project.write("b.raw", "more")
    project.run()
    Path("b.bam").unlink()
    assert project.forecast()["align[b]"]["reason"] == "`b.bam` changed since r2/align[b]"
    project.run()
    assert "b.raw" not in project.output
    assert "it ran because b.bam was missing" in project.graft("explain", "r3", "align[b]").out


def test_limits_do_not_hide_the_items_behind_one_that_would_run(project):
    project.write("flow.toml", ALIGN + 'max_parallel = 1\n    concurrency = { key = "one", limit = 1 }')
    project.run()
    project.write("a.raw", "more")
    assert project.fates() == {"align[a]": "run", "align[b]": "reused", "align[c]": "reused"}


def test_a_dry_run_neither_runs_nor_waits_for_uncached_steps(project):
    project.write("flow.toml", ALIGN)
    project.run()
    earlier = 'needs = ["nap", "setup"]\n[nodes.nap]\nsleep = "1d"\n[nodes.setup]\nrun = "touch ran"'
    project.write("flow.toml", ALIGN + earlier)
    assert project.forecast()["align"]["after"] == ["nap", "setup"]
    assert not Path("ran").exists()


def test_an_expired_result_would_not_be_reused(project, downtime):
    project.run()
    downtime(2 * 24 * 3600)
    assert project.forecast()["align[a]"]["reason"] == "its cached result had expired"


def test_a_dry_run_predicts_nothing_without_a_cache_to_read(project, closed_port):
    assert project.forecast() == {}
    assert not Path(".graft").exists()
    project.run()
    for flags in (["--no-cache"], ["--ephemeral"], ["--from", "call"]):
        assert project.forecast(*flags) == {}
    for flags in (["--server", closed_port], ["--id", "r1"]):
        result = project.graft("run", "flow.toml", "--dry-run", *flags)
        assert result.code == 0
        assert result.err.count("cannot tell what the cache would reuse") == 1


@pytest.mark.release
def test_a_run_names_what_changed(project):
    # With listed inputs and no trace, each item depends on the whole of the map that it needs.
    untraced = 'cache = { ttl = "1d", key = ["inputs", "code", "file:flow.toml"], observe = false }'
    project.write("flow.toml", WHOLE_MAP.removesuffix('cache = "1d"\n') + untraced)
    project.run()
    assert "because" not in project.output
    project.write("b.raw", "more")
    assert project.run() == {"align[b]", "call[a]", "call[b]", "call[c]"}
    assert "align[b] ran because `b.raw` changed since r1/align[b]" in project.output
    assert "call[a] ran because `align` changed since r1/call[a]" in project.output
    assert "it ran because `b.bam` changed since r1/call[b]" in project.graft("explain", "r2", "call[b]").out
    project.write("b.raw", "again")
    project.run("-q")
    assert "because" not in project.output
    project.run("--no-cache")
    assert "because" not in project.output


def test_a_new_item_is_not_compared_with_another(project):
    project.run()
    project.write("d.raw", "d")
    project.write("params.json", '{"samples": ["d"]}')
    project.run("--params-file", "params.json")
    assert "because" not in project.graft("explain", "r2", "align[d]").out


@pytest.mark.release
def test_the_reasons_of_a_wide_map_are_bounded(project, monkeypatch):
    monkeypatch.setattr("graft.engine.driver.state.cached_results.MAX_COMPARED", 5)
    flow = "[nodes.wide]\nfor_each = '${ range(40) }'\nrun = 'echo $N'\nenv = { N = '${ item }' }\ncache = '1d'"
    project.write("flow.toml", flow)
    project.run()
    project.write("flow.toml", flow.replace("echo", "echo -n"))
    shown = project.graft("run", "flow.toml", "--dry-run").out
    assert "40 would run" in shown
    assert shown.count("`code` changed") == 3
    project.run()
    assert project.output.count("ran because `code` changed") == 3
    assert "37 more" in project.output


def test_an_item_that_reads_one_result_reruns_alone(project):
    project.write("flow.toml", ONE_ITEM)
    project.run()
    project.write("b.raw", "more")
    assert project.run() == {"align[b]", "call[b]"}
