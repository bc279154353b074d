"""The shipped alerts and dashboard on a real Prometheus, and traces and logs while members are killed."""

import json
import re
import subprocess
from functools import partial
from pathlib import Path

import httpx2
import pytest

from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_text
from tests.chaos.fleet import free_port
from tests.observability.monitoring.collector import attribute
from tests.support.programs import find_program
from tests.support.servers import plan_of
from tests.support.waiting import until, until_sync
from tests.support.web_cluster import web_cluster

ROOT = Path(__file__).parents[3]
RULES = (ROOT / "examples/deploy/monitoring/alerts.yaml").read_text()
RUNBOOK = (ROOT / "docs/reference/alerts.md").read_text()
DASHBOARD = (ROOT / "examples/deploy/monitoring/dashboard.json").read_text()
VARIABLES = {"$job": "graft", "$flow_namespace": ".*", "$flow": ".*", "$__rate_interval": "10m"}
SECONDS = 180
FLOW = """
graft = 1
name = "nightly"
[nodes.load]
run = "echo $TRACEPARENT >> seen; until test -e released; do sleep 0.1; done; exit 3"
"""
STUCK = """
graft = 1
name = "stuck"
schedules = [{ every = "1s" }]
[nodes]
parked = { run = "exit 1", retry = { attempts = 1, then = "pause" } }
uncertain = { run = "kill -9 $$", effect = "once" }
unplaceable = { run = "true", resources = { cpu = 9000 } }
"""
DRIFT = """
import os, graft

@graft.flow
async def drift() -> None:
    await graft.signal("%s")
    os.kill(os.getpid(), 9)
"""


def test_the_runbook_names_real_commands():
    names = set(re.findall(r"`graft (\w+)", RUNBOOK))
    assert names <= set(re.findall(r"# graft (\w+)", (ROOT / "docs/reference/command-line.md").read_text()))


def test_every_alert_has_a_runbook_entry():
    alerts = re.findall(r"alert: (\w+)", RULES)
    assert re.findall(r"### (\w+)", RUNBOOK) == alerts
    assert re.findall(r"reference/alerts\.md#(\w+)", RULES) == [alert.lower() for alert in alerts]


def test_queries_use_documented_metrics():
    documented = set(re.findall(r"graft_\w+", (ROOT / "docs/reference/metrics.md").read_text()))
    assert {name.removesuffix("_bucket") for name in re.findall(r"graft_\w+", RULES + DASHBOARD)} <= documented


@pytest.fixture
def cluster(tmp_path, collector):
    settings = {"observability.http_listen": "127.0.0.1:0", "observability.log_format": "json", "engine.lease": "4s"}
    with web_cluster(tmp_path, settings=settings | {"tracing.endpoint": collector.url}) as cluster:
        yield cluster


def logs(cluster):
    return "".join((cluster.directory / f"{name}.log").read_text() for name in cluster.names)


@pytest.fixture
def query(tmp_path, cluster):
    """Run Prometheus with the shipped rules, minus their delays, and yield a function that returns series' labels."""
    targets, address = re.findall(r"serves HTTP on ([\d.]+:\d+)", logs(cluster)), f"127.0.0.1:{free_port()}"
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [{"job_name": "graft", "static_configs": [{"targets": targets}]}],
    }
    (tmp_path / "alerts.yaml").write_text(re.sub(r"for: \d+[sm]\n", "for: 1s\n", RULES))
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    command = [find_program("prometheus"), *options]
    log = tmp_path / "prometheus.log"

    def query(expression):
        response = http.get("/api/v1/query", params={"query": expression}).raise_for_status()
        return [series["metric"] for series in response.json()["data"]["result"]]

    with (
        log.open("w") as output,
        httpx2.Client(base_url=f"http://{address}", trust_env=False, timeout=SECONDS) as http,
        subprocess.Popen(command, cwd=tmp_path, stderr=output) as process,
    ):
        try:
            until_sync(lambda: process.poll() is not None or "Server is ready" in log.read_text(), SECONDS)
            assert process.poll() is None, log.read_text()
            until_sync(lambda: len(query("graft_ready")) == 3, SECONDS)
            yield query
        finally:
            process.kill()


async def check_series_exist(query):
    """Check that each rule's selectors match series that have the labels in its summary."""
    for rule in RULES.split("- alert: ")[1:]:
        if not rule.startswith(("GraftCertificate", "GraftStandby")):  # this cluster has neither
            for selector in re.findall(r"graft_\w+(?:\{.*?\})?", rule):
                series, *_ = await until(partial(query, selector), SECONDS)
                assert set(re.findall(r"\$labels\.(\w+)", rule)) <= series.keys(), rule


async def start_diverging_run(client, directory):
    """Start a deployed async flow, whose worker host dies so that it replays with other code."""
    source = directory / "drift.py"
    source.write_text(DRIFT % "first")
    await client.start(compile_flow(str(source)).plan, base=directory, run_id="diverging")
    await client.wait("diverging")
    source.write_text(DRIFT % "the_second")
    await client.signal("diverging", "first")


@pytest.mark.release
async def test_failover_failed_flow_and_lost_quorum(tmp_path, cluster, collector, query):
    def firing(alert):
        return query(f'ALERTS{{alertname="{alert}",alertstate="firing"}}')

    seen = tmp_path / "seen"
    async with cluster.client() as client:
        await client.start(plan_of(FLOW, tmp_path), base=tmp_path, run_id="r1")
        await until(lambda: seen.exists() and seen.read_text(), SECONDS)
        starts = [event.reason for event in await client.events("r1") if event.reason.startswith("on ")]
    assert not firing("GraftFlowFailed")
    victim = starts[-1].removeprefix("on ")  # a run's first step prefers the leader
    cluster.kill(victim)
    (tmp_path / "released").touch()

    root = await until(lambda: collector.named("run nightly"), SECONDS)
    expected = ["run nightly failed", "  load exit.3", "    attempt lost_member", "    attempt exit.3"]
    assert list(dict.fromkeys(collector.tree(root))) == expected  # an overloaded machine may lose more attempts
    assert victim in {attribute(span, "graft.member") for span in collector.spans if span.name == "attempt"}
    assert set(seen.read_text().split()) <= set(collector.traceparents("load"))

    records = {record["level"]: record for record in map(json.loads, re.findall(r'.*"graft\.runs".*', logs(cluster)))}
    ids = {"run_id": "r1", "flow": "nightly", "trace_id": root.trace_id.hex()}
    assert records["info"].items() >= ids.items()
    assert records["info"]["request_id"]
    assert records["warning"].items() >= (ids | {"step": "load", "error_type": "exit.3"}).items()

    (alert,) = await until(lambda: firing("GraftFlowFailed"), SECONDS)
    assert (alert["flow_namespace"], alert["flow"]) == ("default", "nightly")
    for panel in json.loads(DASHBOARD)["panels"]:  # an invalid query raises
        query(re.sub(r"\$\w+", lambda match: VARIABLES[match[0]], panel["targets"][0]["expr"]))

    async with cluster.client() as client:
        await client.deploy_flow(compile_text(STUCK, filename="stuck.toml", base=tmp_path), bundle=False)
        await client.start(plan_of(FLOW, tmp_path), base="app:shop/r1")
        await start_diverging_run(client, tmp_path)
    await until(lambda: firing("GraftStepsWithoutWorker") and firing("GraftRunsParked"), SECONDS)
    assert "run diverging was parked: " in logs(cluster)
    blocked = ("GraftStepsParked", "GraftStepsUncertain", "GraftStepsUnplaceable", "GraftScheduleSkipped")
    await until(lambda: all(map(firing, blocked)), SECONDS)
    await check_series_exist(query)

    await until(lambda: firing("GraftMemberDown") and not firing("GraftQuorumLost"), SECONDS)
    await until(lambda: firing("GraftVoterMissing"), SECONDS)
    cluster.kill(next(iter(cluster.processes)))
    await until(lambda: firing("GraftQuorumLost"), SECONDS)
    assert firing("GraftFlowFailed")
    cluster.kill(next(iter(cluster.processes)))
    await until(lambda: firing("GraftMetricsAbsent") and firing("GraftQuorumLost"), SECONDS)
