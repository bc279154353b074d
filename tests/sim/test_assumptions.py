"""What tasks assume about their memory, their services and their order."""

from pathlib import Path

import pytest

from tests.sim.real_flows import real_flow, simulator_of, small_working_directory  # noqa: F401 - a fixture

SEND = """
from contextlib import suppress
from urllib.error import HTTPError
from urllib.request import Request, urlopen

def send(method, body=None, key=''):
    try:
        urlopen(Request('https://api.example/items/1', body, {'Idempotency-Key': key}, method=method)).close()
    except HTTPError as error:
        error.close()
        raise
"""
STORE = "http = { 'https://api.example' = { model = 'store' } }"


@pytest.fixture(autouse=True)
def unconfined(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")


def tips(simulator, fault):
    """Return the tips of a trial as one text, and assert that it has no finding."""
    result = simulator.run_seed(0, frozenset([fault]))
    assert not result.findings
    return "\n".join(f"{tip.message}; {tip.fix}" for tip in result.remarks)


@pytest.mark.parametrize(
    ("rate", "expected"),
    [
        ("RATES.get('USD', 1)", "(`RATES`), and then the run left '1' instead of '9' in rate.txt"),
        ("RATES['USD']", "(`RATES`), and then `convert` failed with KeyError"),
        ("RATES.setdefault('USD', 9)", ""),
    ],
)
def test_a_crash_loses_module_variables(rate, expected):
    module = f"RATES = {{}}\ndef convert():\n    Path('rate.txt').write_text(str({rate}))"
    node = "[nodes.convert]\nneeds = ['load']\npython = 'real_code:convert'"
    text = tips(real_flow("RATES['USD'] = 9", module=module, node=node, real=True), "load:crash@end")
    assert expected in text if expected else not text


@pytest.mark.release
def test_deduplication_in_memory_gets_a_tip_and_fakes_keep_their_state():
    Path("fakes.py").write_text("jobs = []\ndef state():\n    return {'jobs': jobs}")
    body = "if not SEEN:\n    jobs.append('a')\n    SEEN.add('a')"
    simulator = real_flow(body, module="from fakes import jobs\nSEEN = set()", sim="snapshot='fakes:state'", real=True)
    assert "(`SEEN`), and then the run left 2 " in tips(simulator, "load:crash@end")


@pytest.mark.release
def test_a_variable_that_the_snapshot_reads_is_not_lost():
    Path("fakes.py").write_text("import real_code\ndef state():\n    return real_code.ROWS")
    simulator = real_flow("ROWS['a'] = 1", module="ROWS = {}", sim="snapshot = 'fakes:state'", real=True)
    assert not tips(simulator, "load:crash@end")


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("send('DELETE')", "answer with 404, and then `load` failed with HTTPError"),
        ("with suppress(HTTPError):\n    send('DELETE')", ""),
        ("send('DELETE', key=ctx.idempotency_key)", ""),
        ("send('PUT', b'1')\nsend('DELETE')", ""),
        ("send('POST', b'1', 'a')\nsend('POST', b'2', 'a')", "with the same idempotency key"),
        ("send('POST', b'1', 'a')\nsend('POST', b'1', 'a')\nsend('DELETE', key='b')", ""),
    ],
)
def test_requests_that_a_real_service_may_reject_get_a_tip(body, expected):
    text = tips(real_flow(body, module=SEND, sim=STORE), "load:crash@end")
    assert expected in text if expected else not text


@pytest.mark.parametrize(("mock", "is_checked"), [("", False), ("model = 'store'", True)])
def test_an_invariant_on_a_model_that_mocks_never_reach_is_a_gap(mock, is_checked):
    sim = f"{STORE}\ninvariant = [{{ at_end = 'len(world.store.objects) == 1' }}]"
    baseline = real_flow("send('PUT', b'1')", module=SEND, sim=sim, mock=mock, tier="core").baseline
    assert not baseline.findings
    assert any("needs real tasks" in gap.text for gap in baseline.coverage.gaps) != is_checked


@pytest.mark.release
def test_a_missing_dependency_gets_advice_about_needs():
    Path("flow.toml").write_text("[nodes.docs]\nrun = 'touch manual.txt'\n[nodes.index]\nrun = 'echo *.txt > index'")
    simulator = simulator_of("flow.toml")
    text = tips(simulator, "docs:slow@start") + tips(simulator, "index:slow@start")
    assert "`needs` does not order" in text
    assert "row lock" not in text
