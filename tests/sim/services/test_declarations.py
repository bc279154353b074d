"""`[sim.services]` is checked, and is known before any of the flow's modules is imported."""

from pathlib import Path

import pytest
from attrs import evolve

from graft.errors import InvalidFlow, UsageError
from graft.sim.full.imports import confined_imports
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.declarations import UNREACHABLE, check_services, declared_services
from graft.use_cases.simulation.other_flows import with_other_flows
from tests.support.terminals import graft_process

SERVICES = (("URL", "redis"),)
FLOW = "[nodes.a]\nrun = 'true'\n"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def python_flow(sim, before=""):
    Path("app.py").write_text(f"from graft import flow\n{before}\n@flow(sim={sim})\nasync def main() -> None: pass\n")
    return "app.py"


def test_services_are_not_part_of_the_plan():
    Path("flow.toml").write_text(FLOW)
    plain = compile_flow("flow.toml")
    Path("flow.toml").write_text(f"{FLOW}[sim.services]\nURL = 'redis'")
    compiled = compile_flow("flow.toml")
    assert compiled.simulation.environment.services == declared_services(".") == SERVICES
    assert compiled.plan == plain.plan


@pytest.mark.parametrize(
    ("entry", "problem"),
    [
        ("URL = 'postgres'", "postgresql"),
        ("'MY-URL' = 'redis'", "cannot hold the URL of a service"),
        ("GRAFT_SIM_POSTGRESQL = 'postgresql'", "cannot hold the URL of a service"),
        ("URL = ['redis']", "cannot be a list"),
    ],
)
def test_an_invalid_entry_starts_no_server_and_is_reported(entry, problem):
    Path("flow.toml").write_text(f"{FLOW}[sim.services]\n{entry}")
    assert declared_services("flow.toml") == ()
    with pytest.raises(InvalidFlow) as raised:
        compile_flow("flow.toml")
    assert problem in str(raised.value.diagnostics)


@pytest.mark.parametrize(
    ("sim", "before"),
    [
        ("{'setup': compute(), 'services': {'URL': 'redis'}}", "deploy(services={'CACHE': 'redis'})"),
        ("SIM", "NAME: str = 'URL'\nSERVICES = {NAME: 'redis'}\nSIM = dict(services=SERVICES)"),
        ("{**BASE, 'members': 1} | {}", "from settings import SIM as BASE"),
        ("{'services': {'URL': 'redis'}}", "@flow(sim={'services': {'B': 'postgresql'}})\ndef other(): pass"),
    ],
)
def test_constants_are_followed_without_an_import(sim, before):
    Path("settings").mkdir()
    Path("settings/__init__.py").write_text("from .base import SIM\nraise SystemExit")
    Path("settings/base.py").write_text("SIM = {'services': {'URL': 'redis'}}")
    assert declared_services(f"{python_flow(sim, before)}:main") == SERVICES


def test_a_service_without_a_server_is_refused():
    assert declared_services(python_flow("A", "A = B\nB = A")) == ()
    with pytest.raises(UsageError, match="URL must be declared literally"):
        check_services("app.py", SERVICES)


@pytest.mark.slow
def test_a_computed_declaration_is_found_without_the_real_address(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    monkeypatch.setenv("URL", "redis://production")
    check = f"import os\nprint('noise')\nassert os.environ['URL'] == 'unix://{UNREACHABLE}'"
    flow = python_flow("{'services': dict.fromkeys(['URL'], 'redis')}", check)
    assert declared_services(flow, may_import=True) == SERVICES
    python_flow("settings()", "import os\nraise ConnectionError(os.environ['URL'])")
    with pytest.raises(UsageError, match=f"(?s)computes its `sim` settings.*{UNREACHABLE}.*as a literal"):
        declared_services(flow, may_import=True)


@pytest.mark.slow
def test_an_undeclared_variable_that_is_not_set_gets_a_hint():
    flow = python_flow("{}", "import os\nURL = os.environ['ORDERS_URL']")
    code, _, err = graft_process("sim", flow, "--real", cwd=Path.cwd())
    assert (code, "ORDERS_URL, which is not set" in err, "[sim.services]" in err) == (2, True, True)


def test_a_started_flow_may_need_only_the_services_of_the_simulated_one():
    Path("other.toml").write_text(f"{FLOW}[sim.services]\nURL = 'redis'")
    Path("flow.toml").write_text(f"{FLOW}[sim]\ndeployed = ['other.toml']\nservices.URL = 'postgresql'")
    simulation = compile_flow("flow.toml").simulation
    assert list(with_other_flows(simulation).flows) == ["other.toml"]
    with pytest.raises(UsageError, match='declares the service URL = "redis", but the simulated flow does not'):
        with_other_flows(evolve(simulation, runs_all=True))


# The timer's signal itself supplies the byte, so only a restarted call can read it.
BLOCKING_IMPORT = """
import ctypes, os, signal
assert signal.getitimer(signal.ITIMER_REAL)[1], "the compiler has no timer"
reader, writer = os.pipe()
os.set_blocking(writer, False)
previous = signal.set_wakeup_fd(writer)
size = ctypes.CDLL(None).read(reader, ctypes.create_string_buffer(1), 1)
signal.set_wakeup_fd(previous)
assert size == 1, "the call was interrupted"
"""


def test_the_timer_of_the_compiler_does_not_interrupt_a_native_call_at_import():
    flow = python_flow({}, BLOCKING_IMPORT)
    with confined_imports(owns_process=False):
        assert compile_flow(flow).plan.name == "main"
