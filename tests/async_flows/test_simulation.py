"""`graft sim` with async flows: the bugs that it must find, and the correct flows that it must accept."""

import random
import re
import shlex
import shutil
import subprocess
import sys
import time
from datetime import datetime
from pathlib import Path

import pytest

from graft.engine.operations import key_choice
from graft.errors import UsageError
from graft.sim.in_process import hash_seeds
from graft.testing import simulate
from graft.values import Decoder
from tests.support.forking import forked

SOURCE = Path(__file__).with_name("simulated_flows.py")
ALL_HASH_SEEDS = hash_seeds.HASH_SEEDS


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """A directory with the flows. Only the tests of hash seeds pay for their processes."""
    shutil.copy(SOURCE, tmp_path / "flows.py")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    yield tmp_path
    sys.modules.pop("flows", None)


def marked_line(name):
    lines = SOURCE.read_text().splitlines()
    return f"flows.py:{next(number for number, line in enumerate(lines, 1) if line.endswith(f'# {name}'))}"


def finding_of(name, seeds=60, **options):
    with pytest.raises(AssertionError) as raised:
        simulate(f"flows.py:{name}", seeds=seeds, **options).play()
    return str(raised.value)


BUGS = {
    "passes_now": ("depends on `datetime.now()` at LINE", "use `graft.now()`"),
    "branches_on_now": ("depends on `datetime.now()` at LINE", "use `graft.now()`"),
    "measures_time": ("depends on `time.monotonic()` at LINE", "use `graft.now()`"),
    "branches_on_random": ("depends on `random.random()` at LINE", "use `graft.random()`"),
    "passes_uuid": ("depends on `uuid.uuid4()` at LINE", "use `graft.uuid4()`"),
    "returns_uuid": ("depends on `uuid.uuid4()` at LINE", "earlier, it returned"),
    "on_a_rare_branch": ("depends on `random.choice()` at LINE", "--only is_ready:value"),
    "fills_a_global": ("in the global `SEEN`", "at LINE", "keep it in a local variable"),
    "counts_in_a_global": ("in the global `COUNTER`", "at LINE"),
    "forgets_to_await": ("`note` at LINE was never awaited",),
    "ships_unpaid": ("count('charge') = 0", "loses a race", "`cancelled_caught`"),
    "charges_too_early": ("`reserve` (LINE)", "await the earlier step before the later one"),
    "posts_twice": ("`http` took effect twice", "`check` (LINE)"),
}


@pytest.mark.matrix
@pytest.mark.parametrize("name", BUGS)
def test_a_bug_is_found_with_its_line_and_its_fix(name):
    report = finding_of(name)
    for expected in BUGS[name]:
        assert expected.replace("LINE", marked_line(name)) in report


@pytest.mark.release
@pytest.mark.parametrize("name", ["branches_on_random", "counts_in_a_global"])
def test_a_finding_is_the_same_in_every_simulation(name):
    assert finding_of(name) == finding_of(name)


@pytest.mark.parametrize("name", ["parent_of_a_bug", "passes_now"])
def test_the_full_tier_replays_too(name):
    assert f"`datetime.now()` at {marked_line('passes_now')}" in finding_of(name, tier="full")


@pytest.mark.release
def test_an_injected_error_reaches_an_except_clause():
    assert "len(world.payments.charges) = 2" in finding_of("retries_a_charge", faults=["step_error"])


@pytest.mark.release
def test_an_operator_chooses_the_keys_after_a_forced_failover(monkeypatch):
    choices = []
    record = key_choice.record
    monkeypatch.setattr(
        key_choice, "record", lambda s, run, keys, *more: choices.append(keys) or record(s, run, keys, *more)
    )
    sweep = simulate("flows.py:polls", seeds=8, faults=["forced_failover"]).play()
    assert sweep.statuses.keys() == {"succeeded"}
    assert "old" in choices


def test_a_misspelled_step_fails_the_simulation():
    assert finding_of("misspells_a_step", seeds=2).startswith("no step is named `chrage`")


@pytest.mark.release
def test_the_order_of_a_set_is_found_and_replays_from_its_seed(monkeypatch):
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ALL_HASH_SEEDS)
    report = finding_of("iterates_a_set")
    assert re.search(f"order of a set.*{marked_line('iterates_a_set')}(?s:.*)`sorted", report)
    command = shlex.split(report.splitlines()[-1])
    rerun = subprocess.run(forked([sys.executable, "-m", *command]), capture_output=True, text=True, check=False)
    assert (rerun.returncode, "order of a set" in rerun.stdout + rerun.stderr) == (1, True)


@pytest.mark.release
def test_a_correct_flow_passes_under_every_hash_seed(monkeypatch, capsys):
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ALL_HASH_SEEDS)
    sweep = simulate("flows.py:checkout", seeds=20).play()
    assert sweep.statuses.keys() == {"succeeded", "failed", "running"}
    assert {"declined", "reserve.undo", "shell", "quote"} <= sweep.coverage.ran
    assert capsys.readouterr().out == ""


@pytest.mark.release
@pytest.mark.parametrize(("tier", "seeds"), [("core", 16), ("full", 3)])
@pytest.mark.parametrize("name", ["subscription", "inbox", "polls", "dag_with_an_async_flow"])
def test_endless_and_waiting_flows_raise_no_alarm(name, tier, seeds):
    sweep = simulate(f"flows.py:{name}", seeds=seeds, tier=tier).play()
    assert sweep.statuses["running" if name in ("subscription", "inbox") else "succeeded"]


@pytest.mark.release
@pytest.mark.parametrize(("tier", "seeds"), [("core", 300), ("full", 40)])
@pytest.mark.parametrize("name", ["checkout", "subscription", "inbox", "polls"])
def test_long_sweeps_raise_no_alarm(name, tier, seeds):
    assert simulate(f"flows.py:{name}", seeds=seeds, tier=tier).play().seeds == seeds


@pytest.mark.release
def test_real_tasks_return_and_raise_their_own_values():
    outputs = []
    sweep = simulate("flows.py:with_real_tasks", seeds=3).play(lambda run: outputs.append(run.outputs))
    assert sweep.coverage.real == {"reserve", "charge"}
    assert {"result": 51} in outputs


@pytest.mark.release
def test_a_recorded_run_supplies_mocks(project):
    def graft(*arguments):
        command = [sys.executable, "-m", "graft", *arguments]
        return subprocess.run(forked(command), capture_output=True, text=True, check=False)

    assert graft("run", "flows.py:child", "--vendor", "north", "--id", "real").returncode == 0
    assert "real returns" in graft("replay", "real").stdout
    assert graft("sim", "flows.py:child", "--from", "real", "--save-mocks", "mocks.json", "--seed", "0").returncode == 0
    outputs = []
    simulation = simulate("flows.py:child", seeds=[0], faults=["crash"], mocks="mocks.json")
    simulation.play(lambda run: outputs.append(run.outputs))
    assert Decoder().decode(outputs) == [{"result": {1: 5}}]
    workload = graft("runs", "--all", "--workload")
    assert (workload.stdout, "async" in workload.stderr) == ("", True)


def test_faults_can_be_enumerated():
    sweep = simulate("flows.py:child", explore=True, faults=["step_error", "lost_reply"]).play()
    assert sweep.statuses == {"failed": 2, "succeeded": 1}


def test_a_simulation_leaves_the_process_as_it_was():
    before = (time.time, random.random, vars(datetime)["now"])
    finding_of("fills_a_global")
    assert (time.time, random.random, vars(datetime)["now"]) == before
    assert set() == sys.modules["flows"].SEEN


def test_a_task_without_a_usable_result_is_named(project):
    (project / "untyped.py").write_text(
        "from graft import flow, task\n@task\ndef count(): ...\n"
        "@flow\nasync def total():\n    return await count() + 1\n"
    )
    with pytest.raises(UsageError, match=r"fails even without faults.*TypeError.* at untyped.py:6") as raised:
        simulate("untyped.py").play()
    assert '{"mock": {"count": {"returns"' in raised.value.hint
