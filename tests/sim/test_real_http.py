"""The HTTP requests of real tasks go to a model, a recording or an ASGI app."""

import json
import os
import socket
from pathlib import Path

import pytest

from graft.errors import InvalidFlow, UsageError
from graft.sim.flow.sweep import FlowSweep
from tests.sim.real_flows import findings, problems, real_flow, sweep_tasks
from tests.support.matrices import release_unless

CLIENTS = {
    "urllib": "from urllib.request import Request, urlopen\n"
    "reply = json.load(urlopen(Request(URL, json.dumps(DATA).encode(), headers)))",
    "requests": "import requests\nreply = requests.post(URL, json=DATA, headers=headers).json()",
    "thread pool": "import requests, concurrent.futures\nwith concurrent.futures.ThreadPoolExecutor() as pool:\n"
    "    reply = pool.submit(requests.post, URL, json=DATA, headers=headers).result().json()",
    "httpx2": "import httpx2\nreply = httpx2.post(URL, json=DATA, headers=headers).json()",
    **{
        f"httpx2 on {loop}": f"import httpx2, {loop}\nawait {loop}.sleep(1)\nasync with httpx2.AsyncClient() as c:\n"
        "    reply = (await c.post(URL, json=DATA, headers=headers)).json()"
        for loop in ("trio", "asyncio")
    },
    "aiohttp": "import aiohttp\nasync with aiohttp.ClientSession() as session:\n"
    "    reply = await (await session.post(URL, json=DATA, headers=headers)).json()",
}
KEYED = "{'Idempotency-Key': ctx.idempotency_key + '-1'}"
APP = """
from contextlib import asynccontextmanager
from fastapi import FastAPI

@asynccontextmanager
async def lifespan(app):
    sql('create table charges(cents)')
    yield

app = FastAPI(lifespan=lifespan)

@app.post('/charges/')  # the client follows a redirect
def charge(data: dict):
    sql(f"insert into charges values ({data['cents']})")
    return {'id': 'ch_1'}
"""


@pytest.fixture
def url(tmp_path, monkeypatch):
    """Provide the URL of a listening port, and assert that nothing connects to it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("graft.sim.full.http.asgi.TIMEOUT_SECONDS", 600)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"https://127.0.0.1:{server.getsockname()[1]}/charges"
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def routed(url, route, body, *, module="", sim="", **options):
    module = f"URL, DATA = {url!r}, {{'cents': 49}}\n{module}"
    return real_flow(body, module=module, sim=f"http.'{url}' = {{ {route} }}\n{sim}", **options)


def charge(client, headers="{}"):
    return f"headers = {headers}\n{CLIENTS[client]}\nassert reply['id'].startswith('ch_')\nreturn reply"


def write_recording(url, method, *bodies):
    headers = [{"name": "Content-Encoding", "value": "gzip"}]
    responses = [{"status": 200, "headers": headers, "content": {"text": json.dumps(body)}} for body in bodies]
    entries = [{"request": {"method": method, "url": url}, "response": response} for response in responses]
    Path("api.har").write_text(json.dumps({"log": {"entries": entries}}))


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_sends_its_body_and_key_to_a_model(url, client):
    invariant = "invariant = [{ at_end = 'len(world.payments.charges) == 1' }]"
    simulator = routed(url, "model = 'payments'", charge(client, KEYED), sim=invariant)
    assert simulator.baseline.world["payments"]["charges"] == [{"id": "ch_1", "step": "load", "data": {"cents": 49}}]
    assert findings(simulator) == ""


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_request_without_a_key_charges_twice_even_with_a_proxy(url, monkeypatch, scheme):
    monkeypatch.setenv(f"{scheme}_proxy", url.removesuffix("/charges"))
    simulator = routed(url.replace("https", scheme), "model = 'payments'", charge("requests"))
    assert findings(simulator).endswith("left 2 items instead of 1 in world.payments.charges")


@pytest.mark.release
def test_a_real_undo_refunds_each_charge(url):
    simulator = routed(
        url,
        "model = 'payments'",
        "for n in 'ab': requests.post(URL, json=DATA, headers={'Idempotency-Key': ctx.idempotency_key + n})",
        module="import requests\ndef refund():\n    for id in ('ch_2', 'ch_1'): requests.delete(f'{URL}/{id}')",
        node="effect = 'idempotent'\nundo = { python = 'real_code:refund' }\n"
        "[nodes.ship]\nneeds = ['load']\nrun = 'true'",
        sim="invariant = [{ at_end = 'len(world.payments.refunds) == 2' }]\n[sim.mock.'load.undo']\nreal = true",
    )
    assert findings(simulator, "ship:step_error", "load.undo:lost_reply") == ""


def test_a_declined_request_gets_its_status(url):
    body = "import requests\nassert requests.get(URL).status_code == 404"
    assert routed(url, "model = 'store'", body).baseline.status == "succeeded"


@pytest.mark.parametrize("client", ["requests", "aiohttp"])
@pytest.mark.release
def test_an_app_runs_in_the_scratch_directory(url, client):
    simulator = routed(url, "app = 'real_code:app'", charge(client), module=APP)
    assert findings(simulator).endswith("left 2 rows instead of 1 in shop.db:charges")
    assert simulator.run_seed(1).trace_hash == simulator.run_seed(1).trace_hash
    assert not Path("shop.db").exists()


def test_an_app_is_confined(url):
    app = APP.replace("    return {", "    Path(__file__).with_name('outside').touch()\n    return {")
    with pytest.raises(UsageError, match=r"`real_code:app` cannot be simulated: .*outside"):
        routed(url, "app = 'real_code:app'", charge("requests"), module=app)
    assert not Path("outside").exists()


@pytest.mark.parametrize("is_found", [True, False])
def test_an_app_is_a_gap_only_if_no_run_has_changed_its_state(url, monkeypatch, is_found):
    app = "from fastapi import FastAPI\napp = FastAPI()\n@app.post('/charges')\ndef charge(data: dict):\n"
    app += f"    if {is_found} and data['item']:\n        append('charges', 1)\n"
    body = "import requests\nrequests.post(URL, json={'item': os.environ.get('ITEM')})"
    simulator = routed(url, "app = 'real_code:app'", body, module=app)
    assert any("the state of the app" in gap.text for gap in simulator.baseline.coverage.gaps)
    sweep = FlowSweep()
    monkeypatch.setenv("ITEM", "mug")
    sweep.add(simulator.run_seed(0, frozenset()))
    assert any("the state of the app" in gap.text for gap in simulator.coverage_report(sweep).gaps) != is_found


def test_a_retry_gets_the_same_recorded_sequence(url):
    write_recording(f"{url}?a=1&b=2", "GET", "busy", "done")
    body = "import requests\nassert [requests.get(URL + '?b=2&a=1').json() for _ in 'abc'] == ['busy', 'done', 'done']"
    assert findings(routed(url, "recording = 'api.har'", body)) == ""


@pytest.mark.parametrize("headers", ["{}", KEYED])
def test_a_recorded_post_may_repeat_only_with_its_key(url, headers):
    write_recording(url, "POST", {"id": "ch_1"})
    problem = findings(routed(url, "recording = 'api.har'", charge("urllib", headers))).partition("the run ")[2]
    assert problem == ("" if headers == KEYED else f"left 2 requests instead of 1 in {url}")


@pytest.mark.parametrize("client", ["requests", "aiohttp"])
def test_an_unrouted_request_is_named_without_its_query(url, client):
    with pytest.raises(UsageError, match=f"sends POST {url}2, but no route matches"):
        routed(url, "model = 'payments'", charge(client), module="URL += '2?token=secret'")


@pytest.mark.parametrize(
    ("route", "error", "message"),
    [
        ("recording = 'api.har'", UsageError, "api.har has no request with this method"),
        ("recording = 'flow.toml'", UsageError, "flow.toml cannot be read"),
        ("app = 'real_code:absent'", UsageError, "absent"),
        ("app = 'real_code'", InvalidFlow, "is not an import path"),
        ("model = 'mail', recording = 'api.har'", InvalidFlow, "exactly one of"),
    ],
)
def test_a_bad_route_is_explained(url, route, error, message):
    write_recording(url, "GET", 1)
    with pytest.raises(error, match=message):
        routed(url, route, charge("urllib"))


# Failed requests

ERRORS = {
    "urllib": ["URLError", "TimeoutError", "ConnectionResetError"],
    "requests": ["ConnectionError", "ReadTimeout", "ConnectionError"],
    "httpx2": ["ConnectError", "ReadTimeout", "ReadError"],
    "httpx2 on asyncio": ["ConnectError", "ReadTimeout", "ReadError"],
    "aiohttp": ["ClientConnectorError", "ServerTimeoutError", "ServerDisconnectedError"],
}


@pytest.mark.release
@pytest.mark.parametrize("client", ERRORS)
def test_a_client_raises_its_own_errors(url, client):
    simulator = routed(url, "model = 'payments'", charge(client))
    for mode, error, charges in zip(("refused", "timeout", "reset"), ERRORS[client], (0, 0, 1), strict=True):
        result = simulator.run_seed(0, frozenset([f"load:{mode}@1"]))
        assert (result.error.partition(":")[0], result.findings) == (f"python.{error}", ())
        assert len(result.world["payments"]["charges"]) == charges


PAY = (
    "for n in range(3):\n    try:\n"
    "        requests.post(URL, json=DATA, headers={'Idempotency-Key': %s})%s\n        return\n"
    "    except requests.RequestException: pass\n%s"
)
CHECK, GIVE_UP = ".raise_for_status()", "raise RuntimeError"
PAYMENTS = [
    (PAY % ("f'{ctx.idempotency_key}/{n}'", CHECK, GIVE_UP), "", "takes effect, but its connection is reset"),
    (PAY % ("ctx.idempotency_key", CHECK, GIVE_UP), "", ""),
    (PAY % ("ctx.idempotency_key", "", GIVE_UP), "", "mishandles a failed request: the run left 0 items instead of 1"),
    (PAY % ("ctx.idempotency_key", CHECK, ""), "", "gets a 503 up to 6 times"),
    (PAY % ("ctx.idempotency_key", CHECK, ""), "may_fall_back = true", ""),
]


@pytest.mark.release
@pytest.mark.parametrize("case", release_unless(range(len(PAYMENTS)), lambda case: case != 2))
def test_each_request_fails_in_turn(url, case):
    body, mock, problem = PAYMENTS[case]
    simulator = routed(url, "model = 'payments'", body, module="import requests", mock=f"real = true\n{mock}")
    text = problems(simulator, until=problem)
    assert problem in text
    assert bool(text) == bool(problem)


@pytest.mark.release
def test_a_swallowed_error_may_change_only_the_outputs(url):
    write_recording(url, "GET", 7)
    body = "import requests\nreply = requests.get(URL)\nreturn reply.json() if reply.ok else 0"
    simulator = routed(url, "recording = 'api.har'", body, node="[outputs]\nrate = '${ load.out }'")
    assert findings(simulator, "load:503@1").endswith("left rate: 0 instead of rate: 7 in the outputs")
    assert [symptom.kind for symptom in sweep_tasks(simulator).symptoms] == ["request"]


@pytest.mark.release
def test_real_compares_the_public_variables_of_an_app(url, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    app = (
        "from fastapi import FastAPI\napp, CHARGES, _LOG = FastAPI(), [], []\n@app.post('/charges')\n"
        "def charge(data: dict):\n    _LOG.append(1); CHARGES.append(data); return {'id': 'ch_1'}"
    )
    simulator = routed(url, "app = 'real_code:app'", charge("requests"), module=app, real=True)
    assert findings(simulator).endswith("left 2 items instead of 1 in app.CHARGES")
