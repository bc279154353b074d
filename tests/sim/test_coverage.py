"""Coverage reports, and the variants that drive conditions and map sizes."""

import json
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from graft.cli.app import cli
from graft.errors import UsageError
from graft.sim.flow.sweep import FlowSimulator, FlowSweep, run_seeds
from graft.testing import simulate
from graft.testing.simulation import TestedFlow
from graft_dsl import compile_text

RELEASES = Path(__file__).resolve().parents[2] / "examples" / "sim-gallery" / "two-releases.toml"
FETCH = "[nodes.a]\nhttp = 'https://a.example'\n"
LINES = "[nodes.a]\nrun = 'a'\noutput = 'lines'\n"
MAP = "[nodes.m]\nfor_each = 'a.out'\nrun = 'm'\n"


def simulator(text):
    compiled = compile_text(f"graft = 1\nname = 'f'\n{text}")
    return FlowSimulator.of(compiled.plan, compiled.simulation.with_overrides(1, ["step_error", "crash"]))


def guarded(condition, name="b"):
    return f'[nodes.{name}]\nrun = "b"\nwhen = "{condition}"\n'


def report_of(sim, results):
    sweep = FlowSweep()
    for result in results:
        sweep.add(result)
    assert sweep.findings == {}
    return sim.coverage_report(sweep)


def fault_free(sim):
    return report_of(sim, [sim.baseline, *(sim.run_seed(0, frozenset([name])) for name in sim.variants.runs)])


@pytest.mark.parametrize(
    "text",
    [
        FETCH + guarded("a.out.risk > 0.8"),
        FETCH + guarded("not a.out.ok"),
        FETCH + guarded("a.out.owner != null"),
        FETCH + guarded("a.out.x == 'p' or a.out.y == 'q' or a.out.z > 3"),
        FETCH + guarded("a.out.have != a.out.want"),
        FETCH + guarded("starts_with(lower(a.out.ref), 'refs/tags/')"),
        FETCH + guarded("any([row.age > 30 for row in a.out.rows])"),
        FETCH + guarded("a.out.state in ['open', 'draft']"),
        FETCH + guarded("int(a.out.size) > 500"),
        FETCH + guarded("a.out.n > params.limit") + "[params]\nlimit = { type = 'int', default = 70 }",
        FETCH + "[nodes.big]\nvalue = '${ a.out.n * 2 > 50 }'\n" + guarded("big.out"),
        LINES + guarded("'x' in a.out and 'y' in a.out"),
        LINES + guarded("len(a.out) > 7"),
        LINES + "[nodes.g]\nwhen = \"'x' in a.out\"\n" + guarded("'y' in a.out", "g.nodes.b"),
        LINES + "[nodes.g]\nfor_each = 'a.out'\n" + guarded("item == 'x'", "g.nodes.b"),
        FETCH + "repeat = { until = \"a.out.state == 'done'\", max = 500 }",
        FETCH + "[nodes.b]\nwhen = \"not a.out.valid\"\nfail = 'no'",
        "[params]\nenv = { type = 'string', values = ['test', 'prod'] }\n" + guarded("params.env != 'test'"),
        "[nodes.a]\nwait = 'approval'\nask = 'ok?'\nfields = { n = { type = 'int' } }\n" + guarded("a.out.n > 9"),
    ],
)
def test_both_sides_of_a_condition_are_driven(text):
    report = fault_free(simulator(text))
    assert {condition.outcomes for condition in report.conditions} == {(True, False)}
    assert (report.gaps, report.never_ran) == ((), ())


@pytest.mark.parametrize(
    "text",
    [
        LINES + guarded("'x' in a.out") + "[sim.mock.a]\nreturns = ['y']",
        "[params]\nn = { type = 'int', max = 5 }\n" + guarded("params.n > 5"),
        "[params]\nn = { type = 'int', default = 1 }\n" + guarded("params.n > 5"),
        "[params]\nn = { type = 'int' }\n" + guarded("params.n > 5") + "[sim]\nparams = { n = 1 }",
        FETCH + "returns = 'int'\n" + guarded("a.out == 0.5"),
    ],
)
def test_explicit_values_and_declarations_are_respected(text):
    report = fault_free(simulator(text))
    assert report.never_ran == ("b",)
    assert [gap.text.rpartition(": ")[0] for gap in report.gaps] == ["`b` never ran: its `when` was always false"]


def test_both_sides_of_a_conditional_expression_are_driven():
    sim = simulator(FETCH + "[nodes.b]\nvalue = '${ 1 if a.out.ok else 2 }'\n[outputs]\nb = '${ b.out }'")
    assert [sim.baseline.outputs, sim.run_seed(0, frozenset(["v1"])).outputs] == [{"b": 1}, {"b": 2}]


@pytest.mark.parametrize(
    ("text", "sizes"),
    [
        (LINES + MAP + "max_parallel = 3\nuses = { db = 2 }\n[resources]\ndb = { limit = 10 }", (0, 1, 2, 4, 6)),
        (LINES + MAP + "[sim.mock.a]\nreturns = ['x', 'y', 'z']", (3,)),
        (LINES + MAP.replace("a.out", "a.out + a.out") + "max_parallel = 6", (0, 4, 8)),
        (FETCH + MAP.replace("a.out", "[x for x in a.out if not x.done]") + "max_parallel = 2", (0, 1, 3)),
        (
            "[params]\nxs = { type = 'list[int]', min = 1 }\n" + MAP.replace("a.out", "params.xs") + "max_parallel = 2",
            (1, 2, 3),
        ),
    ],
)
def test_map_sizes_vary_around_the_limits(text, sizes):
    report = fault_free(simulator(text))
    assert set(report.map_sizes["m"]) == set(sizes)
    assert report.gaps == ()


def test_a_generated_value_that_breaks_the_run_is_a_gap():
    (gap,) = fault_free(simulator(LINES + MAP + "[nodes.first]\nvalue = '${ m.out[0] }'")).gaps
    assert gap.text.startswith("with a.out = [], the run fails: expression")


def test_untested_sizes_are_gaps():
    sim = simulator(LINES + MAP + "max_parallel = 500")
    assert [gap.text for gap in report_of(sim, [sim.baseline]).gaps] == [
        "`m` never had 0 items",
        "`m` never had 1 item",
        "`m` never had 501 items, which would exceed its limit",
    ]
    with pytest.raises(UsageError, match="v1 and v2 are mutually exclusive"):
        sim.trial(0, frozenset(["v1", "v2"]))


def test_recovery_paths_are_gaps_until_a_fault_reaches_them():
    sim = simulator(
        "[nodes.m]\nfor_each = [1, 2]\nrun = 'm'\neffect = 'idempotent'\nundo = { run = 'u' }\n"
        + FETCH
        + "needs = ['m']\ncatch = [{ on = ['http.402'], to = 'declined' }]\n[nodes.declined]\nrun = 'd'\n"
        "[on.failure]\nrun = 'page'\n[sim.mock.a]\nfails = { 'http.402' = 0.4, 'http.500' = 0.4 }"
    )
    gaps = {(gap.kind, gap.subject) for gap in fault_free(sim).gaps}
    assert gaps == {("undo", "m.undo"), ("catch", "a"), ("step", "on.failure")}
    report = report_of(sim, run_seeds(sim, range(16), 1))
    assert (report.gaps, report.map_sizes) == ((), {"m": (2,)})


def test_python_flows_are_steered(tmp_path):
    (tmp_path / "steered.py").write_text(
        "from graft import flow, task\n"
        "@task\ndef scan() -> list[int]: ...\n"
        "@task\ndef load(n: int) -> int: ...\n"
        "@flow\ndef main():\n    load.map(scan())\n"
    )
    report = fault_free(TestedFlow.of(f"{tmp_path}/steered.py:main", 1, (), None).simulator)
    assert {0, 1, 2} <= set(report.map_sizes["load"])


def findings_of(*arguments):
    # Through the root command: click caches the help option of the first context, and only the root defines `-h`.
    result = CliRunner().invoke(cli, ["sim", *arguments, "--json"], catch_exceptions=False)
    return [record for record in map(json.loads, result.stdout.splitlines()) if "rule" in record]


@pytest.mark.parametrize(
    "options",
    ["--seeds 8", "--seeds 8 --tier full", "--explore", pytest.param("--seeds 8 --jobs 2", marks=pytest.mark.slow)],
)
@pytest.mark.release
def test_a_finding_behind_a_condition_replays(options):
    (finding,) = findings_of(str(RELEASES), "--faults", "lost_reply", *options.split())
    (replayed,) = findings_of(*shlex.split(finding["again"])[2:])
    assert replayed["story"] == finding["story"]
    assert 'changed.out[0] = "VERSION"' in finding["story"][0]["text"]


def test_a_shrunk_finding_names_its_variant():
    with pytest.raises(AssertionError, match=r"--seed 3 --only v1,1$"):
        simulate(RELEASES, seeds=[3]).play()


def test_gaps_fail_only_a_strict_simulation():
    assert simulate(RELEASES, seeds=[0]).play().coverage.ran == {"changed"}
    with pytest.raises(AssertionError, match="`publish` never ran"):
        simulate(RELEASES, seeds=[0], strict=True).play()
    simulate(RELEASES.with_suffix(".fixed.toml"), explore=True, faults=["lost_reply"], strict=True).play()


def test_a_sub_flow_is_steered_through_its_params(tmp_path):
    (tmp_path / "inner.toml").write_text("graft = 1\n[params]\nn = { type = 'int' }\n" + guarded("params.n > 9"))
    (tmp_path / "flow.toml").write_text(FETCH + "[nodes.sub]\nflow = 'inner.toml'\nwith = { n = '${ a.out.n }' }")
    (condition,) = fault_free(TestedFlow.of(tmp_path / "flow.toml", 1, (), None).simulator).conditions
    assert (condition.step, condition.outcomes) == ("sub/b", (True, False))


def test_single_member_survives_a_torn_write(tmp_path):
    (tmp_path / "flow.toml").write_text("[nodes.a]\nrun = 'make'\n[nodes.b]\nneeds = ['a']\nrun = 'make'\n")
    assert simulate(tmp_path / "flow.toml", seeds=20, members=1, faults="torn_write").play().seeds == 20
