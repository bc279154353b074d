"""`graft sim` with cooperating runs: the bugs that it must find, and the correct flows that it must accept."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from graft.sim.in_process import hash_seeds
from graft.testing import simulate
from graft.testing.simulation import TestedFlow
from graft.use_cases.simulation.flow_tests import read_cases, run_flow_case

SOURCE = Path(__file__).with_name("cooperating_flows.py")
MEMBER_FAULTS = ["crash", "outage", "partition"]
NO_FAULTS = ["preemption"]  # No flow here has a job that this fault could hit.


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    shutil.copy(SOURCE, tmp_path / "flows.py")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())
    yield tmp_path
    sys.modules.pop("flows", None)


def marked_line(name):
    lines = SOURCE.read_text().splitlines()
    return f"flows.py:{next(number for number, line in enumerate(lines, 1) if line.endswith(f'# {name}'))}"


def in_release(name):
    return pytest.param(name, marks=pytest.mark.release)


def results_of(name, seeds=6, **options):
    results = []
    simulate(f"flows.py:{name}", seeds=seeds, **options).play(results.append)
    return results


def finding_of(name, seeds=40, **options):
    with pytest.raises(AssertionError) as raised:
        simulate(f"flows.py:{name}", seeds=seeds, **options).play()
    return str(raised.value)


def test_invariants_and_tests_read_replies_and_published_state():
    for result in results_of("doubler", faults=["crash"]):
        assert (result.state, [reply.result() for reply in result.replies]) == ({"last": 4}, [8])


@pytest.mark.parametrize(
    ("tier", "faults", "seeds"),
    [
        ("core", MEMBER_FAULTS, 6),
        pytest.param("core", [], 200, marks=pytest.mark.release),
        pytest.param("core", ["forced_failover"], 40, marks=pytest.mark.release),
        pytest.param("full", [], 30, marks=pytest.mark.release),
    ],
)
def test_accounts_get_each_request_once_and_may_wait_forever(tier, faults, seeds):
    for result in results_of("transfer", seeds, tier=tier, faults=faults):
        if "forced_failover" not in faults:
            assert result.status == "succeeded"
            assert [(run.status, len(run.replies)) for run in result.others] == [("running", 1)] * 2


@pytest.mark.parametrize(
    "name", ["listens", *map(in_release, ("supplied", "awaits_delivery", "breaks_the_cycle", "handles"))]
)
def test_a_correct_flow_is_accepted(name):
    assert {result.status for result in results_of(name, 3, faults=["crash"])} == {"succeeded"}


@pytest.mark.release
def test_a_wrongly_invented_signal_is_taken_back():
    for result in results_of("names_later", 3, faults=["crash"]):
        assert result.outputs == {"result": ["a", "b"]}


@pytest.mark.release
def test_an_endless_run_does_not_keep_the_simulation_going():
    (result,) = results_of("starts_a_heartbeat", 1)
    assert (result.status, result.others[0].status) == ("succeeded", "running")
    assert not result.coverage.gaps


@pytest.mark.release
def test_the_order_of_messages_varies_and_its_failure_is_reproducible():
    report = finding_of("assumes_order", faults=NO_FAULTS)
    assert "b came first" in report
    assert "when its messages arrive in another order" in report
    seed = int(re.search(r"--seed (\d+)", report)[1])
    simulator = TestedFlow.of("flows.py:assumes_order", None, [], None).simulator
    first, second = (simulator.run_seed(seed, frozenset({"messages:slow"})) for _ in range(2))
    assert (first.status, first.trace_hash) == ("failed", second.trace_hash)
    assert simulator.run_seed(seed, frozenset()).status == "succeeded"


BUGS = {
    "deadlocks": ("wait for each other forever", marked_line("asks"), marked_line("awaits"), "`asks_parent.1`"),
    "exclusive": ("concurrency key", marked_line("holds")),
    "forgets": ("no run has awaited it", "out of stock", marked_line("raises")),
    "awaits_an_account": ("the run does not finish", "run: a"),
    "awaits_leaves_mail": ("the effect of `http` remains",),
    "starts_a_random_child": ("depends on `random.random()`", marked_line("draws")),
    "reserves": (
        "no run `stock`",
        marked_line("addresses"),
        '@flow(sim={"others": [{"flow": "FILE:FLOW", "id": "stock"}]})',
    ),
    "starts_by_name": ("no deployed flow `shipment`", "deployed"),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_is_found_without_faults(name):
    report = finding_of(name, 1, faults=NO_FAULTS)
    for expected in BUGS[name]:
        assert expected in report


@pytest.mark.release
def test_a_cycle_is_found_although_another_run_has_timers():
    assert "wait for each other forever" in finding_of("deadlocks_beside_a_heartbeat", 1)


def test_faults_hit_the_steps_of_a_started_run():
    report = finding_of("starts_a_poster", faults=["lost_reply"])
    assert "`http` took effect twice" in report
    assert "`poster.1:http`" in report


@pytest.mark.release
def test_an_unawaited_failure_after_a_fault_is_reported():
    sweep = simulate("flows.py:order", seeds=12, faults=["step_error"]).play()
    assert "after a fault, a run of `shipment` fails, and no run awaits it" in [one.message for one in sweep.advice]


@pytest.mark.release
def test_the_real_tasks_of_a_started_run_are_checked():
    assert "`write` is not safe to retry" in finding_of("starts_an_appender")
    sweep = simulate("flows.py:starts_an_overwriter", seeds=12).play()
    assert "overwrite" in sweep.coverage.retried


@pytest.mark.release
def test_a_test_case_inherits_the_supplied_runs(project):
    file = project / "flows.flowtest.toml"
    file.write_text('flow = "flows.py:supplied"\n[tests.one]\nexpect = ["others[0].published.balance == 4"]\n')
    (case,) = read_cases(file, allow_outside=False)
    assert run_flow_case(case).problems == ()
