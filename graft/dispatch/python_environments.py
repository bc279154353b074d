"""Routing of attempts to the interpreter that has the dependencies of their flow (see `graft.usercode.environments`).

An environment is selected once per generation of a run, and its attempts wait for that. Builds run in a subprocess
with the user and variables of the steps, because installing a package can execute its code.
"""

from __future__ import annotations

import logging
import os
import re
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio
from attrs import define, evolve
from msgspec.structs import replace

from graft.api.bundles import split_base
from graft.dispatch.environment_fingerprints import root_run_id
from graft.dispatch.jobs.service import JobService
from graft.engine.driver.host import AttemptRunner, Host
from graft.engine.records import Run
from graft.errors import UsageError
from graft.ids import StepKey
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of
from graft.plan import ErrorRecord
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.usercode.environments.declarations import (
    AUTOMATIC,
    SWITCH,
    Declaration,
    find_declaration,
    find_in_bundle,
    is_switched_off,
)
from graft.usercode.environments.flow_base import base_directory, base_file
from graft.worker import Assignment, Outcome, Settle
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.caller_hosts import CallerHosts
from graft.worker.settings import HostSettings

if TYPE_CHECKING:
    from graft.usercode.environments.selection import PythonEnvironment

BUILD_SECONDS: Final = 3600.0
MAX_BUILDS: Final = 4
MAX_ROUTES: Final = 4096  # the oldest are selected again when needed

log = logging.getLogger("graft.environments")


@define
class _Route:
    """The environments for the attempts of one run. None stands for the default worker."""

    version: object  # the route is replaced when this changes
    flow: str
    caller: CallerEnvironment | None
    for_python: CallerEnvironment | None
    for_commands: CallerEnvironment | None
    digest: str = ""
    warning: str = ""  # why the declared environment is not used
    must_warn: bool = False  # in the log of the next attempt
    error: UsageError | None = None
    is_ready: bool = True
    for_jobs: CallerEnvironment | None = None  # that of the default worker, once a job needs it
    directory: bytes = b""  # for Python steps, if it is not that of their environment


class PythonEnvironments:
    """An `AttemptRunner` that uses `worker` unless the flow needs another interpreter or PATH.

    `is_server` means that `worker` has a member's configured environment rather than that of this process.
    `own` is the environment of this process's command, if `worker` executes in it.
    """

    def __init__(
        self,
        host: Host,
        worker: AttemptRunner,
        hosts: CallerHosts,
        jobs: JobService,
        *,
        is_server: bool = False,
        own: CallerEnvironment | None = None,
    ) -> None:
        self._host, self._worker, self._hosts, self._is_server = host, worker, hosts, is_server
        self._jobs, self._own = jobs, own
        self._routes: dict[int, _Route] = {}  # by run number
        self._selecting: dict[object, list[_Route]] = {}  # equal selections in progress are shared
        self._waiting: dict[tuple[StepKey, int], tuple[_Route, Assignment, Settle]] = {}
        self._builds = trio.CapacityLimiter(MAX_BUILDS)

    def start(
        self, assignment: Assignment, settle: Settle, caller: CallerEnvironment | None = None, directory: bytes = b""
    ) -> None:
        """Start an attempt, in an environment derived from that of `caller` if there is one.

        `directory` is the working directory of a local run that continues in the server's environment.
        """
        run = self._host.engine.state.runs.get(assignment.key[0])
        if run is None or not isinstance(assignment.node.action, (PythonAction, RunAction, ExecAction)):
            route = _Route(None, "" if run is None else f"{run.base}/{run.name}", caller, caller, caller)
        else:
            route = self._route(run, assignment, caller)
        route.directory = directory or route.directory
        if route.is_ready:
            self._dispatch(route, assignment, settle)
        else:
            self._waiting[assignment.key, assignment.token] = route, assignment, settle

    def _route(self, run: Run, assignment: Assignment, caller: CallerEnvironment | None) -> _Route:
        version, route = (run.generation, run.plan, run.base), self._routes.get(run.no)
        is_current = route and route.version == version and route.caller is caller and route.error is None
        if route and is_current and (route.for_python is None or os.path.exists(route.for_python.interpreter)):
            return route
        if len(self._routes) >= MAX_ROUTES:
            del self._routes[next(iter(self._routes))]
        route = self._routes[run.no] = _Route(version, f"{run.base}/{run.name}", caller, caller, caller)
        if is_switched_off(os.environb if caller is None else caller.variables):
            return route
        namespace = namespace_of(run.id)
        if not self._hosts.settings.policy(namespace).runs_locally:
            return route
        if (declaration := self._declaration(run, assignment)) is not None:
            route.is_ready, key = False, (namespace, run.base, repr(declaration.header), id(caller))
            if key not in self._selecting:
                self._hosts.nursery.start_soon(self._prepare, key, namespace, declaration, caller)
            self._selecting.setdefault(key, []).append(route)
        return route

    def _declaration(self, run: Run, assignment: Assignment) -> Declaration | None:
        if bundled := split_base(run.base):
            top = Path(os.fsdecode(assignment.workspace.bundle))
            return find_in_bundle(top, top / bundled[1], bundled[0])
        return find_declaration(Path(base_directory(run.base)), base_file(run.base))

    async def _prepare(
        self, key: object, namespace: str, declaration: Declaration, caller: CallerEnvironment | None
    ) -> None:
        """Complete the routes that wait for a selection, and start their attempts."""
        origin, settings = caller or self._default_environment(namespace), self._hosts.settings.for_namespace(namespace)
        is_member = self._is_server and caller is None and os.environ.get(SWITCH) != AUTOMATIC
        try:
            selected = await self._select_for(declaration, origin, settings, is_member=is_member)
        except UsageError as error:
            for route in self._selecting[key]:
                route.error = error
        else:
            if selected.warning and self._is_server:  # a command warns when it compiles the flow
                log.warning("%s", selected.warning)
            activated = replace(origin, variables=selected.activate(origin.variables))
            if selected.interpreter:
                activated = replace(activated, interpreter=os.fsencode(selected.interpreter), import_path=())
            for route in self._selecting[key]:
                route.digest, route.flow = selected.digest, f"{route.flow}/{selected.digest}"
                route.warning, route.must_warn = selected.warning, bool(selected.warning and declaration.header)
                if activated != origin:
                    route.for_commands = activated
                    route.for_python = activated if selected.interpreter or caller else None
        for route in self._selecting.pop(key):
            route.is_ready = True
        for identity in [identity for identity, (route, _, _) in self._waiting.items() if route.is_ready]:
            self._dispatch(*self._waiting.pop(identity))

    def _default_environment(self, namespace: str) -> CallerEnvironment:
        from graft.worker.hosts.environment import host_environment

        own, settings = CallerEnvironment.capture(), self._hosts.settings.for_namespace(namespace)
        if not self._is_server:
            return own
        variables = host_environment(os.environ, settings.pass_environment, settings.environment, None)
        return replace(own, variables=variables)

    async def _select_for(
        self, declaration: Declaration, origin: CallerEnvironment, settings: HostSettings, *, is_member: bool
    ) -> PythonEnvironment:
        """Select an environment. Raises UsageError only if a build fails that a member's operator has enabled."""
        from graft.usercode.environments.selection import fallback_environment

        may_build = not is_member or settings.builds_environments
        try:
            return await self._select(declaration, origin, settings, may_build)
        except UsageError as error:
            if is_member and may_build:
                raise
            return fallback_environment(error, os.fsdecode(origin.interpreter))

    async def _select(
        self, declaration: Declaration, origin: CallerEnvironment, settings: HostSettings, may_build: bool
    ) -> PythonEnvironment:
        from graft.usercode.environments.installed import Unsatisfied
        from graft.usercode.environments.selection import current_environment, select_environment

        if not may_build:
            return await trio.to_thread.run_sync(lambda: select_environment(declaration, may_build=False))
        if origin.interpreter == os.fsencode(sys.executable):
            with suppress(Unsatisfied):
                return await trio.to_thread.run_sync(current_environment, declaration)
        reason = f"it took more than {BUILD_SECONDS:g} s"
        try:
            async with self._builds:
                with trio.move_on_after(BUILD_SECONDS):
                    return await self._select_in_subprocess(declaration, origin, settings)
        except (OSError, ValueError) as error:
            reason = str(error)
        raise UsageError(f"cannot build the Python environment for {declaration.source}", hint=reason)

    async def _select_in_subprocess(
        self, declaration: Declaration, origin: CallerEnvironment, settings: HostSettings
    ) -> PythonEnvironment:
        from graft.usercode.environments.__main__ import Response
        from graft.usercode.environments.store import DIRECTORY_VARIABLE
        from graft.worker.hosts.environment import resolve_user

        prefixes = ("UV_", "XDG_CACHE_HOME", DIRECTORY_VARIABLE)
        variables = {name: value for name, value in os.environ.items() if name.startswith(prefixes)}
        variables |= {os.fsdecode(name): os.fsdecode(value) for name, value in origin.variables.items()}
        options: dict[str, Any] = {"env": variables, "cwd": origin.host_directory(), "start_new_session": True}
        command = origin.host_command("graft.usercode.environments")
        if user := resolve_user(settings.user, settings.group):
            variables |= {**user.variables, **settings.environment}
            command, options["cwd"] = user.command(command), "/"
        result = await trio.run_process(
            command,
            stdin=msgspec.json.encode(declaration),
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            deliver_cancel=_kill_group,
            **options,
        )
        if result.returncode:
            raise OSError(result.stderr.decode(errors="replace")[-500:] or f"exit status {result.returncode}")
        response: Response = msgspec.json.decode(result.stdout.rpartition(b"\n")[2], type=Response)
        if isinstance(response, tuple):
            raise UsageError(response[0], hint=response[1])
        return response

    def _dispatch(self, route: _Route, assignment: Assignment, settle: Settle) -> None:
        if (error := route.error) is not None:
            record = ErrorRecord(
                "python.ImportError", error.message, error.hint or "", assignment.path, assignment.attempt
            )
            trio.lowlevel.current_trio_token().run_sync_soon(settle, assignment, Outcome("failed", error=record))
            return
        if route.warning:
            settle = partial(_explain_import_error, settle, route.warning)
        if route.must_warn:
            route.must_warn = False
            assignment = replace(assignment, workspace=replace(assignment.workspace, warning=route.warning))
        if route.digest:
            assignment = replace(assignment, workspace=replace(assignment.workspace, packages=route.digest))
        if route.directory and (route.for_python is None or route.for_python.directory != route.directory):
            origin = route.for_python or self._default_environment(namespace_of(assignment.run_id))
            route.for_python = replace(origin, directory=route.directory)
        environment = route.for_python if isinstance(assignment.node.action, PythonAction) else route.for_commands
        if assignment.job is None:
            self._worker_for(route, assignment, environment).start(assignment, settle)
            return
        route.for_jobs = route.for_jobs or self._default_environment(namespace_of(assignment.run_id))
        local = partial(self._worker_for, route, assignment, environment)
        is_local = route.caller is not None or not self._is_server
        self._jobs.runner().start(assignment, settle, environment or route.for_jobs, local, is_local=is_local)

    def _worker_for(
        self, route: _Route, assignment: Assignment, environment: CallerEnvironment | None
    ) -> AttemptRunner:
        if environment is None and assignment.workspace.bundle and isinstance(assignment.node.action, PythonAction):
            environment = self._own  # only a worker host can give a bundle its own working directory and modules
        if environment is None:
            if self._is_server and (namespace := namespace_of(assignment.run_id)) != DEFAULT_NAMESPACE:
                return self._hosts.configured_worker(namespace)
            return self._worker
        return self._hosts.worker_for(root_run_id(assignment.run_id), route.flow, environment)

    def cancel(self, key: StepKey, token: int) -> None:
        if waiting := self._waiting.pop((key, token), None):
            _, assignment, settle = waiting
            trio.lowlevel.current_trio_token().run_sync_soon(settle, assignment, Outcome("cancelled"))
        self._jobs.cancel(key, token)
        for worker in self._workers():
            worker.cancel(key, token)

    def limit_slots(self, count: int | None) -> None:
        self._worker.limit_slots(count)
        self._hosts.limit_slots(count)

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return [note for worker in self._workers() for note in worker.progress(run_no)] + self._jobs.progress(run_no)

    def _workers(self) -> tuple[AttemptRunner, ...]:
        return (self._worker, *self._hosts)


def _explain_import_error(settle: Settle, warning: str, assignment: Assignment, outcome: Outcome) -> None:
    """Add the warning to an import error, or to any failure of a Python command, whose exception is not known."""
    error, action = outcome.error, assignment.node.action
    is_python_command = not isinstance(action, PythonAction) and re.search(r"python|\.py\b", repr(action))
    if error and (is_python_command or re.search("ImportError|ModuleNotFoundError", error.type + error.title)):
        outcome = replace(outcome, error=evolve(error, detail=f"{error.detail}\n{warning}".lstrip("\n")))
    settle(assignment, outcome)


async def _kill_group(process: trio.Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()
