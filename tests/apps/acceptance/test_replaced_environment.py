"""The shop as a wheel, in virtual environments that are deleted and replaced while runs wait."""

import shutil
import subprocess
import sys
import sysconfig
import venv
from functools import partial
from pathlib import Path

import pytest
import trio

import graft
import graft_dsl
from tests.apps.acceptance.harness import Uvicorn, check_result, eventually, open_engine, put, read, status_of
from tests.apps.acceptance.releases import write_release
from tests.apps.harness import owner_of

pytestmark = pytest.mark.release

PROJECT = """
[project]
name = "shop"
version = "{number}"

[tool.hatch.build.targets.wheel]
packages = ["shop"]
"""

# Without a worker there is no daemon, so this program's engine process owns the directory.
START_WITHOUT_ENTERING = """
import signal, graft, shop.flows
graft.start(shop.flows.order, {"count": 3, "needs_confirmation": True}, id="order-0")
signal.pause()
"""


def install(number, directory):
    """Create `directory/venv` with a release's wheel and its own copy of Graft. Other packages are the test's."""
    source = directory / "source"
    write_release(number, source)
    (source / "pyproject.toml").write_text(PROJECT.format(number=number))
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel"], cwd=source, check=True)
    (wheel,) = (source / "dist").iterdir()

    venv.create(directory / "venv", symlinks=True)
    uv = shutil.which("uv", path=sysconfig.get_path("scripts")) or shutil.which("uv")
    python = f"--python={directory / 'venv/bin/python'}"
    installer = [uv, "pip", "install", "--no-cache", python] if uv else [sys.executable, "-m", "pip", python, "install"]
    subprocess.run([*installer, "--quiet", "--no-index", wheel], check=True)
    shutil.rmtree(source)

    (packages,) = directory.glob("venv/lib/*/site-packages")
    for package in (graft, graft_dsl):
        ignore = shutil.ignore_patterns("node_modules")
        shutil.copytree(Path(package.__file__).parent, packages / package.__name__, ignore=ignore)
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))


class Site:
    """The shop's Uvicorn processes, and one waiting order for each release that they have served."""

    def __init__(self, engine, ledger, processes):
        self.engine = engine
        self.ledger = ledger
        self.processes = processes
        self.server = None

    async def serve(self, number, directory):
        """Install and start a release, stop the previous one, and place an order."""
        await trio.to_thread.run_sync(install, number, directory)
        old = self.server
        variables = await self.engine.variables() | {"PYTHONPATH": ""}
        self.server = Uvicorn(self.processes, directory / "venv/bin/python", directory, variables)
        await self.server.wait_ready()
        if old is not None:
            await old.stop()

        run = f"order-{number}"
        assert await put(self.server.port, f"/orders/{run}", {"count": 3, "needs_confirmation": True}) == 200
        await eventually(partial(self._is_waiting, run))

    async def _is_waiting(self, run):
        view = await read(self.engine, "get", run)
        return any(step.status == "waiting" and "confirmed" in step.path for step in view.steps)

    async def finish(self, run, release):
        assert await put(self.server.port, f"/orders/{run}/confirmation") == 200
        await self.wait_for_result(run, release)

    async def wait_for_result(self, run, release):
        """Check that an order finishes on a release, without repeating a step."""

        async def has_succeeded():
            return await status_of(self.engine, run) == "succeeded"

        await eventually(has_succeeded)
        check_result(await read(self.engine, "get", run), 3, self.ledger)
        assert len(self.ledger.find("execution", run=run, call="price")) == 1
        assert self.ledger.find("execution", run=run, call="charge")[-1]["release"] == release


@pytest.mark.parametrize("kind", ["local", "cluster"])
async def test_runs_outlive_the_directory_and_environment_of_their_release(kind, tmp_path, ledger, processes):
    async with open_engine(kind, tmp_path) as engine:
        site = Site(engine, ledger, processes)
        await site.serve(0, tmp_path / "blue")

        # The next release takes the same path.
        await site.server.stop()
        site.server = None
        shutil.rmtree(tmp_path / "blue")
        await site.serve(3, tmp_path / "blue")

        # The one after that overlaps it.
        await site.serve(7, tmp_path / "green")
        shutil.rmtree(tmp_path / "blue")
        await site.finish("order-0", "r7")

        await site.serve(10, tmp_path / "blue")
        shutil.rmtree(tmp_path / "green")
        for run in ("order-3", "order-7", "order-10"):
            await site.finish(run, "r10")
        assert not await read(engine, "inbox")


@pytest.mark.parametrize(("owner", "change"), [("daemon", "deleted"), ("daemon", "replaced"), ("library", "deleted")])
async def test_a_local_engine_does_not_outlive_its_environment(owner, change, tmp_path, ledger, processes):
    """It imports modules on demand, which would fail, or mix two versions of Graft."""
    blue = tmp_path / "blue"
    async with open_engine("local", tmp_path) as engine:
        site = Site(engine, ledger, processes)
        if owner == "daemon":
            await site.serve(0, blue)
        else:
            await trio.to_thread.run_sync(install, 0, blue)
            command = [blue / "venv/bin/python", "-c", START_WITHOUT_ENTERING]
            program = processes.start("program", command, await engine.variables() | {"PYTHONPATH": ""}, cwd=blue)
            await eventually(lambda: read(engine, "live"))
        old_owner = owner_of(engine.data)
        await site.serve(3, tmp_path / "green")

        async def is_handing_over():
            return any(worker.is_leaving for worker in await read(engine, "workers"))

        with ledger.holding("order-3", "before-payment"):
            assert await put(site.server.port, "/orders/order-3/confirmation") == 200
            await ledger.holder("order-3")
            if owner == "library":
                program.terminate()
                await eventually(lambda: program.poll() is not None)
            assert owner_of(engine.data) == old_owner
            assert not await is_handing_over()

            if change == "replaced":
                await trio.to_thread.run_sync(install, 7, tmp_path / "staging")
            blue.rename(tmp_path / "old")
            if change == "replaced":
                (tmp_path / "staging").rename(blue)
            shutil.rmtree(tmp_path / "old")
            await eventually(is_handing_over)

        await eventually(lambda: owner_of(engine.data) not in (None, old_owner))
        await site.finish("order-0", "r3")
        await site.wait_for_result("order-3", "r3")
        assert len(ledger.find("execution", run="order-3", call="charge")) == 1
