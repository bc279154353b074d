"""schemathesis against a real member: no request causes a server error, and responses match the OpenAPI document.

Set GRAFT_TEST_API_EXAMPLES for a longer search.
"""

import os
import subprocess

import pytest
import requests
import schemathesis
import trio
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from schemathesis.specs.openapi.checks import content_type_conformance, response_schema_conformance

from graft.web.openapi import build_document
from graft.web.routing import PREFIX, all_routes
from tests.support.forking import graft_command
from tests.support.web_cluster import web_cluster

pytestmark = pytest.mark.slow

EXAMPLES = int(os.environ.get("GRAFT_TEST_API_EXAMPLES", "8"))
FLOW = """
graft = 1
name = "f"
params.n = { type = "int", default = 2 }
schedules = [{ cron = "0 0 1 1 *" }]
nodes.write = { run = "echo hello | tee report.txt", artifacts = ["report.txt"] }
nodes.each = { for_each = [1, 2], value = "${ item + params.n }" }
nodes.ask = { needs = ["write", "each"], wait = "approval" }
"""
# Most generated names match nothing, so some are replaced with these.
EXISTING = {
    "run_id": ["live", "failed"],
    "name": ["f"],
    "path": ["write", "each", "each[0]", "ask"],
    "start": ["2024-01-01"],
}
ROUTES = sorted(all_routes(), key=lambda route: ["GET", "POST", "PUT", "DELETE"].index(route.method))


async def start_runs(cluster):
    async with cluster.api("a") as api, cluster.client() as client:
        for run_id in EXISTING["run_id"]:
            (await api.post("/flows/f/runs", json={"run_id": run_id})).raise_for_status()
        await client.reject("failed", "ask")
        async for _ in client.watch("failed"):
            pass


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    flow = tmp_path_factory.mktemp("flow") / "f.toml"
    flow.write_text(FLOW)
    with web_cluster(tmp_path_factory.mktemp("member"), "a") as cluster:
        subprocess.run([*graft_command(), "deploy", flow, "--server", cluster.servers], check=True)
        trio.run(start_runs, cluster)
        yield cluster


def check_route(member, session, operation, examples):
    @given(st.one_of([operation.as_strategy(mode) for mode in schemathesis.GenerationMode]), st.data())
    @settings(
        max_examples=examples,
        derandomize=True,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    def check(case, data):
        for values in (case.path_parameters, case.query, case.body):
            for name in sorted(EXISTING.keys() & values) if isinstance(values, dict) else ():
                values[name] = data.draw(st.sampled_from([*EXISTING[name] * 2, values[name]]))
        if isinstance(case.query, dict) and "wait" in case.query:
            case.query["wait"] = 0  # the runs publish nothing
        request = case.as_transport_kwargs(member.urls["a"], {"Authorization": f"Bearer {member.token}"})
        with session.request(**request, stream=True, allow_redirects=False, timeout=60) as response:
            assert response.status_code < 500, (member.directory / "a.log").read_text()[-3000:]
            if response.headers.get("content-type", "").endswith("json"):  # an event stream never ends
                case.validate_response(response, checks=[content_type_conformance, response_schema_conformance])

    check()


@pytest.mark.parametrize("examples", [2, pytest.param(EXAMPLES, marks=pytest.mark.release)])
def test_every_route(member, subtests, examples):
    schema = schemathesis.openapi.from_dict(build_document())
    schema.validate()
    schema.config.generation.update(with_security_parameters=False)
    with requests.Session() as session:
        session.trust_env = False
        for route in ROUTES:
            with subtests.test(route.name):
                check_route(member, session, schema[PREFIX + route.path][route.method], examples)
    assert "Traceback" not in (member.directory / "a.log").read_text()
