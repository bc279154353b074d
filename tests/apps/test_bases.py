"""The base of an app passes through the client and the service, and is never taken for a path."""

import pytest

from graft.api.deployments import Deploy
from graft.api.starts import Start
from graft.client import Client
from graft.errors import RunConflict, UsageError
from graft.plan.deployment import DeclaredSchedule
from graft.service.local import LocalService
from graft_dsl import compile_text
from tests.support.servers import open_engine, open_services

BASE = "app:shop/r1"


def plan_of(text="", name="order"):
    return compile_text(f"graft = 1\nname = '{name}'\n{text}\n[nodes.a]\nvalue = 1\n").plan


async def test_an_author_starts_the_run_of_an_app_in_a_namespace(tmp_path):
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine).for_caller("ann", frozenset({"author"}), "team")
        await service.start_run(Start(plan_of(), base=BASE, run_id="a"))
        assert (await service.get("a")).flow_base == BASE


async def test_only_workers_register_the_flows_and_schedules_of_an_app(tmp_path):
    async with open_engine(tmp_path) as engine, open_services(engine) as address, Client(address) as client:
        with pytest.raises(UsageError, match="the app shop cannot be deployed"):
            await client.deploy(Deploy(plan_of(), BASE))
        with pytest.raises(UsageError, match="the app shop cannot be deployed"):
            await client.set_schedules(plan_of(), [DeclaredSchedule("order", every_ms=60_000)], base=BASE)
        assert not engine.host.view.scan("plans")


async def test_invalid_starts_are_refused(tmp_path):
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine)
        for base in ("app:", "app:shop", "app:shop/../x", "app:team^shop/r1"):
            with pytest.raises(UsageError, match="does not name a release"):
                await service.start_run(Start(plan_of(), base=base))
        with pytest.raises(UsageError, match="cannot use the executor `slurm`"):
            await service.start_run(Start(plan_of("[nodes.b]\nrun = 'true'\nexecutor = 'slurm'"), base=BASE))
        assert not engine.run_ids()


async def test_a_repeated_start_compares_only_the_flow_and_the_given_params(tmp_path):
    params = "[params]\nitem = { type = 'string' }\ncount = { type = 'int', default = %d }\n"
    old = plan_of(params % 1)
    new = plan_of(params % 2 + "gift = { type = 'bool', default = false }\n[nodes.b]\nvalue = 2")
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine)
        await service.start_run(Start(old, {"item": "tea"}, BASE, "a"))
        for given in ({}, {"count": 1}, {"gift": False}):
            assert await service.start_run(Start(new, {"item": "tea", **given}, "app:shop/r2", "a")) == "a"
        conflicts = [Start(new, {"item": "tea", **given}, BASE, "a") for given in ({"count": 2}, {"gift": True})]
        conflicts += [
            Start(new, {"item": "rice"}, BASE, "a"),
            Start(new, {"item": "tea"}, "app:other/r1", "a"),
            Start(plan_of(params % 1, name="refund"), {"item": "tea"}, BASE, "a"),
        ]
        for start in conflicts:
            with pytest.raises(RunConflict, match="already exists"):
                await service.start_run(start)
