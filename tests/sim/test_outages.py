"""Outages that outlast the retries, and what a report says about keys and values that it could not judge."""

import shutil
import subprocess
from pathlib import Path
from textwrap import dedent, indent

import pytest
from attrs import evolve

from graft.sim.flow.coverage import varying_notes
from graft.sim.flow.exploration import named_trial
from graft.sim.flow.task_faults import LONGEST_OUTAGE
from tests.sim.real_flows import real_flow, simulator_of, small_working_directory  # noqa: F401 - a fixture
from tests.support.forking import graft_command
from tests.support.matrices import release_except

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # The tasks do not close failed responses.

TASKS = """
import json, time, urllib.request
from graft import Context, Retry, flow, task

def post(host, data, key):
    request = urllib.request.Request(f'http://{host}', json.dumps(data).encode(), {'Idempotency-Key': key})
    urllib.request.urlopen(request).close()

@task(effect="idempotent", retry=Retry(2))
def send(ctx: Context, host: str = "a.test", to: str = "ann", key: str = "") -> None:
    post(host, {"to": to, "subject": "receipt"}, key or ctx.idempotency_key)

@task(effect="idempotent", retry=Retry("unlimited"))
def insist(ctx: Context) -> None:
    post("a.test", {"to": "ann"}, ctx.idempotency_key)

@task
def send_by_backup(ctx: Context) -> None:
    post("b.test", {"recipient": "ann", "title": "receipt", "sender": "shop"}, ctx.idempotency_key)

@task
def loop(ctx: Context) -> None:
    while True:
        try:
            return post("a.test", {"to": "ann"}, ctx.idempotency_key)
        except OSError:
            time.sleep(0.001)
"""
SIM = {"http": {f"http://{host}.test": {"model": "mail"} for host in "ab"}, "honor_keys": ["mail"]}


@pytest.fixture(autouse=True)
def unconfined(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")


def async_flow(body, sim=SIM):
    Path("mail.py").write_text(f"{TASKS}\n@flow(sim={sim})\nasync def main():\n{indent(dedent(body), '    ')}\n")
    simulator = simulator_of("mail.py:main", faults=["request_failure"])
    simulator.close()
    return evolve(simulator, hash_seeds=None)  # They take six processes.


def outages(simulator):
    """Return the result of each outage, by the name of its fault."""
    return {trial.names[0]: simulator.replay(trial) for trial in simulator.targeted_trials if trial.has_outage}


def falling_back(call, first="send()"):
    return f"try:\n    await {first}\nexcept OSError:\n    await {call}"


@pytest.mark.parametrize(
    ("body", "is_repeated"),
    release_except(
        [
            (falling_back("send('b.test')"), True),
            (falling_back("send(to='operators')"), False),
            (falling_back("send_by_backup()"), True),
            (falling_back("send()"), True),
            (falling_back("send(key='k')", "send(key='k')"), False),
            ("await send()", False),
            ("await loop()", False),
        ],
        in_ci=[0, 1],
    ),
)
def test_only_a_repeated_effect_is_a_finding(body, is_repeated):
    results = outages(async_flow(body))
    assert [name.partition(":")[2] for name in results] == ["reset@1+", "late@1+", "503@1+"]
    rules = [[finding.rule for finding in result.findings] for result in results.values()]
    assert rules == [["repeated_call"] * is_repeated] * 2 + [[]]


def test_an_outage_ends_for_unlimited_retries():
    simulator = async_flow("await insist()")
    result = simulator.replay(named_trial(simulator, ["insist:reset@1+"]))
    assert (result.status, result.findings) == ("succeeded", ())
    assert sum("will be retried" in line.text for line in result.story) == LONGEST_OUTAGE


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_a_command_fails_on_every_attempt_too():
    post = 'curl -sf -d to=ann -H "Idempotency-Key: $GRAFT_IDEMPOTENCY_KEY" http://'
    Path("flow.toml").write_text(
        f"""
        nodes.send = {{ run = '{post}a.test', retry.attempts = 3, catch = [{{ on = ["*"], to = "backup" }}] }}
        nodes.backup.run = '{post}b.test'
        sim.http = {{ "http://a.test".model = "payments", "http://b.test".model = "payments" }}
        """
    )
    results = outages(simulator_of("flow.toml", faults=["request_failure"]))
    assert {name: len(result.findings) for name, result in results.items()} == {"send:reset@1+": 1, "send:503@1+": 0}


def test_a_finding_says_that_its_model_ignores_keys():
    simulator = async_flow("await send()", {"http": SIM["http"]})
    (finding,) = simulator.replay(named_trial(simulator, ["send:reset@1"])).findings
    assert 'the `mail` model ignores keys. If your service honors them, set [sim] honor_keys = ["mail"]' in finding.hint


@pytest.mark.parametrize(("model", "field"), [("mail", "sent"), ("queue", "messages")])
def test_a_mocked_request_is_deduplicated_on_request(model, field):
    def hints(setting):
        Path("flow.toml").write_text(
            f"""
            nodes.send = {{ http = {{ method = "POST", url = "https://a.test" }}, effect = "idempotent", retry.attempts = 3 }}
            sim = {{ mock.send.model = "{model}", invariant = [{{ always = "len(world.{model}.{field}) <= 1" }}]{setting} }}
            """  # noqa: E501
        )
        simulator = simulator_of("flow.toml", real=False, tier="core")
        return [finding.hint for finding in simulator.replay(named_trial(simulator, ["send:lost_reply"])).findings]

    assert ["honor_keys" in hint for hint in hints("")] == [True]
    assert hints(f', honor_keys = ["{model}"]') == []


@pytest.mark.parametrize(("text", "is_listed"), [("os.urandom(8).hex()", True), ("'fixed'", False)])
def test_a_value_that_was_not_compared_is_listed(text, is_listed):
    simulator = real_flow(f"Path('vault').write_text('key ' + {text})")
    result = simulator.replay(named_trial(simulator, ["load:lost_reply"]))
    notes = "".join(varying_notes(simulator.scenario.simulation, [result.coverage]))
    assert ("vault ('key <varies>')" in notes and "`snapshot`" in notes) == is_listed


def test_a_file_with_only_the_tasks_of_an_app_names_the_app():
    Path("jobs.py").write_text("import graft\napp = graft.App('jobs')\n@app.task\ndef ping() -> None: ...")
    result = subprocess.run([*graft_command(), "sim", "jobs.py"], capture_output=True, text=True)
    assert result.returncode == 2
    assert "`jobs:app`" in result.stderr
