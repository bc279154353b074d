"""A sample app with real workers, for the tests of the Apps pages and the screenshots."""

import signal
from contextlib import closing, contextmanager

from tests.apps.harness import Project
from tests.support.waiting import until_sync
from tests.web.browser.samples import wait_for_status

CODE = """
import os

import graft

app = graft.App("shop", release=os.environ["RELEASE"])


@graft.task
def reserve(item: str) -> int:
    return 799


@app.flow
async def purchase(item: str) -> int:
    '''Reserve an item and wait for its payment.'''
    cents = await reserve(item.upper() if os.environ["RELEASE"] == "v3" else item)
    await graft.signal("paid")
    return cents
"""


class Shop:
    """The app `shop`, whose release `v3` cannot replay the runs of the others."""

    def __init__(self, project, ui, variables):
        self._project = project
        self._ui = ui
        self._variables = variables
        self._workers = {}

    def _count(self, name, key):
        """Return a count of a release. It is 0 until a data directory's owner has flushed the release."""
        releases = (release for app in self._ui.get("/apps")["items"] for release in app["releases"])
        return sum(release[key] for release in releases if release["release"] == name)

    def start_worker(self, release):
        self._workers[release] = self._project.worker("shop:app", RELEASE=release, **self._variables)
        until_sync(lambda: self._count(release, "max_steps"))

    def stop_worker(self, release):
        self._workers.pop(release).send(signal.SIGTERM)
        until_sync(lambda: not self._count(release, "max_steps"))

    def freeze_worker(self, release):
        self._workers[release].send(signal.SIGSTOP)

    def order(self, run_id):
        """Start a run, and wait until it needs its payment or a worker."""
        self._ui.post("/flows/purchase/runs", run_id=run_id, params={"item": "mug"})
        wait_for_status(self._ui, run_id, "waiting")

    def overlap_releases(self):
        """Leave workers of `v2` and `v3`, with one run on `v2` and two on `v3`, of which `order-1` is parked."""
        self.start_worker("v1")
        self.order("order-1")
        self.start_worker("v2")
        self.order("order-2")
        self.start_worker("v3")
        self.order("order-3")
        self.stop_worker("v1")
        self._ui.post("/runs/order-1/signal", name="paid")
        until_sync(lambda: self._count("v3", "parked_runs"))


@contextmanager
def open_shop(directory, ui, **variables):
    """Yield a `Shop`. Its workers use `directory/.graft`, unless `variables` name a server."""
    with closing(Project(directory)) as project:
        project.write("shop.py", CODE)
        yield Shop(project, ui, variables)
