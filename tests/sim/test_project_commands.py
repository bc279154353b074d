"""The installs, builds and caches of an ordinary project do not keep its other steps from being tested."""

import shutil
import sys
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.platform.landlock import abi_version
from graft.sim.flow.sweep import FlowSweep
from graft.sim.full import commands
from tests.sim.real_flows import simulator_of, small_working_directory  # noqa: F401
from tests.support.terminals import graft_process

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason="commands cannot be traced here")
needs_landlock = pytest.mark.skipif(abi_version() < 2, reason="the kernel has no Landlock")

INSTALL = """
nodes.install = { run = "exit 1" }
nodes.report = { run = "cat installed", needs = ["install"] }
"""


@pytest.fixture
def simulator_for(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")

    def create(text):
        Path("flow.toml").write_text(text)
        return simulator_of("flow.toml")

    return create


def failures(simulator):
    sweep = FlowSweep()
    sweep.add(simulator.baseline)
    return simulator.untested_code(sweep)


def run_confined(command, home, *options, **variables):
    """Sweep a flow of one command in a new process, and return the exit code and the report."""
    Path("flow.toml").write_text(f"[nodes.a]\nrun = '''{command} '''\ntimeout = '5m'")
    variables |= {"HOME": str(home), "XDG_CACHE_HOME": ""}
    arguments = ("sim", "flow.toml", "--real", "--seeds=1", "--members=1", *options)
    code, out, err = graft_process(*arguments, cwd=Path.cwd(), env=variables)
    return code, " ".join((out + err).split())


@needs_landlock
@pytest.mark.parametrize(
    "command",
    [
        "mkdir -p ${XDG_CACHE_HOME:-~/.cache}; echo new > ${XDG_CACHE_HOME:-~/.cache}/entry",
        pytest.param("cat ${XDG_CACHE_HOME:-~/.cache}/entry", marks=pytest.mark.release),
    ],
    ids=["writes", "reads"],
)
def test_only_a_command_that_writes_to_its_cache_gets_a_private_one(command, tmp_path_factory):
    home = tmp_path_factory.mktemp("home")
    (home / ".cache").mkdir()
    (home / ".cache/entry").write_text("old")
    code, report = run_confined(command, home)
    assert (code, "1 of 1 task ran for real" in report) == (0, True), report
    assert (home / ".cache/entry").read_text() == "old"


@needs_landlock
@pytest.mark.release
def test_the_cache_of_npm_is_private_under_its_upper_case_name(tmp_path_factory):
    home, cache = tmp_path_factory.mktemp("home"), tmp_path_factory.mktemp("cache")
    command = "mkdir -p $NPM_CONFIG_CACHE; touch $NPM_CONFIG_CACHE/entry"
    code, report = run_confined(command, home, NPM_CONFIG_CACHE=str(cache))
    assert (code, "1 of 1 task ran for real" in report, list(cache.iterdir())) == (0, True, []), report


@needs_landlock
@pytest.mark.release
def test_a_denied_write_is_not_blamed_on_a_database(tmp_path_factory):
    code, report = run_confined("touch ~/.tool", tmp_path_factory.mktemp("home"))
    assert (code, ".tool" in report, "write only to" in report) == (1, True, True), report
    assert "DATABASE_URL" not in report


@pytest.mark.release
def test_the_budget_limits_a_declared_timeout(tmp_path):
    assert "it takes more than 11 s" in run_confined("sleep 200", tmp_path, "--budget=11s")[1]


@pytest.mark.parametrize(("timeout", "real"), [("", set()), ("timeout = '5m'", {"build"})])
def test_a_declared_timeout_raises_the_limit(simulator_for, monkeypatch, timeout, real):
    monkeypatch.setattr(commands, "DEFAULT_COMMAND_SECONDS", 0.01)
    duration = 0.2 if real else 200
    simulator = simulator_for(f"[nodes.build]\nrun = 'sleep {duration}'\n{timeout}")
    coverage = simulator.baseline.coverage
    assert coverage.real == real
    assert failures(simulator) == []  # A busy machine must not fail a sweep.
    assert all("`timeout`" in gap.hint for gap in coverage.gaps)


@pytest.mark.parametrize(("setting", "fails"), [("", True), ("sim.mock.install.real = false", False)])
def test_a_step_that_follows_a_mocked_one_names_it(simulator_for, setting, fails):
    simulator = simulator_for(INSTALL + setting)
    sweep = FlowSweep()
    sweep.add(simulator.baseline)
    (gap,) = (gap for gap in sweep.coverage.gaps if gap.subject == "report")
    assert gap.text.startswith("`report` was mocked: it fails without the real `install`: ")
    assert "--up-to install" in gap.hint
    assert bool(simulator.coverage_gaps(sweep)) == fails


def test_a_mock_that_starts_later_excuses_no_failure(simulator_for):
    simulator = simulator_for("""
        nodes.report = { run = "exit 1", catch = [{ on = ["*"], to = "alert" }] }
        nodes.alert = { run = "true" }
        nodes.stop = { fail = "no report", needs = ["alert"] }
        sim.mock.alert.real = false
    """)
    sweep = FlowSweep()
    sweep.add(simulator.baseline)
    assert simulator.untested_code(sweep)


def test_an_install_is_told_that_its_environment_is_read_only(simulator_for):
    Path("env").mkdir()
    Path("env/pyvenv.cfg").touch()
    (gap,) = simulator_for(f"nodes.install.run = '{sys.executable} -m venv env'").baseline.coverage.gaps
    assert gap.hint.startswith("`env` is read-only")


def test_steps_take_turns_at_being_crashed(simulator_for):
    simulator = simulator_for("""
        nodes.build = { run = "touch {a..z}.o" }
        nodes.load = { run = "echo 1 > rows", needs = ["build"] }
    """)
    steps = [trial.faults[0].step for trial in simulator.task_trials]
    assert (steps.count("load"), steps[:6].count("load")) == (3, 3)


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.parametrize(("host", "help"), [("packages", "once beforehand"), ("bank", "trust the CA")])
def test_the_ca_is_blamed_only_if_a_route_would_answer(simulator_for, host, help):
    simulator = simulator_for(f"""
        nodes.a.run = "test $NODE_USE_ENV_PROXY = 1 && env -u CURL_CA_BUNDLE -u SSL_CERT_FILE curl https://{host}.example"
        sim.http."https://bank.example/charges".model = "payments"
    """)
    (gap,) = simulator.baseline.coverage.gaps
    assert help in gap.hint


@pytest.mark.release
def test_the_printed_lines_accept_a_task_that_had_to_be_mocked(simulator_for):
    flow = f"{INSTALL}nodes.other.run = 'true'\n"
    simulator = simulator_for(flow)
    assert failures(simulator) == ["--real had to mock `install`, which only `real = false` allows"]
    lines = [gap.hint.partition("keep it mocked:")[2] for gap in simulator.baseline.coverage.gaps]
    assert failures(simulator_for(flow + "".join(lines))) == []
