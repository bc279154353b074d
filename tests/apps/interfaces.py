"""The two interfaces to background tasks, `@app.task` and Django's tasks framework, for tests that run through both."""

import inspect
import json
import sys
from contextlib import ExitStack, asynccontextmanager, contextmanager
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

import pytest
import trio

import graft
from graft.apps.replay_check import check_app_runs
from tests.apps.attached import Workers, open_standalone, result_of
from tests.simulators.engine import invariants

MODULE = "mail_release"


class AppTasks:
    step = "send"

    def app_with(self, function, **options):
        app = graft.App("mail")
        app.task(**{"name": "send", **options})(function)
        return app

    def connect(self, address):
        pass

    def install(self, app):
        pass

    def params(self, arguments):
        return arguments

    def result(self, output):
        return output


class DjangoTasks:
    """Django finds a task by its import path, so the process has the code of the release that was installed last."""

    step = "django_default_default"

    def __init__(self, framework, monkeypatch, stack):
        self.framework = framework
        self._monkeypatch = monkeypatch
        self._stack = stack
        self._releases = {}

    def app_with(self, function, name="send", **options):
        import graft.django

        module = ModuleType(MODULE)
        module.app = graft.django.App("mail")
        self._releases[module.app] = (module, options)
        self.install(module.app)
        takes_context = "context" in inspect.signature(function).parameters
        setattr(module, name, self.framework.task(takes_context=takes_context)(function))
        return module.app

    def connect(self, address):
        """Give the apps the address from which the backend reads results."""
        self._monkeypatch.setenv("GRAFT_SERVER", address)

    def install(self, app):
        from django.test import override_settings

        module, options = self._releases[app]
        self._monkeypatch.setitem(sys.modules, MODULE, module)
        backend = {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": f"{MODULE}.app", **options}}
        self._stack.enter_context(override_settings(TASKS={"default": backend}))

    def params(self, arguments):
        """Return the params as version 0.5.0 stores them."""
        call = {"backend": "default", "queue": "default", "priority": 0, "run_after": None, "enqueued_at": 1.5}
        return {"task": f"{MODULE}.send", "call": call | {"arguments": json.dumps([[], arguments])}}

    def result(self, output):
        return json.loads(output)


class Cluster:
    """A member, and the workers of several releases."""

    def __init__(self, member, directory, nursery, interface):
        self.client = member.client
        self.host = member.engine.host
        self._member = member
        self._directory = directory
        self._nursery = nursery
        self._interface = interface

    async def work(self, release, app, **options):
        self._interface.install(app)
        workers = Workers(app, self._directory, self._nursery)
        return await workers.start(self._member.connect(), release=release, **options)

    async def register(self, release, app):
        await (await self.work(release, app)).leave(1)

    async def send(self, **params):
        return await self.client.start_flow(self._interface.step, self._interface.params(params))

    async def result(self, run_id):
        return self._interface.result(await result_of(self.client, run_id))

    async def check(self, app):
        """Return the errors that `graft check --live` finds."""
        self._interface.install(app)
        checks = await check_app_runs(app._worker_spec(None), self.client)
        return [check.error.title for check in checks if check.error]


@asynccontextmanager
async def open_cluster(directory, interface=None):
    async with open_standalone(directory) as member, trio.open_nursery() as nursery:
        interface = interface or AppTasks()
        interface.connect(member.address)
        yield Cluster(member, directory, nursery, interface)
        for invariant in invariants.INVARIANTS:
            invariant(member.engine.host.engine.state)
        nursery.cancel_scope.cancel()


@contextmanager
def open_interface(package, monkeypatch):
    """Yield the interface that a package has, or that of `app.task`."""
    if package == "app.task":
        yield AppTasks()
        return
    import django
    from django.conf import settings

    if not find_spec(package):
        pytest.skip("needs Django 6")
    if not settings.configured:
        # These are the settings of `tests.database.banks`, which may share the process.
        settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None, USE_TZ=False)
        django.setup()
    from django.test import override_settings

    # Their receivers make each framework forget its backends when the setting changes.
    for installed in filter(find_spec, ("django_tasks", "django.tasks")):
        import_module(f"{installed}.signals")
    with ExitStack() as stack:
        stack.enter_context(override_settings(USE_TZ=True))
        yield DjangoTasks(import_module(package), monkeypatch, stack)
