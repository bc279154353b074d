"""`simulate(real=True)` runs in a confined subprocess, while the test stays in its own process."""

import importlib
import itertools
import os
import signal
import subprocess
import sys
from pathlib import Path
from textwrap import indent
from unittest import mock

import psycopg
import pytest

from graft.errors import InvalidFlow, UsageError
from graft.platform import LINUX
from graft.platform.processes import children_of
from graft.testing import fault_plans, simulate
from graft.testing.monkeypatches import Monkeypatches
from graft.testing.notices import collect_notices
from tests.support.forking import forked
from tests.support.postgresql import postgresql  # noqa: F401
from tests.support.processes import kill_marked, marked
from tests.support.waiting import until_sync

pytestmark = pytest.mark.skipif(not LINUX, reason="needs Landlock and seccomp")

SHOP = """\
import ctypes, os, time
from pathlib import Path

LIMITS = {"daily": 1}


class Client:
    def send(self):
        return "real"


client = Client()


def send():
    return "real"


def load():
"""
UNSAFE = "if Path('done').exists(): return\nPath('done').touch()\nPath('out').write_text('1')"
# The step's output is discarded, so it announces itself by renaming its process.
ENDLESS = "ctypes.CDLL(None).prctl(15, b'endless')\nctypes.CDLL(None).sleep(100000)"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "partial")  # The tests also pass on a kernel that lacks a feature.
    monkeypatch.setenv("TEST_MARKER", str(tmp_path))
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    monkeypatch.syspath_prepend(tmp_path / "project")
    yield
    for name in ("confined_shop", "confined_graph"):
        sys.modules.pop(name, None)


def write_flow(body, sim=""):
    Path("confined_shop.py").write_text(SHOP + indent(body, "    "))
    Path("flow.toml").write_text(
        f"[outputs]\nvalue = '${{ load.out }}'\n[nodes.load]\npython = 'confined_shop:load'\n[sim]\nmembers = 1\n{sim}"
    )
    importlib.invalidate_caches()
    return "flow.toml"


def import_shop():
    return importlib.import_module("confined_shop")


def run_pytest(*arguments):
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, "--rootdir", ".", "-W", "error", *arguments]
    variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        forked([*command, "-p", "graft.testing.pytest_plugin"]),
        capture_output=True,
        text=True,
        env=variables,
        check=False,
    )


def test_tasks_are_confined_in_a_subprocess_that_sees_the_surroundings_of_the_test(tmp_path, monkeypatch):
    (tmp_path / "library").mkdir()
    (tmp_path / "library" / "confined_library.py").write_text("NAME = 'library'")
    monkeypatch.syspath_prepend(tmp_path / "library")
    monkeypatch.setenv("REGION", "north")
    Path("input").write_text("data")
    outside = tmp_path / "outside"
    flow = write_flow(
        f"ctypes.CDLL(None).mkdir({bytes(outside)!r}, 0o700)\n"
        "from confined_library import NAME\n"
        "return [NAME, os.environ['REGION'], Path('input').read_text(), os.environ['PYTHONHASHSEED']]"
    )
    results = []
    sweep = simulate(flow, real=True, seeds=iter([0, 2])).play(results.append)
    assert [result.trial.seed for result in results] == [0, 2]
    assert results[0].outputs == {"value": ["library", "north", "data", "1"]}
    assert sweep.seeds == 2
    assert "confined_shop" not in sys.modules
    assert not outside.exists()
    outside.mkdir()  # The test process is not confined.


@pytest.mark.slow
def test_a_rejected_result_is_shrunk_with_the_claim():
    results = []

    def claim(result):
        results.append(result)
        assert not result.fired["crash"], "a member crashed"

    with pytest.raises(AssertionError, match=r"(?s)a member crashed.*graft sim flow.toml --seed \d+ .*--real"):
        simulate(write_flow("pass"), real=True, faults=["crash"], seeds=itertools.count()).play(claim)
    assert results[-1].trial.only is not None


@pytest.mark.release
def test_the_printed_command_reproduces_a_finding():
    body = "for name in {'a', 'b', 'c', 'd'}: Path(name).write_text('1')\n" + UNSAFE
    with pytest.raises(AssertionError, match="not safe to retry") as failure:
        simulate(write_flow(body), real=True).play()
    lines = str(failure.value).splitlines()
    rerun = subprocess.run(
        forked([sys.executable, "-m", *lines[-1].split()]), capture_output=True, text=True, check=False
    )
    assert rerun.returncode == 1
    assert lines[0] in " ".join(rerun.stdout.split())


@pytest.mark.release
@pytest.mark.parametrize("kind", [pytest.fail.Exception, pytest.skip.Exception, KeyboardInterrupt, EOFError])
def test_an_exception_of_the_claim_propagates_and_ends_the_subprocess(kind):
    error = kind("stop")

    def claim(result):
        raise error

    before = children_of(os.getpid())
    with pytest.raises(kind) as raised:
        simulate(write_flow("pass"), real=True).play(claim)
    assert raised.value is error
    assert error.__notes__[0].startswith("graft sim flow.toml --seed 0")
    assert children_of(os.getpid()) <= before


@pytest.mark.release
def test_errors_keep_their_types():
    Path("bad.toml").write_text("[nodes.load]\nnonsense = 1")
    with pytest.raises(InvalidFlow) as invalid:
        simulate("bad.toml", real=True).play()
    assert invalid.value.diagnostics
    with pytest.raises(UsageError, match=r"no seeds in \[\]"):
        simulate(write_flow("pass"), real=True, seeds=[]).play()
    with pytest.raises(UsageError, match="mutually exclusive"):
        simulate("flow.toml", real=True, tier="core").play()
    with pytest.raises(UsageError, match=r"missing\.json"):
        simulate("flow.toml", real=True, mocks=Path("missing.json")).play()
    with pytest.raises(UsageError, match="exited with status 7"):
        simulate(write_flow("ctypes.CDLL(None)._exit(7)"), real=True).play()


@pytest.mark.release
def test_explore_and_strict_apply():
    flow = write_flow("Path('out').write_text('1')")
    assert simulate(flow, real=True, explore=True, faults=["lost_reply"]).play().explored
    with pytest.raises(AssertionError, match="crash points"):
        simulate(flow, real=True, seeds=1, strict=True).play()


def endless_processes(marker):
    return [pid for pid in marked(marker) if "endless" in thread_names(pid)]


def thread_names(pid):
    try:
        return [file.read_text().strip() for file in Path(f"/proc/{pid}/task").glob("*/comm")]
    except OSError:
        return []


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_ending_the_test_process_ends_a_busy_simulation(number, tmp_path):
    (tmp_path / "temporary").mkdir()
    marker = f"TEST_MARKER={tmp_path}"
    code = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        f"from graft.testing import simulate; simulate({write_flow(ENDLESS)!r}, real=True).play()"
    )
    with subprocess.Popen([sys.executable, "-c", code], env=os.environ | {"TMPDIR": f"{tmp_path}/temporary"}) as test:
        try:
            until_sync(lambda: endless_processes(marker))
            test.send_signal(number)
            assert test.wait() == -number
            until_sync(lambda: not marked(marker))
        finally:
            kill_marked(marker)
    assert not list((tmp_path / "temporary").iterdir())


@pytest.mark.release
@pytest.mark.parametrize("options", [[], ["-p", "xdist.plugin", "-n", "1"], ["--import-mode=importlib"]])
def test_a_test_module_can_be_the_flow_file_and_the_summary_names_gaps_and_unconfined_flows(options):
    Path("checks").mkdir()
    Path("checks/test_fee.py").write_text(
        "import pytest\n"
        "from graft import flow, task\n"
        "from graft.testing import simulate\n"
        "@task\ndef charge() -> int:\n    return 5\n"
        "@task\ndef waive() -> int:\n    return 0\n"
        "@flow\nasync def fee() -> int:\n    return await charge() or await waive()\n"
        "@simulate(fee, real=True, seeds=1)\n"
        "def test_object(run, tmp_path):\n    (tmp_path / 'status').write_text(run.status)\n"
        "def test_file():\n    simulate(__file__, real=True, seeds=1).play()\n"
        "def test_unconfined(monkeypatch):\n"
        "    monkeypatch.setenv('GRAFT_SIM_CONFINE', '0')\n"
        f"    simulate({write_flow('pass')!r}, real=True, seeds=1).play()\n"
    )
    output = run_pytest(*options).stdout
    assert "3 passed" in output, output
    summary = output.partition("limits of the simulations")[2]
    assert "flow.toml: " in summary
    assert "test_fee.py: 1 of 2 tasks ran for real\n  not tested: " in summary


# Databases

CHARGE = """\
import psycopg
with psycopg.connect(os.environ['DATABASE_URL']) as db:
    db.execute('create table if not exists fees (cents int); insert into fees values (5)')
"""
SERVICES = "[sim.services]\nDATABASE_URL = 'postgresql'\n[sim.mock.load]\nreal = true"


@pytest.fixture
def untouched_database(postgresql, monkeypatch):  # noqa: F811
    url = f"postgresql://graft@/postgres?host={postgresql}"
    monkeypatch.setenv("DATABASE_URL", url)
    yield
    assert os.environ["DATABASE_URL"] == url
    with psycopg.connect(url) as database:
        assert database.execute("select to_regclass('fees')").fetchone() == (None,)


@pytest.mark.release
@pytest.mark.parametrize("switch", ["", "partial"])
def test_an_undeclared_database_is_out_of_reach(switch, untouched_database, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", switch)
    with pytest.raises(AssertionError, match="had to mock `"):
        simulate(write_flow(CHARGE), real=True, seeds=1).play()


@pytest.mark.release
@pytest.mark.parametrize("switch", ["", "0"])
def test_a_flow_with_services_gets_a_disposable_database(switch, untouched_database, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", switch)
    with collect_notices() as notices, pytest.raises(AssertionError, match=r"not safe to retry.*DATABASE_URL:fees"):
        simulate(write_flow(CHARGE, sim=SERVICES), seeds=8).play()
    assert bool(notices) == (switch == "0")


def test_fault_plans_refuses_services():
    with pytest.raises(UsageError, match="use `simulate`"):
        fault_plans(write_flow(CHARGE, sim=SERVICES))


# Monkeypatches


@pytest.fixture
def must_confine(monkeypatch):
    """Treat patches as without `GRAFT_SIM_CONFINE`, which these tests set only for the sake of older kernels."""
    monkeypatch.setattr("graft.testing.simulation._accepts_exposure", lambda: False)


@pytest.mark.release
def test_with_partial_confinement_a_patch_applies_in_the_test_process(monkeypatch):
    flow = write_flow("return send()")
    monkeypatch.setattr(import_shop(), "send", lambda: "fake")
    results = []
    with collect_notices() as notices:
        simulate(flow, real=True, seeds=iter([3])).play(results.append)
    assert [(result.trial.seed, result.outputs) for result in results] == [(3, {"value": "fake"})]
    assert any("change real files" in notice for notice in notices)


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.usefixtures("must_confine")
def test_an_ignored_patch_is_refused_before_the_claim_runs(monkeypatch):
    flow = write_flow("return send()")
    monkeypatch.setattr(import_shop(), "send", lambda: "fake")
    with pytest.raises(UsageError, match=r"(?s)patch of confined_shop\.send\n.*\[sim\] setup"):
        simulate(flow, real=True).play(pytest.fail)


@pytest.mark.release
@pytest.mark.usefixtures("must_confine")
def test_a_patch_of_a_module_that_only_the_compiler_imports_is_refused(monkeypatch):
    write_flow("pass")
    Path("confined_graph.py").write_text(
        "from graft import flow, task\nimport confined_shop\nSTEPS = 1\nload = task(confined_shop.load)\n"
        "@flow\ndef graph():\n    for _ in range(STEPS): load()"
    )
    importlib.invalidate_caches()
    monkeypatch.setattr(importlib.import_module("confined_graph"), "STEPS", 2)
    with pytest.raises(UsageError, match=r"patch of confined_graph\.STEPS"):
        simulate("confined_graph.py", real=True, seeds=1).play()


@pytest.mark.release
@pytest.mark.usefixtures("must_confine")
def test_fakes_from_setup_and_patches_of_other_modules_are_accepted(monkeypatch):
    Path("confined_fakes.py").write_text(
        "import confined_shop\nconfined_shop.send = lambda: 'fake'\ndef install(): pass"
    )
    flow = write_flow("return send()", sim="setup = 'confined_fakes:install'")
    import_shop()
    monkeypatch.setattr(sys.modules[__name__], "UNSAFE", "")
    results = []
    simulate(flow, real=True, seeds=1).play(results.append)
    assert results[0].outputs == {"value": "fake"}


@pytest.mark.parametrize(
    ("make_patch", "name"),
    [
        (lambda shop: mock.patch("confined_shop.LIMITS", {}), "confined_shop.LIMITS"),
        (lambda shop: mock.patch.object(shop.Client, "send"), "confined_shop.Client.send"),
        (lambda shop: mock.patch.object(shop.client, "send"), "confined_shop.client.send"),
        (lambda shop: mock.patch.dict(shop.LIMITS, daily=2), "confined_shop.LIMITS['daily']"),
        (lambda shop: mock.patch.dict(sys.modules, confined_shop=mock.Mock()), "confined_shop"),
        (lambda shop: mock.patch("subprocess.run"), "subprocess.run"),
    ],
)
def test_patches_are_found_only_while_they_are_active(make_patch, name):
    write_flow("pass")
    patch = make_patch(import_shop())
    with patch:
        patches = Monkeypatches.find()
    with pytest.raises(UsageError) as error:
        patches.refuse_ignored()
    assert error.value.message.endswith(f"patch of {name}")
    Monkeypatches.find().refuse_ignored()


@pytest.mark.parametrize("options", [{"daily": 2}, {"clear": True}])
def test_an_ended_patch_of_a_dict_is_not_blamed_for_a_later_change(options):
    write_flow("pass")
    shop = import_shop()
    patch = mock.patch.dict(shop.LIMITS, **options)
    with patch:
        assert Monkeypatches.find().recorded[shop.__file__] == {"confined_shop.LIMITS['daily']"}
    shop.LIMITS["daily"] = 3
    assert shop.__file__ not in Monkeypatches.find().recorded


@pytest.mark.parametrize("options", [{"daily": 2}, {"clear": True}])
@pytest.mark.parametrize("usage", ["with", "decorator", "start"])
def test_a_patched_key_that_the_test_reassigns_is_found_until_the_patch_ends(usage, options):
    if usage == "with":
        pytest.xfail("a `with` statement no longer holds a bound `__exit__`")
    write_flow("pass")
    shop = import_shop()
    patch = mock.patch.dict(shop.LIMITS, **options)

    def reassign_and_find():
        shop.LIMITS["daily"] = 3
        return Monkeypatches.find().recorded.get(shop.__file__)

    if usage == "with":
        with patch:
            found = reassign_and_find()
    elif usage == "decorator":
        found = patch(reassign_and_find)()
    else:
        patch.start()
        found = reassign_and_find()
        patch.stop()
    assert found == {"confined_shop.LIMITS['daily']"}
    assert reassign_and_find() is None


def test_a_function_that_was_replaced_by_assignment_is_found():
    write_flow("pass")
    shop = import_shop()
    original = shop.send
    shop.send = mock.Mock()
    patches = Monkeypatches.find()
    shop.send = original
    with pytest.raises(UsageError, match=r"patch of confined_shop\.send"):
        patches.refuse_ignored()


# Simulations in the test process


@pytest.mark.parametrize(("switch", "real"), [("0", True), ("", False)])
def test_an_unconfined_simulation_sees_patches_and_reports_its_exposure(switch, real, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", switch)
    flow = write_flow("return send()", sim="" if real else "[sim.mock.load]\nreal = true")
    monkeypatch.setattr(import_shop(), "send", lambda: "fake")

    def claim(result):
        assert result.outputs != {"value": "fake"}, "it is the fake"

    with collect_notices() as notices, pytest.raises(AssertionError, match="it is the fake") as failure:
        simulate(flow, real=real, seeds=1).play(claim)
    (notice,) = notices
    assert "database" in notice
    assert notice in str(failure.value)


def test_a_simulation_without_real_tasks_exposes_nothing():
    with collect_notices() as notices:
        simulate(write_flow("pass"), seeds=1).play()
    assert notices == []
