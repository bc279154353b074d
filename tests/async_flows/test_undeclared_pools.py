"""Warnings about `cluster.` pools that the operator has not declared."""

import pytest

from graft import flow
from graft.engine.driver import undeclared_pools
from graft.engine.scheduler.type_limits import type_pools
from graft.plan import DeclaredPool
from graft.programs.dag_builder import inspection
from graft.service.local import LocalService
from graft.service.status import cluster_status
from graft.use_cases.flows.executors import undeclared_pool_warnings
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.async_flows.sites import open_site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo
from tests.support.waiting import until

# ruff: noqa: F811


@flow
async def solves():
    for name in ("licence", "license", "licence"):
        await echo.using(uses={f"cluster.{name}": 1})(name)


@flow
def solves_in_a_dag():
    return echo.using(uses={"cluster.licence": 1, "cluster.license": 1})(1)


@pytest.mark.parametrize("is_declared", [True, False])
async def test_an_undeclared_pool_gets_a_warning_where_others_are_declared(
    tmp_path, monkeypatch, steady_clock, caplog, is_declared
):
    pools = (DeclaredPool("license", 1),) if is_declared else type_pools({"shell": 1}, 0)
    async with open_site(tmp_path, "a", monkeypatch, steady_clock, pools=pools) as site:
        member = site.node.member
        await until(lambda: member.host.engine.state.pools)

        async def status_warnings():
            return (await cluster_status(member.host, member.space, cluster="", has_quorum=True)).warnings

        plan = compile_documents(
            build_object(solves_in_a_dag, tmp_path, inspection()), tmp_path, allow_outside=True
        ).plan
        await site.run(solves)
        logged = [message for message in caplog.messages if "pool" in message]
        for warnings in (
            await undeclared_pool_warnings(LocalService(site.runs), plan),
            logged,
            await status_warnings(),
        ):
            assert len(warnings) == is_declared
            assert all("`cluster.licence`" in text and "(cluster.license)" in text for text in warnings)

        monkeypatch.setattr(undeclared_pools, "REMEMBER_MS", 0)
        assert not await status_warnings()
