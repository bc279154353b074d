"""A start with a token happens once, whatever becomes of its run."""

import time

import pytest
from attrs import evolve

from graft.api.starts import Message, Start
from graft.client import Client
from graft.errors import UnknownRun, UsageError
from graft.service.local import LocalService
from tests.apps.attached import open_standalone
from tests.support.servers import open_engine, plan_of

START = Start(plan_of('name = "nap"\n[nodes.nap]\nsleep = "1ms"'), base="/", run_id="first", token="t1")


def in_days(days):
    return int((time.time() + days * 86_400) * 1000)


async def test_a_token_outlives_its_run_and_a_restart_until_it_expires(tmp_path):
    async with open_standalone(tmp_path) as member:
        await member.client.wait(await member.client.start_run(START))
        await member.client.remove(["first"])
    async with open_standalone(tmp_path) as member:
        await member.engine._sweeper.expire_tokens(in_days(29))
        await member.client.start_run(START)
        assert not await member.client.list()
        await member.engine._sweeper.expire_tokens(in_days(32))
        await member.client.start_run(START)
        assert (await member.client.summary("@@t1")).run_id == "first"


async def test_each_namespace_has_its_own_tokens(tmp_path):
    async with open_standalone(tmp_path) as member, Client(member.address, namespace="eu") as other:
        await member.client.start_run(START)
        with pytest.raises(UnknownRun):
            await other.summary("@@t1")
        await other.start_run(evolve(START, run_id="second"))
        assert (await other.summary("@@t1")).run_id == "second"


async def test_a_token_that_cannot_be_honoured_is_refused(tmp_path):
    async with open_engine(tmp_path) as engine:
        service = LocalService(engine)
        for start in (evolve(START, token="eu/t1"), evolve(START, message=Message("wake"))):
            with pytest.raises(UsageError, match="the `token` of a start"):
                await service.start_run(start)
