"""The choice between asyncio and Trio. Each task's name starts with the expected loop."""

import re
import sys

from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import resolve
from graft.usercode.loaded_modules import unload_directory

HELPERS = """
import asyncio, trio
from asyncio import sleep as nap
async def inner(): await nap(1)
async def first(): await inner()
async def by_name(name): await globals()[name]()
async def second(): await trio.sleep(1)
"""
TASKS = """
import asyncio, contextlib, dataclasses, functools, sqlite3, anyio, httpx2, trio, eager
from asyncio import gather
from graft import task
limit, handlers, client = asyncio.Semaphore(), {"a": eager.first}, httpx2.AsyncClient
bound = functools.partial(eager.first)

class Proxy:
    def __getattribute__(self, name): raise SystemExit("inspection ran user code")
proxy = Proxy()

@dataclasses.dataclass
class Service:
    async def fetch(self): await eager.first()
service = Service()

@contextlib.asynccontextmanager
async def session(): yield await eager.first()

def limited(function):
    async def wrapper():
        async with limit: await function()
    return wrapper

@task
async def asyncio_from_import(): await gather()
async def asyncio_other_task(): await asyncio_from_import()
async def asyncio_module(): await eager.first()
async def asyncio_table(): await handlers["a"]()
async def asyncio_partial(): await bound()
async def asyncio_instance(): await service.fetch()
async def asyncio_argument(services: list[Service]): await services[0].fetch()
async def asyncio_manager():
    async with session(): pass
@limited
async def asyncio_decorated(): pass
async def asyncio_local_import():
    import asyncio as aio
    return [await aio.sleep(1) for _ in "ab"]
async def asyncio_unloaded():
    from lazy import first
    await first()
async def asyncio_submodule():
    import lazy.helpers as helpers
    await helpers.first()
async def asyncio_library():
    import aiohttp
    await aiohttp.ClientSession().close()
class asyncio_node(Service):
    async def execute(self): await self.fetch()
async def asyncio_with_client(): await gather(client().aclose())
async def asyncio_same_client(): await client().aclose()

with contextlib.closing(sqlite3.connect(":memory:")) as database:
    async def trio_thread_bound():
        async with limit: database.commit()
async def trio_neither(): return proxy
async def trio_module(): await eager.second()
async def trio_portable(): await anyio.sleep(1)
async def trio_both(): await trio.to_thread.run_sync(asyncio.run, eager.first())
async def trio_shadowed(limit): return limit
async def trio_no_loop_needed():
    if asyncio.iscoroutine(1): raise asyncio.CancelledError
async def trio_unloaded():
    import lazy
    async with limit: await lazy.helpers.second()
async def trio_imported_by_name(name):
    import importlib
    async with limit: await importlib.import_module(name).sleep(1)
async def asyncio_imported_by_name(name):
    import importlib
    await asyncio.sleep(1, importlib.import_module(name))
async def asyncio_evaluated(text): await asyncio.sleep(eval(text))
async def trio_builtin_import(name):
    async with limit: await __import__(name).sleep(1)
async def trio_loaded_module(name):
    import sys
    async with limit: await sys.modules[name].sleep(1)
async def trio_global_by_name(name):
    async with limit: await eager.by_name(name)
async def trio_adaptive():
    import sniffio
    if sniffio.current_async_library() == "asyncio": await gather()
async def trio_own_loop(): return asyncio.run(eager.first())
async def asyncio_loop_in_thread(): await asyncio.to_thread(asyncio.run, eager.first())
async def trio_missing():
    import no_such_module
    await no_such_module.run()
"""


def test_each_task_gets_its_loop(tmp_path):
    (tmp_path / "lazy").mkdir()
    files = {"mixed": TASKS, "eager": HELPERS, "lazy/helpers": HELPERS, "lazy/__init__": "from .helpers import *"}
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    names = re.findall(r"(?:def|class) ((?:asyncio|trio)_\w+)", TASKS)
    try:
        detected = {name for name in names if uses_asyncio(resolve(f"mixed:{name}", tmp_path), tmp_path, "auto")}
        assert detected == {name for name in names if name.startswith("asyncio")}
        assert "lazy" not in sys.modules
    finally:
        unload_directory(str(tmp_path))
