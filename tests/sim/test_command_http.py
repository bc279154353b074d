"""Real commands reach the routes of `[sim.http]` through a proxy."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.platform.landlock import abi_version
from graft.sim.flow.exploration import named_trial
from tests.sim.real_flows import findings, simulator_of, small_working_directory, sweep_tasks  # noqa: F401
from tests.support.matrices import release_except
from tests.support.terminals import graft_process

pytestmark = pytest.mark.skipif(
    bool(file_tracing.find_obstacle()) or not shutil.which("curl"), reason="needs curl, and to trace commands"
)

URL = "https://bank.example/charges"
KEY = "Idempotency-Key: $GRAFT_IDEMPOTENCY_KEY"
POST = f"curl -fsS -d cents=1 {URL}"
CLIENTS = {
    "curl": POST,
    "plain": POST.replace("https", "http"),
    "plain in a tunnel": f"{POST.replace('https', 'http')} --proxytunnel",  # like the `fetch` of Node 24
    "chunked": f"echo cents=1 | curl -fsS -X POST -T - {URL}",
    "wget": f"wget -qO- --post-data cents=1 {URL}",
    "python": f'{sys.executable} -Sc \'from urllib.request import urlopen; urlopen("{URL}", b"cents=1").read()\'',
}
PAYMENTS = "model = 'payments'"
RECORDING = "recording = 'api.har'"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    entries = [
        {"request": {"method": method, "url": URL}, "response": {"status": 200, "content": {"text": "4900\n"}}}
        for method in ("GET", "POST")
    ]
    (tmp_path / "api.har").write_text(json.dumps({"log": {"entries": entries}}))


def write_flow(command, route=PAYMENTS, origins=("https://bank.example", "http://bank.example")):
    routes = "".join(f"[sim.http.'{origin}']\n{route}\n" for origin in origins)
    Path("flow.toml").write_text(f"[nodes.a]\nrun = '''{command} '''\nretry.attempts = 2\n{routes}")
    return "flow.toml"


def tips(simulator, fault):
    result = simulator.replay(named_trial(simulator, [fault]))
    assert (result.struck, result.findings) == ((fault,), ())
    return [remark.rule for remark in result.remarks if hasattr(remark, "rule")]


def client_command(name):
    if name == "wget" and not shutil.which(name):
        pytest.skip("wget is not installed")
    return CLIENTS[name]


@pytest.mark.parametrize("client", release_except(CLIENTS, in_ci=[0, 2, 4]))
def test_a_crash_after_a_request_charges_twice(client):
    simulator = simulator_of(write_flow(client_command(client)))
    assert "instead of 1 in world.payments.charges" in findings(simulator, "a:after@1")


@pytest.mark.release
def test_a_lost_reply_charges_twice_and_a_crash_before_the_request_does_not():
    simulator = simulator_of(write_flow(POST))
    (finding,) = simulator.replay(named_trial(simulator, ["a:reset@1"])).findings
    assert f"POST {URL} takes effect, but its connection is reset" in finding.text
    assert KEY in finding.hint
    assert not findings(simulator, "a:crash@1")


@pytest.mark.release
def test_a_key_makes_the_request_safe():
    simulator = simulator_of(write_flow(f'{POST} -H "{KEY}"'))
    assert {"a:crash@1", "a:after@1", "a:reset@1"} <= {name for trial in simulator.task_trials for name in trial.names}
    assert not sweep_tasks(simulator).findings
    assert tips(simulator, "a:reset@1") == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "route"), [(POST, RECORDING), (POST, "model = 'store'"), (f"{POST} -d at=$RANDOM$$", RECORDING)]
)
def test_a_repeated_post_that_shows_no_harm_is_a_tip(command, route):
    assert tips(simulator_of(write_flow(command, route)), "a:after@1") == ["repeated_post"]


@pytest.mark.release
def test_a_marker_that_precedes_its_request_is_a_finding():
    simulator = simulator_of(write_flow(f"test -e sent || {{ touch sent; {POST}; }}", RECORDING))
    assert URL in findings(simulator, "a:crash@1")


@pytest.mark.release
@pytest.mark.parametrize(("options", "expected"), [("-s", ["ignored_status"]), ("-fs", [])])
def test_an_error_page_that_is_saved_as_data_is_a_tip(options, expected):
    assert tips(simulator_of(write_flow(f"curl {options} -o rate {URL}", RECORDING)), "a:503@1") == expected


@pytest.mark.parametrize("client", release_except(["curl", "wget", "python"], in_ci=[0]))
def test_a_request_without_a_route_fails_at_once_and_names_the_lines_to_add(client):
    command = client_command(client).replace("-fsS", "-s")
    (gap,) = simulator_of(write_flow(command, origins=["https://other.example"])).baseline.coverage.gaps
    assert gap.text == f"`a` was mocked: it sends POST {URL}, but no route matches"
    route = gap.hint.partition("\n")[2].partition("or keep it mocked")[0]
    Path("flow.toml").write_text(Path("flow.toml").read_text() + route)
    assert simulator_of("flow.toml").baseline.coverage.real == {"a"}


def test_a_command_that_ignores_an_unrouted_request_still_runs():
    coverage = simulator_of(write_flow(f"{POST} || true", origins=["https://other.example"])).baseline.coverage
    assert coverage.real == {"a"}
    assert [gap.text for gap in coverage.gaps] == [f"`a` sends POST {URL}, but no route matches, and carries on"]


@pytest.mark.release
@pytest.mark.skipif(abi_version() < 2, reason="the kernel has no Landlock")
def test_a_confined_command_reaches_only_the_proxy(monkeypatch, tmp_path):
    monkeypatch.delenv("GRAFT_SIM_CONFINE")
    flow = Path(write_flow(POST))
    flow.write_text(flow.read_text() + "[nodes.direct]\nrun = \"curl -s --noproxy '*' http://127.0.0.1:9\"")
    code, output, _ = graft_process("sim", "flow.toml", "--real", "--seed=0", "--only=a:after@1", cwd=tmp_path)
    assert code == 1
    assert "world.payments.charges" in output
    _, output, _ = graft_process("sim", "flow.toml", "--real", "--seed=0", "--only=none", cwd=tmp_path)
    assert "the sandbox blocked a connection to 127.0.0.1:9" in output


@pytest.mark.release
def test_the_suggested_route_passes_a_correct_loop():
    command = f'for id in 1 2; do {POST} -d id=$id -H "{KEY}-$id"; done'
    flow = Path(write_flow(command, origins=["https://other.example"]))
    (gap,) = simulator_of("flow.toml").baseline.coverage.gaps
    flow.write_text(flow.read_text() + gap.hint.partition("\n")[2].partition("or keep it mocked:")[0])
    assert tips(simulator_of("flow.toml"), "a:after@2") == []


@pytest.mark.release
def test_a_file_that_a_failed_download_leaves_needs_a_temporary_name():
    command = f"test -e rate || curl -fs {URL} > rate; cp rate out"
    simulator = simulator_of(write_flow(command, RECORDING))
    (finding,) = simulator.replay(named_trial(simulator, ["a:503@1"])).findings
    assert "temporary name" in finding.hint


@pytest.mark.release
def test_a_second_charge_is_named_before_the_receipt_that_shows_it():
    simulator = simulator_of(write_flow(f"{POST} -o receipt.json"))
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@end"])).findings
    assert "world.payments.charges" in finding.text
    assert KEY in finding.hint


@pytest.mark.release
@pytest.mark.parametrize("effect", ["retry.attempts = 2", "effect = 'once'"])
def test_no_check_prevents_a_request_that_the_command_resends(effect):
    flow = Path(write_flow(f"{POST} --retry 1 --retry-all-errors"))
    flow.write_text(flow.read_text().replace("retry.attempts = 2", effect))
    simulator = simulator_of(flow.name)
    (finding,) = simulator.replay(named_trial(simulator, ["a:reset@1"])).findings
    assert "curl --retry" in finding.hint
    assert "`check`" not in finding.hint


@pytest.mark.release
def test_a_repeated_line_is_named_before_the_charge_that_a_later_step_makes_for_it():
    flow = Path(write_flow("echo 1 >> rows"))
    charge = f"[nodes.b]\nneeds = ['a']\nrun = 'for row in $(cat rows); do {POST}; done'\n"
    flow.write_text(flow.read_text() + charge)
    simulator = simulator_of(flow.name)
    (finding,) = simulator.replay(named_trial(simulator, ["a:crash@end"])).findings
    assert "2 lines instead of 1 in rows" in finding.text
