"""Flows with equal names in different namespaces share nothing."""

from contextlib import asynccontextmanager
from hashlib import sha256

import msgspec
import pytest
from attrs import evolve

from graft.api.bundle_contents import single_file
from graft.api.deployments import Deploy, ScheduleQuery
from graft.api.dynamic_schedules import build_dynamic
from graft.api.operations import Approve, Cancel, Upgrade
from graft.api.plans import decode_untrusted_plan
from graft.api.run_query import RunQuery
from graft.api.starts import Start
from graft.errors import PlanError, StoreCorrupt, UnknownRun, UsageError
from graft.member.embedded.engine import open_embedded
from graft.namespaces import stored_name
from graft.plan import encode
from graft.plan.deployment import DeclaredSchedule
from graft.plan.spilled import INLINE_BYTES, spill
from graft.service.local import LocalService
from graft.service.maintenance.blob_claims import release_claims
from graft.service.maintenance.retention import Pruner
from graft.web.problems import to_problem
from graft_dsl import compile_text
from tests.support.waiting import until

VALUE = "[nodes.a]\nvalue = 1\n"


def flow(text, name="f"):
    return compile_text(f"graft = 1\nname = '{name}'\n{text}")


@asynccontextmanager
async def services(base):
    async with open_embedded(base / "data") as engine:
        yield engine, *(LocalService(engine).for_caller("ann", frozenset({"author"}), n) for n in ("default", "team"))


async def run(service, text, base="", **options):
    compiled = flow(text)
    run_id = await service.start_run(Start(compiled.plan, base=base, retention=compiled.retention, **options))
    assert {event.run_id async for event in service.watch(run_id)} == {run_id}
    return await service.get(run_id)


async def read(service, hash):
    try:
        return b"".join([chunk async for chunk in service.file(hash)])
    except StoreCorrupt:
        return None


async def test_retention_spares_a_flow_of_the_same_name(tmp_path):
    async with services(tmp_path) as (engine, default, team):
        for run_id in "ab":
            await run(default, VALUE, run_id=run_id)
        for run_id in "abc":
            await run(team, "retention = { keep = 1 }\n" + VALUE, run_id=run_id)
        await Pruner(engine.host).prune()
        assert engine.run_ids() == ["team^c", "b", "a"]
        query = RunQuery(name="f", where=("compare", ("var", "name"), (("==", ("const", "f")),)))
        assert [[summary.run_id async for summary in s.find(query)] for s in (default, team)] == [["b", "a"], ["c"]]
        with pytest.raises(UnknownRun):
            await team.get("a")
        with pytest.raises(UsageError, match="outside the namespace default"):
            await default.remove(["team^c"])


def test_the_hint_for_another_namespace_fits_the_client():
    with pytest.raises(UsageError) as raised:
        stored_name("blue", "red^run")
    assert raised.value.hint == "use --namespace red, or set GRAFT_NAMESPACE"
    assert to_problem(raised.value).hint == "add namespace=red to the query string"


async def test_caches_pools_and_hooks_are_separate(tmp_path):
    text = "resources.db = 1\non.success.run = 'true'\n[nodes.a]\nrun = 'echo >> n'\ncache = '1h'\nuses.db = 1"
    async with services(tmp_path) as (engine, default, team):
        for service in (default, team, team):
            assert (await run(service, text, tmp_path)).plan == flow(text).plan
        assert (tmp_path / "n").read_text() == "\n\n"
        assert engine.host.engine.state.pools.keys() == {"f/db", "team^f/db"}
        assert [pool.name for pool in await team.resources()] == ["f/db"]
        assert len(await team.list(name="f.on.success", hooks=True)) == 2
        assert await default.uncache() == 1
        assert [result.node for result in await team.cached()] == ["f/a"]


async def test_concurrency_keys_stay_separate_after_a_restart_and_an_upgrade(tmp_path):
    text = "concurrency = { key = 'team^f', limit = 1, when_full = 'reject' }\n[nodes.a]\nwait = 'approval'\n"
    async with services(tmp_path) as (_, default, team):
        await team.start_run(Start(flow(text).plan, run_id="r"))
    async with services(tmp_path) as (engine, default, team):
        await team.submit(Upgrade("r", flow(text + "[nodes.b]\nvalue = 1").plan))
        await default.start_run(Start(flow(text).plan, run_id="r"))
        for service in (default, team):
            assert [(key.name, key.holders) for key in await service.resources()] == [("f:team^f", ("r",))]
        await team.submit(Cancel("r"))
        await default.submit(Approve("r", "a"))
        assert [(await engine.wait(id)).status for id in ("r", "team^r")] == ["succeeded", "cancelled"]


async def test_schedules_and_triggers_are_separate(tmp_path):
    follower = flow("[[triggers]]\nflow = 'f'\n[[schedules]]\nevery = '1h'\npaused = true\n" + VALUE, "g")
    async with services(tmp_path) as (engine, default, team):
        for service in (default, team):
            assert await service.deploy(Deploy(follower.plan, "", "", follower.schedules, follower.triggers)) == 1
        engine.host.start_schedules()
        await run(team, VALUE)
        await until(lambda: not engine.host.engine.state.completions)
        await default.remove_deployment("g")
        assert (await team.summary(await team.trigger_schedule("g"))).schedule == "g"
        assert [summary.name for summary in await team.list()] == ["g", "g", "f"]
        assert await default.list() == await default.schedules() == await default.deployments() == []


async def test_dynamic_schedules_are_separate_and_hold_no_secret(tmp_path):
    plan = flow("params.key = { type = 'string', secret = true, default = '' }\n" + VALUE).plan
    async with services(tmp_path) as (engine, default, team):
        for service in (default, team):
            await service.deploy(Deploy(plan, ""))
        with pytest.raises(UsageError, match="cannot set the secret param"):
            await team.put_schedule(build_dynamic("f", 1, {"every": "1s", "params": {"key": "hunter2"}}))
        with pytest.raises(UsageError, match="not the name of a flow"):
            await default.put_schedule(DeclaredSchedule("team^g:1", "@daily"), "app:shop/v1")
        await team.put_schedule(build_dynamic("f", 1, {"every": "1s"}))
        engine.host.start_schedules()
        await until(lambda: engine.host.engine.state.schedules["team^f:1"].past)
        assert [view.name for view in await team.schedules("f")] == ["f:1"]
        assert {run.schedule for run in await team.list()} == {"f:1"}
        assert await default.list() == await default.schedules() == []
        assert await default.schedules("", ScheduleQuery(name="team^f:1")) == []


def test_a_plan_cannot_imitate_another_namespace():
    plan = flow(VALUE).plan
    for changed in (evolve(plan, name="team^f"), evolve(plan, blocks=(evolve(plan.root, name="team^f"),))):
        with pytest.raises(PlanError, match="reserved"):
            decode_untrusted_plan(encode(changed))


async def test_a_file_is_readable_only_where_it_was_produced(tmp_path):
    old, new = (sha256(data).hexdigest() for data in (b"old", b"new"))
    text = "[nodes.a]\nrun = 'printf {0} > {0}'\nartifacts = ['{0}']"
    async with services(tmp_path) as (engine, default, team):
        await run(default, text.format("old"), tmp_path)
        assert not engine.blob_owners.is_tracking
        await run(team, text.format("new"), tmp_path)
        assert [await read(s, hash) for s in (default, team) for hash in (old, new)] == [b"old", None, None, b"new"]
        await run(team, text.format("old"), tmp_path)
        await run(default, text.format("new"), tmp_path)
        await engine.blob_owners.claim("team", [collected := "0" * 64])
        await release_claims(engine.host, 1 << 60)
        assert not engine.blob_owners.may_read("team", collected)
        assert [await read(s, hash) for s in (default, team) for hash in (old, new)] == [b"old", b"new"] * 2


async def test_a_bundle_must_be_uploaded_to_each_namespace(tmp_path):
    (file := tmp_path / "code").write_text("private")
    async with services(tmp_path) as (_, default, team):
        sent = await team.send_files(single_file(file))
        await run(team, VALUE, sent.base)
        with pytest.raises(UsageError, match="has no bundle"):
            await run(default, VALUE, sent.base)
        assert await default.send_files(single_file(file)) == sent != await team.send_files(single_file(file))
        assert (await run(default, VALUE, sent.base)).status == "succeeded"


async def test_expressions_read_only_their_own_spilled_values(tmp_path):
    text = "params.s.type = 'string'\n[nodes.a]\nvalue = '${ [params.s, len(params.s)] }'"
    large = "x" * (INLINE_BYTES + 1)
    async with services(tmp_path) as (_, default, team):
        (file := tmp_path / "value").write_bytes(data := msgspec.json.encode(large))
        await team.send_files(single_file(file))
        params = {"s": msgspec.Raw(spill(data, lambda content: sha256(content).hexdigest()))}
        await run(team, text, params=params, run_id="r")
        assert await team.output("r", "a") == [large, len(large)]
        with pytest.raises(StoreCorrupt, match="has no stored file"):
            await run(default, text, params=params, run_id="r")
        assert "has no stored file" in str((await default.get("r", summarize=True)).error)


async def test_added_nodes_stay_in_the_namespace(tmp_path):
    (tmp_path / "adds_b.py").write_text(
        "from graft import NodeResult, Next\ndef a(): return NodeResult(1, next_nodes=[Next('b')])"
    )
    text = "nodes.a = { python = 'adds_b:a', expands = true }\nnodes.b = { run = 'true', cache = '1h', when = false }"
    async with services(tmp_path) as (_, default, team):
        assert (await run(team, text, tmp_path)).error is None
        assert [len(await service.cached()) for service in (default, team)] == [0, 1]
