"""The checks of work that a flow's own code repeats, and the wording of traces and hints about it."""

import json
from pathlib import Path

import pytest

from graft.sim.flow.exploration import named_trial
from tests.sim.real_flows import real_flow, small_working_directory  # noqa: F401 - a fixture
from tests.sim.test_review import review, simulator_of, unconfined  # noqa: F401 - a fixture
from tests.support.matrices import release_except

BANK = {"http": {"https://bank.example/charges": {"model": "payments"}}}
CHARGE = """
    from urllib.request import Request, urlopen

    @task
    def charge(key: str) -> None:
        headers = {"Content-Type": "application/json", "Idempotency-Key": key}
        urlopen(Request("https://bank.example/charges", b'{"cents": 5}', headers)).close()
"""
RETRY = """
    try:
        await charge("a")
    except OSError:
        {}
"""


@pytest.mark.parametrize(
    ("body", "is_found"),
    release_except(
        [
            (RETRY.format("await charge('b')"), True),
            (RETRY.format("await charge('a')"), False),
            (RETRY.format("await confirm()"), False),
            (RETRY.format("await claim(); await charge('a')"), False),
            (RETRY.format("await confirm()") + "    await charge('b')", False),
        ],
        in_ci=[0, 1],
    ),
)
def test_a_failed_call_is_repeated_under_another_key(body, is_found):
    result = review(simulator_of(body, CHARGE, sim=BANK), "charge:reset@1")
    if is_found:
        assert result.startswith("repeated_call: calling `charge` again after it failed")
        assert "2 items instead of 1" in result
    else:
        assert result == ""


@pytest.mark.release
@pytest.mark.parametrize("sim", [{"ignore": ["world.payments.charges"]}, {"mock": {"charge": {"may_fall_back": True}}}])
def test_a_deliberate_second_call_is_accepted(sim):
    assert review(simulator_of(RETRY.format("await charge('b')"), CHARGE, sim=BANK | sim), "charge:reset@1") == ""


@pytest.mark.release
@pytest.mark.parametrize("route", [{"model": "store"}, {"model": "mail"}, {"recording": "bank.har"}], ids=str)
def test_requests_with_the_same_key_count_once_unless_the_service_ignores_keys(route):
    request = {"method": "POST", "url": "https://bank.example/charges"}
    entry = {"request": request, "response": {"status": 200, "content": {"text": "{}"}}}
    Path("bank.har").write_text(json.dumps({"log": {"entries": [entry]}}))
    simulator = simulator_of(RETRY.format("await charge('a')"), CHARGE, sim={"http": {request["url"]: route}})
    assert bool(review(simulator, "charge:reset@1")) == (route == {"model": "mail"})


@pytest.mark.release
@pytest.mark.parametrize(("first", "has_tip"), [("read()", True), ("sleep('1m')", False)])
def test_a_flow_restarts_without_progress_or_waiting(first, has_tip):
    simulator = simulator_of(f"await {first}\ngraft.restart()")
    assert simulator.baseline.status == "running"
    assert [tip.rule for tip in simulator.baseline.remarks] == ["restart_loop"] * has_tip


def test_the_trace_shows_that_a_request_arrives_and_a_flow_fails():
    body = "request = await anext(graft.requests('price'))\nawait request.reply()\nawait confirm()"
    simulator = simulator_of(body, real=False)
    trace = [line.text for line in simulator.run_seed(0, frozenset({"confirm:step_error"})).story]
    assert "`price` receives the request" in trace
    assert any(text.startswith("`flow` fails: ") for text in trace)


def test_the_help_for_other_values_doubts_the_run_without_faults():
    simulator = real_flow("path = Path('n')\npath.write_text('b' if path.exists() else 'a')")
    [finding] = simulator.replay(named_trial(simulator, ["load:lost_reply"])).findings
    assert "the run without faults may be the wrong one" in finding.hint
