"""An asyncio application that uses the client. Arguments: address, certificate, key, authority."""

import asyncio
import io
import logging
import signal
import sys
import threading
from contextlib import aclosing
from pathlib import Path

import pytest


def process_state():
    wakeup = signal.set_wakeup_fd(-1)
    signal.set_wakeup_fd(wakeup)
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)]
    hooks = sys.excepthook, sys.get_asyncgen_hooks(), asyncio.get_running_loop
    return wakeup, handlers, hooks, asyncio.get_event_loop_policy(), logging.root.handlers[:], logging.root.level


def plan_of(node):
    from graft_dsl import compile_text

    return compile_text(f"graft = 1\nname = 'f'\n[nodes.a]\n{node}", filename="flow.toml", base=Path.cwd()).plan


async def check_calls(client):
    from graft.errors import UnknownRun

    run_id = await client.start(plan_of("run = 'echo hello >&2'"), base=Path.cwd())
    assert [event async for event in client.watch(run_id)] == list(await client.events(run_id))
    assert [line.text async for line in client.logs(run_id)] == ["hello"]
    views = await asyncio.gather(*(client.wait(run_id) for _ in range(20)))
    assert {view.status for view in views} == {"succeeded"}
    assert await client.backup(file := io.BytesIO()) == len(file.getvalue())
    with pytest.raises(UnknownRun):
        await client.get("missing")
    with pytest.raises(UnknownRun):
        await anext(client.watch("missing"))


async def check_sources(client):
    from graft.client import Start

    start = Start(plan_of("value = 1"), {}, Path.cwd())

    def plain():
        assert threading.current_thread() is threading.main_thread()
        yield from [start] * 3

    async def slow(divisor):
        for _ in range(3 // divisor):
            yield await asyncio.sleep(0.001, start)

    for source in ([start] * 3, plain(), slow(1)):
        assert [started.error async for started in client.start_many(source)] == [None] * 3
    with pytest.raises(ZeroDivisionError):
        await anext(client.start_many(slow(0)))


async def check_cancellation(client, run_id):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.wait(run_id), 0.05)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05), aclosing(client.watch(run_id)) as events:
            _ = [event async for event in events]


async def main(address, *files):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit)
    before = process_state()
    import graft
    from graft.security.tls import ClientSecurity, TlsFiles

    client = graft.Client(address, security=ClientSecurity(TlsFiles(*map(Path, files)), "demo"))
    async with client:
        run_id = await client.start(plan_of("sleep = '1h'"), base=Path.cwd())
        await check_cancellation(client, run_id)
        pending, abandoned = asyncio.create_task(client.wait(run_id)), client.watch(run_id)
        await anext(abandoned)
    with pytest.raises(RuntimeError, match=r"closed|not open"):
        await pending
    await abandoned.aclose()
    assert threading.active_count() == 1
    async with client:
        await check_calls(client)
        await check_sources(client)
        assert process_state() == before
    assert len(asyncio.all_tasks()) == 1
    assert "trio_asyncio" not in sys.modules


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
