"""Shared test configuration: imports, Hypothesis profiles, collection and plug-ins.

The root of the repository goes to the *end* of sys.path: an installed wheel wins over the source tree.
"""

from __future__ import annotations

import fcntl
import gc
import logging
import os
import signal
import subprocess
import sys
import tempfile
import warnings
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

ROOT = Path(__file__).resolve().parent.parent
if str(ROOT) not in sys.path:
    sys.path.append(str(ROOT))

# Tests start hundreds of Python processes, each of which would otherwise recompile Graft.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# A stalled machine can exceed the five seconds that a flow function gets.
os.environ["GRAFT_IMPORT_SECONDS"] = "120"
# Each step would otherwise flush the files of all concurrent tests. See tests/dispatch/test_step_sync.py.
os.environ["GRAFT_STORAGE__SYNC_STEPS"] = "false"
# An exported shell function could list a directory, so the cache would trust no command's patterns.
for variable in [name for name in os.environ if name.startswith(("BASH_ENV", "BASH_FUNC_"))]:
    del os.environ[variable]
# A shell makes its background jobs ignore SIGINT, and the processes that tests interrupt would inherit that.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Shared machines stall, so per-example deadlines would be flaky. `nox -s fresh_seeds` draws new examples.
settings.register_profile(
    "fixed", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True, print_blob=True
)
settings.register_profile("fresh", parent=settings.get_profile("fixed"), derandomize=False)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "fixed"))
if settings().derandomize:
    # Hypothesis also draws literals from the project's imported modules, so the examples would depend on test order.
    pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda path: False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-report", action="store_true", help="print the CPU time by directory")


def pytest_configure(config: pytest.Config) -> None:
    from tests.support import tiers
    from tests.support.cpu_report import CpuReport
    from tests.support.forking import enable_forking

    enable_forking(config)
    # Unlike the hooks of this file, those of a plug-in also apply to `docs`.
    config.pluginmanager.register(tiers)
    if config.getoption("--cpu-report", False):
        config.pluginmanager.register(CpuReport())


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use one more worker than there are CPUs, since many tests idle while waiting for subprocesses."""
    return (os.cpu_count() or 1) + 1


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the imported libraries and the collected tests out of every garbage collection."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Let one worker at a time import a test file, so that the others find the bytecode of all that it imports."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with open(collector.path) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


@pytest.fixture(autouse=True)
def _restore_logging():
    """Remove the handler of a server that ran in this process, because its stream is closed with the test."""
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    for handler in list(root.handlers):
        if type(handler) is logging.StreamHandler and handler not in handlers:
            root.removeHandler(handler)
    root.setLevel(level)


@pytest.fixture(autouse=True)
def _free_expected_leaks(request):
    """Free the files that a test expects to leave open, since their warnings would fail a later test."""
    yield
    if any(marker.args == ("ignore::ResourceWarning",) for marker in request.node.iter_markers("filterwarnings")):
        gc.collect()


@pytest.fixture(autouse=True, scope="module")
def _unload_flows(tmp_path_factory):
    """Forget the flows that a file's tests have imported, since their modules could shadow those of a later file."""
    from graft.usercode.by_value.run_copies import free_dropped_code
    from graft.usercode.loaded_modules import unload_directory
    from graft.usercode.pinned_code import use_code
    from graft.usercode.source_tracking import loaded_sources, modules_in

    yield
    directory = str(tmp_path_factory.getbasetemp())
    has_flows = modules_in(directory) or any(entry.startswith(directory) for entry in (*sys.path, *loaded_sources))
    # Flows never close their module-level clients. Unless those are freed now, their warnings fail an unrelated test.
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        use_code(b"")
        if has_flows:
            unload_directory(directory)
            free_dropped_code()


@pytest.fixture(autouse=True, scope="module")
def _stop_client_threads():
    """Stop the library's idle threads, which would otherwise exit minutes later, under the patches of another test."""
    yield
    if module := sys.modules.get("graft.sdk.client_threads"):
        module.client_threads.shutdown()


@pytest.fixture(autouse=True, scope="module")
def _check_simulated_engines():
    """Check the engine's invariants after each simulated run, without importing the simulator for other tests."""
    if "graft.sim.flow.world" not in sys.modules:
        yield
        return
    from tests.simulators.flows.engine_checks import checking_engines

    with checking_engines():
        yield


@pytest.fixture
def public_path():
    """A directory that other users can enter. Each pytest that starts makes the root of `tmp_path` private again."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        path.chmod(0o755)
        yield path


@pytest.fixture
def public_directory(public_path):
    """A `public_path` for a test whose steps run as the user `nobody`."""
    try:
        subprocess.run([sys.executable, "-c", "import graft"], user="nobody", cwd="/", capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("needs root, and a Python that the user `nobody` can read")
    return public_path
