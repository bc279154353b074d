"""A run's output when the connection breaks while the caller is reading it."""

from collections import Counter
from contextlib import aclosing, asynccontextmanager

import pytest
import trio

from graft.errors import Unreachable
from graft.member.embedded.engine import open_embedded
from graft.sdk.loading import LoadedFlow
from graft.sdk.messages import Call
from graft.sdk.session import CallerSession
from graft.service.local import LocalService
from graft.use_cases.connections.location import Location
from graft.use_cases.flows.loading import compile_flow


class LostAfterOneLine(LocalService):
    async def logs(self, *arguments, **options):
        async with aclosing(super().logs(*arguments, **options)) as lines:
            first = await anext(lines)
        yield first
        raise Unreachable("the connection broke", address="owner")


@asynccontextmanager
async def finished_run(tmp_path, location):
    """Yield a function that reads the result of a run with three lines of output, and the replies that it sends."""
    path = tmp_path / "numbers.toml"
    path.write_text('graft = 1\n[nodes.count]\nrun = "seq 3"\n')
    program = LoadedFlow.of(compile_flow(str(path))).program
    replies = []

    async def reply(kind, value):
        replies.append(value.text if kind == "item" else value)

    async with open_embedded(tmp_path / "data") as engine, trio.open_nursery() as nursery:
        starter = CallerSession(LocalService(engine), Location(str(tmp_path / "data")), {}, set(), nursery)
        await starter.start(program, {}, run_id="r", uploads={}, forms={}, is_new=False)
        await starter.result("r", None, printed=None, downloads=None, resume=True)
        session = CallerSession(LostAfterOneLine(engine), location, {}, set(), nursery)
        call = Call("result", ("r", None), {"printed": Counter(), "downloads": None, "resume": False}, None)
        yield lambda: session.handle(call, reply, trio.CancelScope()), replies
        nursery.cancel_scope.cancel()


async def test_the_call_is_repeated_if_the_owner_of_the_directory_exits(tmp_path):
    async with finished_run(tmp_path, Location(str(tmp_path / "data"))) as (result, replies):
        with pytest.raises(Unreachable):
            await result()
    assert set(replies) == {"1"}


async def test_a_result_from_a_server_comes_with_a_warning(tmp_path):
    async with finished_run(tmp_path, Location(str(tmp_path / "data"), servers=("127.0.0.1:1",))) as (result, replies):
        await result()
    assert replies == ["1", "warning: some output may be missing (the connection broke); see `graft logs r`"]
