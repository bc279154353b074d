"""Auditing and quotas on real members."""

import io
import json

import httpx2
import pytest
from attrs import evolve

from graft.engine.registries.quotas import active_runs
from graft.errors import Denied, RunConflict, UnknownRun
from graft.member.server.process import open_member_process
from graft.use_cases.cluster.audit import Verifier, export_lines, latest_entries
from graft.web.member import open_member_web
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FLOW = "graft = 1\nname = 'f'\n[params]\nx = { type = 'string', default = '' }\n[nodes.a]\nwait = 'approval'"
SCHEDULE = "\n[[schedules]]\ncron = '0 0 29 2 *'\nparams = { x = 'MARKER' }"


def plan_in(base):
    return compile_text(FLOW, filename="f.toml", base=base).plan


async def wait_for_entries(client, expected):
    """Wait for entries, given as `IDENTITY TEXT TARGET: OUTCOME`."""

    async def are_recorded():
        entries = await latest_entries(client, bool, 1000)
        assert "MARKER" not in json.dumps(entries)
        lines = {" ".join("{identity} {text} {target}".format(**e).split()) + f": {e['outcome']}" for e in entries}
        return lines >= expected

    await until(are_recorded)


async def test_the_log_survives_the_member_that_recorded_it(tmp_path):
    field, plan = Field(tmp_path, "abc"), plan_in(tmp_path)
    expected = {
        "operator Act act=cancel r: succeeded",
        "operator Act act=pause error=UnknownRun missing: failed",
        "operator Backup: succeeded",
        "operator Drain c: succeeded",
        "viewer viewer (viewer) may not call Workflows/Audit, which requires the role operator: denied",
    }
    async with field.together("abc", **{"engine.lease": "60s"}) as members:
        await until(lambda: members["a"].member.host.driver.version >= 11)
        async with field.client("a") as client, field.client("a", role="viewer") as viewer:
            for _ in range(2):
                await client.start(plan, {"x": "MARKER"}, base=tmp_path, run_id="r")
            await client.cancel("r")
            with pytest.raises(UnknownRun):
                await client.pause("missing")
            with pytest.raises(Denied):
                await viewer.audit_page("changes")
            await client.backup(io.BytesIO())
            await client.drain("c")
            await wait_for_entries(client, expected)
            recorder = (await latest_entries(client, bool, 1))[0]["member"]
        field.scopes[recorder].cancel()
        async with field.client(*sorted(members.keys() - {recorder})) as client:
            await wait_for_entries(client, expected)
            (start,) = await latest_entries(client, lambda entry: "Start" in entry["method"], 9)
            assert (start["identity"], start["target"], start["namespace"]) == ("operator", "r", "default")
            assert (await client.summary("r")).started_by == "operator"
            verifier = Verifier()
            async for line in export_lines(client):
                verifier.add(line)
            assert verifier.finish() == []


async def test_http_requests_logins_and_configured_quotas(tmp_path):
    field = Field(tmp_path, "a")
    settings = field.settings("a", ["a"], **{"web.listen": "127.0.0.1:0", "engine.lease": "60s"})
    settings = evolve(settings, namespaces={"default": {"max_active_runs": 1}})
    opening = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with opening as serving, field.client() as client:
        await until(lambda: serving.member.host.engine.state.quotas)
        scheduled = compile_text(FLOW + SCHEDULE, filename="f.toml", base=tmp_path)
        await client.deploy_flow(scheduled, bundle=False)
        await client.schedule("f", 7, cron="0 0 29 2 *", params={"x": "MARKER"})
        secret = (await client.create_token("ci", ["author"])).secret
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        async with httpx2.AsyncClient(base_url=f"{url}/api/v1", timeout=60, trust_env=False) as api:
            await api.delete("/flows/f")
            for token in ("wrong", secret):
                await api.post("/session", json={"token": token})
            api.cookies.clear()
            api.headers["Authorization"] = f"Bearer {secret}"
            run_id = (await api.post("/flows/f/runs", json={"params": {"x": "MARKER"}})).json()["run_id"]
            assert (await api.post("/flows/f/runs", json={})).status_code == 409
            with pytest.raises(RunConflict, match="quota"):
                await client.start(plan_in(tmp_path), {}, base=tmp_path, run_id="over")
            await api.post("/bulk/cancel", json={"run_ids": [run_id, "missing"]})
            await api.put("/schedules/f:acme", json={"cron": "0 0 29 2 *", "params": {"x": "MARKER"}})
            await api.post("/bulk/dismiss", json={"run_ids": ["missing"]})
        expected = {
            "operator DeployFlow version=1 f: succeeded",
            "operator PutSchedule f:7: succeeded",
            "token:ci PUT /schedules/{name} f:acme: succeeded",
            "operator CreateToken roles=author ci: succeeded",
            "operator Start error=RunConflict over: failed",
            "DELETE /api/v1/flows/{name} without credentials: denied",
            "the API token is unknown, expired or revoked: denied",
            "token:ci token:ci signed in as author: succeeded",
            f"token:ci POST /flows/{{name}}/runs {run_id}: succeeded",
            "token:ci POST /flows/{name}/runs error=RunConflict f: failed",
            f"token:ci POST /bulk/cancel {run_id}: succeeded",
            "token:ci POST /bulk/cancel missing: failed",
            "token:ci POST /bulk/dismiss missing: failed",
        }
        await wait_for_entries(client, expected)
        assert [record.outcome for record in field.audited if record.target == run_id] == ["succeeded"] * 2


async def test_a_retry_by_filters_names_its_runs(tmp_path):
    field = Field(tmp_path, "a")
    settings = field.settings("a", ["a"], **{"web.listen": "127.0.0.1:0", "engine.lease": "60s"})
    opening = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with opening, field.client() as client, httpx2.AsyncClient(timeout=60, trust_env=False) as api:
        plan = compile_text("graft = 1\nname = 'f'\nnodes.a.fail = 'no'", filename="f.toml", base=tmp_path).plan
        await client.start(plan, {}, base=tmp_path, run_id="r")
        body = {"ended_before": (await client.wait("r")).ended_at + 1}
        api.headers["Authorization"] = f"Bearer {(await client.create_token('ci', ['author'])).secret}"
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        await api.post(f"{url}/api/v1/bulk/retry-matching", json=body)
        await wait_for_entries(client, {"token:ci POST /bulk/retry-matching r: succeeded"})


async def test_webhooks_and_uploads_over_quota(tmp_path, monkeypatch):
    field, source = Field(tmp_path, "a"), tmp_path / "source"
    source.mkdir()
    (source / "data").write_bytes(bytes(200_000))
    monkeypatch.setenv("HOOK", secret := "s" * 16)
    trigger = "\n[secrets]\nHOOK = { env = 'HOOK' }\n[[triggers]]\nwebhook = 'token'\nsecret = 'HOOK'"
    flow = compile_text(FLOW + "\n[nodes.b]\nneeds = ['a']\nrun = 'wc data'" + trigger, filename="f.toml", base=source)
    settings = field.settings("a", ["a"], **{"web.listen": "127.0.0.1:0", "engine.lease": "60s"})
    settings = evolve(settings, namespaces={"default": {"max_active_runs": 1, "max_stored_bytes": 100_000}})
    opening = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with opening as serving, field.client() as client, httpx2.AsyncClient(timeout=60, trust_env=False) as api:
        quotas = await until(lambda: serving.member.host.engine.state.quotas)
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)

        async def deliver(key):
            headers = {"Authorization": secret, "Idempotency-Key": key}
            return (await api.post(f"{url}/api/v1/flows/f/triggers/webhook", headers=headers)).json()

        await client.deploy_flow(flow, bundle=False)
        with monkeypatch.context() as patch:
            patch.setattr(serving.audit, "_add", lambda chain, record: None)  # a crash loses the queue
            run_id = (await deliver("1"))["run_id"]
        assert (await deliver("1"))["outcome"] == "duplicate"
        assert "quota of active runs" in (await deliver("2"))["detail"]
        await wait_for_entries(client, {"webhook delivery error=overloaded f: failed"})
        (start,) = await latest_entries(client, lambda entry: entry["target"] == run_id, 9)
        assert (start["reason"], start["namespace"], start["address"]) == ("triggered", "default", "127.0.0.1")
        assert start["chain"] == "traffic"
        assert [record.reason for record in field.audited if record.target == run_id] == ["triggered"]

        await client.cancel(run_id)
        await until(lambda: not active_runs(serving.member.host.engine.state, "default"))
        await client.deploy_flow(flow)
        await until(lambda: quotas["default"].is_full)
        assert "storage quota" in (await deliver("2"))["detail"]
        (source / "more").write_text("more")
        with pytest.raises(RunConflict, match="storage quota"):
            await client.send_bundle(flow.plan, source)
