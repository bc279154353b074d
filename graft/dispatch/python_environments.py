"""Routing of attempts to the interpreter that has the dependencies of their flow (see `graft.usercode.environments`).

An environment is selected once per generation of a run, once per version on shared hosts, or once for all the flow
objects that descend from a local run, and attempts wait for that. Builds run in a subprocess with the user and
variables of the steps, because installing a package can execute its code.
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
from attrs import Factory, define, evolve
from msgspec.structs import replace

from graft.api.bundles import split_base
from graft.dispatch.jobs.service import JobService
from graft.dispatch.stages import Attempt, Stage, Wait
from graft.engine.driver.host import AttemptRunner, Host
from graft.engine.records import Run
from graft.errors import UsageError
from graft.namespaces import namespace_of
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
from graft.utilities.caches import BoundedDict
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.environment import host_environment, resolve_user
from graft.worker.hosts.groups import HostKey
from graft.worker.hosts.pool import HostedWorker, sharing_of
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
    activation: dict[str, str] = Factory(dict)  # what `for_commands` adds to the variables of this process
    digest: str = ""
    warning: str = ""  # why the declared environment is not used
    error: UsageError | None = None
    selected: trio.Event | None = None  # while a selection is in progress
    for_jobs: CallerEnvironment | None = None  # that of the default worker, once a job needs it
    directory: bytes = b""  # for Python steps, if it is not that of their environment


class PythonEnvironments(Stage):
    """The last stage, which selects an attempt's interpreter and variables, and hence its worker.

    `worker` runs attempts in this process, and is None on a server. `own` is the environment of this process's command.
    """

    def __init__(
        self,
        host: Host,
        hosts: HostedWorker,
        jobs: JobService,
        nursery: trio.Nursery,
        worker: AttemptRunner | None,
        own: CallerEnvironment | None,
    ) -> None:
        self._host, self._hosts, self._jobs, self._nursery = host, hosts, jobs, nursery
        self._worker, self._own, self._is_server = worker, own, worker is None
        self._routes = BoundedDict[object, _Route](limit=MAX_ROUTES)  # by run number, or by what several runs share
        self._selecting: dict[object, tuple[trio.Event, list[_Route]]] = {}  # equal selections in progress are shared
        self._own_code: bytes | None = None  # the pinned code of this process's Python steps, once it has run one
        self._builds = trio.CapacityLimiter(MAX_BUILDS)

    def prepare(self, attempt: Attempt) -> Wait | None:
        assignment = attempt.assignment
        caller = attempt.caller
        run = self._host.engine.state.runs.get(assignment.key[0])
        if assignment.trial_base is not None:
            run = replace(self._host.values.run(assignment.key[0]), base=assignment.trial_base)
        if isinstance(attempt.awaited, _Route):
            # It keeps the route that it has waited for. `_route` would discard a failed one, and select again.
            route = attempt.awaited
            attempt.awaited = None
        elif run is None or not isinstance(assignment.node.action, (PythonAction, RunAction, ExecAction)):
            route = _Route(None, "" if run is None else f"{run.base}/{run.name}", caller, caller, caller)
        else:
            route = self._route(run, assignment, caller)
        if route.selected is not None:
            attempt.awaited = route
            return Wait(partial(_wait_for_selection, route, route.selected, assignment))

        route.directory = attempt.directory or route.directory
        if assignment.is_call and not (assignment.workspace.bundle or isinstance(assignment.node.action, PythonAction)):
            directory = attempt.directory or (caller or self._own or CallerEnvironment.capture()).directory
            attempt.assignment = _moved_to(assignment, directory) if os.path.isdir(directory) else assignment
        self._apply(route, attempt)
        return None

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome:
        """Add the warning to an import error, or to any failure of a Python command, whose exception is not known."""
        error, action = outcome.error, attempt.assignment.node.action
        if error is None or not attempt.warning:
            return outcome
        is_python_command = not isinstance(action, PythonAction) and re.search(r"python|\.py\b", repr(action))
        if is_python_command or re.search("ImportError|ModuleNotFoundError", error.type + error.title):
            return replace(outcome, error=evolve(error, detail=f"{error.detail}\n{attempt.warning}".lstrip("\n")))
        return outcome

    def _route(self, run: Run, assignment: Assignment, caller: CallerEnvironment | None) -> _Route:
        """Return the cached route of a run, or else a new one, whose selection may still be in progress."""
        scope: object = run.no
        version: object = (run.generation, run.plan, run.base)
        if assignment.workspace.is_read_only and caller is None and run.generation <= 1:  # a retry selects again
            scope = (assignment.workspace.bundle, run.base)
            version = assignment.workspace.since_ns
        elif run.has_starter_code and not assignment.workspace.bundle and run.generation <= 1:
            # A selection may take a subprocess, so the runs that descend from one start share it.
            scope = (run.origin, run.base)
            version = None
        route = self._routes.get(scope)
        is_current = route and route.version == version and route.caller is caller and route.error is None
        if route and is_current and (route.for_python is None or os.path.exists(route.for_python.interpreter)):
            return route

        route = self._routes[scope] = _Route(version, f"{run.base}/{run.name}", caller, caller, caller)
        if is_switched_off(os.environb if caller is None else caller.variables):
            return route
        namespace = namespace_of(run.id)
        if not self._hosts.settings.policy(namespace).runs_locally:
            return route
        if (declaration := self._declaration(run, assignment)) is not None:
            key = (namespace, run.base, repr(declaration.header), id(caller))
            if key not in self._selecting:
                self._selecting[key] = trio.Event(), []
                self._nursery.start_soon(self._complete_routes, key, namespace, declaration, caller)
            route.selected, routes = self._selecting[key]
            routes.append(route)
        return route

    def _declaration(self, run: Run, assignment: Assignment) -> Declaration | None:
        if bundled := split_base(run.base):
            top = Path(os.fsdecode(assignment.workspace.bundle))
            return find_in_bundle(top, top / bundled[1], bundled[0])
        return find_declaration(Path(base_directory(run.base)), base_file(run.base))

    async def _complete_routes(
        self, key: object, namespace: str, declaration: Declaration, caller: CallerEnvironment | None
    ) -> None:
        """Complete the routes that wait for a selection."""
        done, routes = self._selecting[key]
        origin, settings = caller or self._default_environment(namespace), self._hosts.settings.for_namespace(namespace)
        is_member = self._is_server and caller is None and os.environ.get(SWITCH) != AUTOMATIC
        try:
            selected = await self._select(declaration, origin, settings, not is_member or settings.builds_environments)
        except UsageError as error:
            for route in routes:
                route.error = error
        else:
            if selected.warning and self._is_server:  # a command warns when it compiles the flow
                log.warning("%s", selected.warning)
            activated = replace(origin, variables=selected.activate(origin.variables))
            if selected.interpreter:
                activated = replace(activated, interpreter=os.fsencode(selected.interpreter), import_path=())
            changed = activated.variables.items() - origin.variables.items()
            for route in routes:
                if caller is None and not self._is_server:
                    route.activation = {os.fsdecode(name): os.fsdecode(value) for name, value in sorted(changed)}
                route.digest, route.flow = selected.digest, f"{route.flow}/{selected.digest}"
                route.warning = selected.warning
                if activated != origin:
                    route.for_commands = activated
                    route.for_python = activated if selected.interpreter or caller else None
        del self._selecting[key]
        for route in routes:
            route.selected = None
        done.set()

    def _default_environment(self, namespace: str) -> CallerEnvironment:
        own, settings = CallerEnvironment.capture(), self._hosts.settings.for_namespace(namespace)
        if not self._is_server:
            return own
        variables = host_environment(os.environ, settings.pass_environment, settings.environment, None)
        return replace(own, variables=variables)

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

        prefixes = ("UV_", "XDG_CACHE_HOME", DIRECTORY_VARIABLE)
        variables = {name: value for name, value in os.environ.items() if name.startswith(prefixes)}
        variables |= {os.fsdecode(name): os.fsdecode(value) for name, value in origin.variables.items()}
        options: dict[str, Any] = {"env": variables, "cwd": origin.host_directory(), "start_new_session": True}
        command: Sequence[str] = origin.host_command("graft.usercode.environments")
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

    def _apply(self, route: _Route, attempt: Attempt) -> None:
        assignment, attempt.warning = attempt.assignment, route.warning
        if route.digest:
            assignment = replace(assignment, workspace=replace(assignment.workspace, packages=route.digest))
        if route.directory and (route.for_python is None or route.for_python.directory != route.directory):
            origin = route.for_python or self._default_environment(namespace_of(assignment.run_id))
            route.for_python = replace(origin, directory=route.directory)
        is_python = isinstance(assignment.node.action, PythonAction)
        environment = for_host = route.for_python if is_python else route.for_commands
        if route.activation and not (is_python or assignment.workspace.is_read_only):
            # A command needs only the variables. A host would take time to start, and has no receipts.
            assignment = replace(assignment, activation=route.activation)
            for_host = None
        attempt.assignment, attempt.start = assignment, partial(self._start_here, route, for_host)
        if assignment.job is not None:
            route.for_jobs = route.for_jobs or self._default_environment(namespace_of(assignment.run_id))
            is_local = route.caller is not None or not self._is_server
            start_job, environment = self._jobs.runner().start, environment or route.for_jobs
            attempt.start = partial(start_job, environment=environment, local=attempt.start, is_local=is_local)

    def _start_here(
        self, route: _Route, environment: CallerEnvironment | None, assignment: Assignment, settle: Settle
    ) -> None:
        """Start an attempt in this process if that has the right environment, and otherwise in a host."""
        namespace, workspace = namespace_of(assignment.run_id), assignment.workspace
        is_python = isinstance(assignment.node.action, PythonAction)
        if environment is None and self._worker is not None:
            if workspace.is_read_only:
                environment = self._own or self._default_environment(namespace)
            elif workspace.bundle and is_python:
                environment = self._own  # only a host can give a bundle its own working directory and modules
            elif is_python and not self._claim_own_worker(workspace.code):
                environment = self._own or self._default_environment(namespace)
            if environment is None:
                self._worker.start(assignment, settle)
                return
        code = str(assignment.base) if workspace.is_read_only else "" if environment is None else route.flow
        code += os.fsdecode(workspace.code) if is_python else ""
        self._hosts.start(assignment, settle, HostKey(sharing_of(assignment), namespace, environment, code))

    def _claim_own_worker(self, code: bytes) -> bool:
        """Return whether this process may import some pinned code, or none. It keeps the first that it is given."""
        if self._own_code is None:
            self._own_code = code
        return self._own_code == code


def _moved_to(assignment: Assignment, directory: bytes) -> Assignment:
    """Resolve a step's relative paths, except those of its secrets, against the directory of the run's Python steps."""
    secrets = {
        name: evolve(secret, ref=str(assignment.base / secret.ref)) if secret.source == "file" else secret
        for name, secret in assignment.secrets.items()
    }
    return replace(assignment, base=Path(os.fsdecode(directory)), secrets=secrets)


async def _wait_for_selection(route: _Route, selected: trio.Event, assignment: Assignment) -> Outcome | None:
    await selected.wait()
    if (error := route.error) is None:
        return None
    record = ErrorRecord("python.ImportError", error.message, error.hint or "", assignment.path, assignment.attempt)
    return Outcome("failed", error=record)


async def _kill_group(process: trio.Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()
