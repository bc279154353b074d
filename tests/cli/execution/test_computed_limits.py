"""Templates in `max_parallel`, `timeout`, `repeat` and `artifacts`."""

from pathlib import Path

import pytest

PARAMS = "params.n.default = 1\nparams.t = { type = 'duration', default = '50ms' }\n"


def run(graft, text):
    Path("flow.toml").write_text(PARAMS + text)
    return graft("run", "flow.toml")


def test_params_limit_a_map_and_its_loops(graft, write):
    result = run(
        graft,
        """
        [nodes.a]
        for_each = [2, 3]
        max_parallel = '${ params.n }'
        repeat = { until = 'index == 5', max = '${ item }', every = '${ params.n }ms' }
        tolerate = 2
        run = 'printf $N >> order'
        env.N = '${ item }'
        """,
    )
    assert result.code == 0, result.err
    assert Path("order").read_text() == "22333"


@pytest.mark.parametrize("action", ["run = 'sleep 600'", "wait = 'approval'\nask = 'ok?'", "nodes.b.run = 'sleep 600'"])
def test_a_computed_timeout_expires(graft, write, action):
    result = run(graft, f"nodes.busy.run = 'sleep 600'\n[nodes.a]\n{action}\ntimeout = '${{ params.t }}'")
    assert result.code == 1, result.err
    assert "timed out" in result.err


def test_a_python_dag_computes_its_limits(graft, write):
    Path("limited.py").write_text("""
from datetime import timedelta
from pathlib import Path
from graft import flow, item, task, template

@task
def log(name: str) -> int:
    Path(f"{name}.log").touch()
    return 1

@flow
def limited(n: int = 1, t: timedelta = timedelta(hours=1)):
    logs = log.map(["a"], max_parallel=n, timeout=t * 2, artifacts=[template("{}.l*", item)])
    logs.repeat(until=lambda count: count == 1, max=n + 1, every=t)
""")
    result = graft("run", "limited.py")
    assert result.code == 0, result.err
    assert "a.log" in graft("artifacts", "last").out


def test_a_hook_takes_a_default_timeout_from_the_params(graft, write):
    result = run(graft, "defaults.timeout = '${ params.t }'\non.success.run = 'sleep 600'\nnodes.a.value = 1")
    assert "timed out after" in result.err


def test_the_simulator_mocks_a_result_that_is_a_valid_limit(graft, write):
    Path("flow.toml").write_text("nodes.a.run = 'echo 1m'\nnodes.b = { run = 'true', timeout = '${ a.out }' }")
    result = graft("sim", "flow.toml", "--seeds", "1")
    assert result.code == 0, result.err


def test_an_upgrade_evaluates_the_template_of_a_step_that_starts_over(graft, write):
    node = "[nodes.a]\nrun = 'true'\ntimeout = '${ params.n } moons'"
    assert run(graft, node).code == 1
    Path("flow.toml").write_text(PARAMS + node.replace(" moons", "h"))
    result = graft("upgrade", "last", "--to", "flow.toml")
    assert result.code == 0, result.err


def test_each_item_has_its_own_timeout(graft, write):
    result = run(graft, "[nodes.a]\nfor_each = ['1h', '50ms']\ntimeout = '${ item }'\nrun = 'sleep 600'")
    assert result.code == 1, result.err
    assert "timed out after" in result.err


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("for_each = [1]\nmax_parallel = '${ params.n - 1 }'", "max_parallel: expected an integer from 1"),
        ("timeout = '${ params.n } moons'", "timeout: expected a duration"),
        ("repeat = { until = 'index > 0', max = '${ 1 // (params.n - 1) }' }", "repeat.max: "),
        ("repeat = { until = 'index > 0', max = 2, every = '${ -params.n }' }", "repeat.every: expected a duration"),
        ("undo = { run = 'true', timeout = '${ params.n - 1 }' }", "undo.timeout: expected a duration"),
        ("for_each = ['a/../..']\nartifacts = ['${ item }/*']", "`artifacts` is outside"),
        ("for_each = ['']\nartifacts = ['${ item }/missing']", "`artifacts` is outside"),
    ],
)
def test_an_invalid_value_fails_the_step_before_it_runs(graft, write, keys, message):
    result = run(graft, f"[nodes.a]\nrun = 'touch ran'\n{keys}")
    assert result.code == 1, result.err
    assert message in result.err
    assert not Path("ran").exists()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("for_each = [1]\nmax_parallel = '${ item }'", "`item`"),
        ("timeout = '${ [params.n] }'", "wrong type for `timeout`"),
        ("repeat = { until = 'index > 0', max = 2, every = '${ a.out }' }", "before the first iteration"),
        ("undo = { run = 'true', timeout = '${ a.out }' }", "before that step starts"),
    ],
)
def test_the_compiler_checks_templates(graft, write, keys, message):
    result = run(graft, f"[nodes.a]\nrun = 'true'\n{keys}")
    assert "error[GR" in result.err
    assert message in result.err


def test_an_item_in_artifacts_matches_only_itself(graft, write):
    result = run(graft, "[nodes.a]\nfor_each = ['[x]']\nrun = 'touch x.log [x\\].log'\nartifacts = ['${ item }.l*']")
    assert result.code == 0, result.err
    listing = graft("artifacts", "last").out
    assert "[x].log" in listing
    assert "x.log" not in listing


def test_an_unobserved_rebuilt_output_is_cached_once_it_is_declared(graft, write, monkeypatch):
    monkeypatch.setenv("GRAFT_OBSERVE", "off")
    Path("build.sh").write_text('mkdir -p "$1"; echo built > "$1/log"')
    node = "[nodes.a]\nrun = 'sh build.sh results/a'\ncache = '1d'\n"
    Path("results/a").mkdir(parents=True)
    Path("results/a/log").touch()
    assert run(graft, node).code == 0
    assert "depends on the whole project" in graft("logs", "last").out
    for _ in range(2):
        assert run(graft, f"{node}output = 'files'\noutput_path = 'results/a'").code == 0
    assert "taken from" in graft("events", "last").out
