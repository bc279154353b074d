"""The HTTP API over an engine in this process, without sockets or real credentials."""

from contextlib import asynccontextmanager

import httpx2
import trio

from graft.api.membership import RegionReport
from graft.api.starts import Start
from graft.service.local import LocalService
from graft.web.app import create_app
from graft.web.backend import Caller
from graft_dsl import compile_text
from tests.support.servers import open_engine


class EngineBackend:
    only_namespace, namespaces = None, ()
    reads_files = True

    def __init__(self, service):
        self.service = service

    @asynccontextmanager
    async def writing(self, caller):
        yield self.service.for_caller(caller.user, caller.service_roles, caller.namespace)

    reading = writing

    def changed_variables(self, caller, run_ids, *, skip_bound=False):
        return []

    async def status(self):
        return None

    async def regions(self) -> RegionReport:
        return RegionReport()

    async def members(self):
        return ()


def as_user(user, *roles):
    """Return the headers of a request from another caller than the operator `ann`. An empty name is anonymous."""
    return {"x-test-caller": " ".join([user, *roles])}


async def authenticate(request):
    user, *roles = request.headers.get("x-test-caller", "ann operator").split(" ")
    return Caller(user, frozenset(roles)) if user else None


class Api(httpx2.AsyncClient):
    """A client whose paths are relative to /api/v1. It buffers responses, so streams must be finite."""

    def __init__(self, engine, base, nursery, **options):
        self.engine, self.base, self.audit = engine, base, []
        self.service = LocalService(engine)
        self.backend = EngineBackend(self.service)
        self.app = create_app(self.backend, authenticate, nursery, audit=self.audit.append, **options)
        super().__init__(
            transport=httpx2.ASGITransport(self._serve), base_url="http://localhost/api/v1", trust_env=False
        )

    async def _serve(self, scope, receive, send):
        """Read the whole request first, as the server does. Otherwise an early response abandons a generator."""
        messages = [await receive()]
        while messages[-1].get("more_body"):
            messages.append(await receive())

        async def replay():
            return messages.pop(0) if messages else await receive()

        await self.app(scope, replay, send)

    def compile(self, text, name="f"):
        return compile_text(f"graft = 1\nname = '{name}'\n{text}", filename=f"{name}.toml", base=self.base)

    async def run(self, text, run_id="r", *, name="f", params=None):
        """Start a run, and wait until it finishes or needs user input."""
        await self.service.start_run(Start(self.compile(text, name).plan, params or {}, self.base, run_id))
        return await self.engine.wait(run_id)

    async def schedule(self, text):
        compiled = self.compile(text)
        await self.service.set_schedules(compiled.plan, compiled.schedules, base=self.base)

    async def post_ok(self, url, /, **body):
        """Return the response of a successful POST."""
        response = await self.post(url, json=body)
        assert response.is_success, response.text
        return response

    async def read(self, url, /, **query):
        """Return the JSON of a successful GET."""
        response = await self.get(url, params=query or None)
        assert response.status_code == 200, response.text
        return response.json()


@asynccontextmanager
async def open_api(directory, **options):
    (directory / "flows").mkdir(exist_ok=True)
    async with open_engine(directory) as engine, trio.open_nursery() as nursery:
        async with Api(engine, directory / "flows", nursery, **options) as api:
            yield api
        nursery.cancel_scope.cancel()
