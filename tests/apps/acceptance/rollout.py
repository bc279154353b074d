"""A deployment of the shop under steady traffic, and the operations and faults that a test applies to it.

Gunicorn keeps its master, and loads a release on SIGHUP through the symlink `current`. Each release gets a new Uvicorn,
which overlaps the previous one.
"""

import itertools
import os
import signal
import sys
from collections import Counter
from contextlib import ExitStack

import trio

from tests.apps.acceptance.harness import Uvicorn, eventually, put, read
from tests.apps.acceptance.releases import SOURCE, write_release
from tests.chaos.fleet import free_port, wall_ms
from tests.support.waiting import pause

GUNICORN_WORKERS = 2
LONG_DELAY_SECONDS = 30


class Rollout:
    def __init__(self, directory, engine, ledger, processes):
        self.directory = directory
        self.engine = engine
        self.ledger = ledger
        self.processes = processes
        self.acknowledged = set()
        self.orders = {}  # the params of every order that was sent, by id
        self.killed = {}  # the time at which each worker was killed, by pid
        self.counts = Counter()
        self.is_open = True  # for traffic
        self._current = directory / "current"
        self._gunicorn = None
        self._gunicorn_port = free_port()
        self._uvicorn = None
        self._numbers = itertools.count(1)

    # Requests

    async def _send(self, path, body=None, port=None):
        """Send a request to either server, and return whether it was acknowledged."""
        self.counts["requests"] += 1
        port = port or (self._gunicorn_port, self._uvicorn.port)[self.counts["requests"] % 2]
        status = await put(port, path, body)
        if status != 200:
            self.counts["requests without a response" if status is None else f"responses with status {status}"] += 1
        return status == 200

    async def try_order(self, run, port=None, **params):
        params = self.orders.setdefault(run, {"count": next(self._numbers), **params})
        if await self._send(f"/orders/{run}", params, port):
            self.acknowledged.add(run)
        return run in self.acknowledged

    async def order(self, run, **params):
        await eventually(lambda: self.try_order(run, **params))

    async def order_and_wait(self, run):
        """Start an order, and return once it waits for its confirmation."""
        await self.order(run, needs_confirmation=True)

        async def is_waiting():
            view = await read(self.engine, "get", run)
            return any(step.status == "waiting" and "confirmed" in step.path for step in view.steps)

        await eventually(is_waiting)

    async def confirm(self, run):
        await eventually(lambda: self._send(f"/orders/{run}/confirmation"))

    async def send_traffic(self, name):
        """Place orders one after another. A failed request is not repeated, and a slow order is not waited for."""
        for number in itertools.count():
            if not self.is_open:
                return
            run = f"{name}-{number}"
            if number % 10 == 0:
                await self.try_order(run, delay=LONG_DELAY_SECONDS)
                continue
            await self.try_order(run)
            with trio.move_on_after(2):
                while not self.ledger.find("payment", run=run):
                    await pause(0.1)

    # Releases

    def _switch_to(self, number):
        release = self.directory / f"r{number}"
        if not release.exists():
            write_release(number, release)
        link = self.directory / "next"
        link.symlink_to(release)
        link.replace(self._current)

    async def _start_uvicorn(self):
        uvicorn = Uvicorn(self.processes, sys.executable, self._current.resolve(), await self.engine.variables())
        await uvicorn.wait_ready()
        self._uvicorn = uvicorn

    def gunicorn_workers(self):
        """Return the pids of the Gunicorn workers that are in the app."""
        gone = {entry["pid"] for entry in self.ledger.find("left")} | self.killed.keys()
        return {entry["pid"] for entry in self.ledger.find("entered", server="gunicorn")} - gone

    async def _wait_for_gunicorn(self, old=frozenset()):
        await eventually(lambda: len(self.gunicorn_workers() - old) == GUNICORN_WORKERS)

    async def start(self):
        self._switch_to(0)
        command = [sys.executable, "-m", "gunicorn", "shop.wsgi:web", f"--bind=127.0.0.1:{self._gunicorn_port}"]
        command += [f"--config={SOURCE / 'gunicorn_config.py'}", f"--pythonpath={self._current}"]
        self._gunicorn = self.processes.start("gunicorn", command, await self.engine.variables(), cwd=self.directory)
        await self._start_uvicorn()
        await self._wait_for_gunicorn()

    async def reload_gunicorn(self):
        """Reload with a request in flight, which starts its run from an old worker after the new ones have entered."""
        self.counts["graceful reloads"] += 1
        run = f"in-flight-{self.counts['graceful reloads']}"
        old = self.gunicorn_workers()
        async with trio.open_nursery() as nursery:
            with self.ledger.holding(run, "request"):
                nursery.start_soon(self.try_order, run, self._gunicorn_port)
                assert await self.ledger.holder(run) in old
                os.kill(self._gunicorn.pid, signal.SIGHUP)
                await self._wait_for_gunicorn(old)
        assert run in self.acknowledged
        await eventually(lambda: not old & self.gunicorn_workers())

    async def ship(self, number):
        """Replace all workers with those of a release. The new Uvicorn overlaps all the old workers."""
        self._switch_to(number)
        old = self._uvicorn
        await self._start_uvicorn()
        await self.reload_gunicorn()
        await old.stop()

    # Faults

    async def kill_workers(self, name):
        """Kill Uvicorn, a Gunicorn worker and the workers of three steps that are held at different points."""
        runs = {f"{name}-{point}": point for point in ("before-payment", "after-payment", "packing")}
        with ExitStack() as stack:
            for run, point in runs.items():
                stack.enter_context(self.ledger.holding(run, point))
                await self.order(run)
            victims = {await self.ledger.holder(run) for run in runs}
            for pid in victims | {self._uvicorn.child.pid, min(self.gunicorn_workers())}:
                self.killed[pid] = wall_ms()
                os.kill(pid, signal.SIGKILL)
        await self._start_uvicorn()
        await self._wait_for_gunicorn()

    async def kill_leader(self, name):
        """Kill the leader while payments are in progress on workers that survive, and return its name."""
        runs = {f"{name}-{point}": point for point in ("before-payment", "after-payment")}
        with ExitStack() as stack:
            for run, point in runs.items():
                stack.enter_context(self.ledger.holding(run, point))
                await self.order(run)
                await self.ledger.holder(run)
            self.counts["leaders killed"] += 1
            return await self.engine.kill_leader()
