"""Frequent requests expire only the audit entries of their own kind."""

import hashlib
import json
from contextlib import asynccontextmanager

import httpx2
import pytest

from graft.engine.commands import CLUSTER_VERSION
from graft.errors import UnknownRun
from graft.member.server.process import open_member_process
from graft.observability.audit import CALLED, AuditRecord
from graft.service.audit.chains import chain_of
from graft.use_cases.cluster.audit import Verifier, export_lines, latest_entries
from graft.web.member import open_member_web
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

CAPACITY = 8
FLOW = "graft = 1\nname = 'f'\nnodes.go.wait = 'signal'"


@asynccontextmanager
async def open_member(directory, **overrides):
    """Yield a member on which `f` is deployed, a client, and an HTTP client with the token `contractor`."""
    field = Field(directory, "a")
    settings = field.settings("a", ["a"], **{"web.listen": "127.0.0.1:0", "engine.lease": "60s"}, **overrides)
    opening = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with opening as serving, field.client() as client:
        await until(lambda: serving.member.host.driver.version == CLUSTER_VERSION)
        await client.deploy_flow(compile_text(FLOW, filename="f.toml", base=directory), bundle=False)
        headers = {"Authorization": f"Bearer {(await client.create_token('contractor', ['author'])).secret}"}
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        async with httpx2.AsyncClient(base_url=f"{url}/api/v1", headers=headers, timeout=60, trust_env=False) as api:
            yield serving, client, api


async def test_starts_do_not_expire_the_record_of_a_token(tmp_path):
    async with open_member(tmp_path, **{"observability.audit_entries": CAPACITY}) as (serving, client, _):
        run_ids = [await client.start_flow("f") for _ in range(CAPACITY + 1)]
        await serving.audit.flush()
        assert await latest_entries(client, lambda entry: entry["target"] == "contractor", 1)
        starts = await latest_entries(client, lambda entry: "Start" in entry["method"], 99)
        assert [entry["target"] for entry in starts] == run_ids[1:]
        verifier = Verifier()
        lines = [line async for line in export_lines(client)]
        for line in lines:
            verifier.add(line)
        assert verifier.finish() == []
        assert all(entry in map(json.loads, lines) for entry in starts)


async def test_no_routine_request_takes_an_entry_from_operators(tmp_path):
    async with open_member(tmp_path) as (serving, client, api):

        async def count_changes():
            await until(lambda: not any(serving.audit._queues.values()))
            return (await client.audit_page("changes")).last

        plan = compile_text(FLOW).plan
        await client.start(plan)  # The first entry of `traffic` is announced in `changes`.
        before = await count_changes()
        for _ in range(3):
            await client.start(plan, alias="cart")
        await client.signal(await client.start(plan), "go")
        with pytest.raises(UnknownRun):
            await client.request("missing", "ask")
        await client.send_values({hashlib.sha256(b"value").hexdigest(): b"value"})
        started = await api.post("/flows/f/runs", json={}, headers={"Idempotency-Key": "once"})
        run_id = started.raise_for_status().json()["run_id"]
        (await api.post(f"/runs/{run_id}/signal", json={"name": "go"})).raise_for_status()
        await api.post(f"/runs/{run_id}/request", json={"name": "ask"})
        for observer in serving.member.host.observers:
            observer.runs_removed("removed by retention: 1 of f (old)", "")
        assert await count_changes() == before
        texts = " ".join(json.loads(line)["text"] for line in (await client.audit_page("traffic")).entries)
        for expected in (
            "Start",
            "act=signal",
            "act=request",
            "SendBundle",
            "/runs",
            "/signal",
            "/request",
            "retention",
        ):
            assert expected in texts

        await client.pause(await client.start(plan))
        (await api.post("/bulk/cancel", json={"run_ids": [await client.start(plan)]})).raise_for_status()
        assert await count_changes() == before + 4


async def test_a_reader_of_changes_alone_learns_where_the_starts_are(tmp_path):
    async with open_member(tmp_path) as (_, client, _):
        for _ in range(2):
            await client.start_flow("f")
        (notice,) = await latest_entries(client, lambda entry: "`traffic`" in entry["text"], 9, ["changes"])
        start = json.loads((await client.audit_page("traffic")).entries[0])
        assert notice.keys() == start.keys()
        assert (notice["reason"], notice["at"], notice["member"]) == ("chain_started", start["at"], "a")


async def methods_in(client, chain):
    return [json.loads(line)["method"] for line in (await client.audit_page(chain)).entries]


@pytest.mark.parametrize("method", ["Act", "Cancel", "Retry", "Resume", "Remove", "Attach"])
def test_operations_on_runs_and_new_workers_are_changes(method):
    assert chain_of(AuditRecord(CALLED, method, identity="ann", method=f"Workflows/{method}")) == "changes"
