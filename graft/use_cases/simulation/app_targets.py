"""The arguments of `graft sim` that name an app (`MODULE:APP`), or one of its flows and tasks (`MODULE:APP.NAME`).

Only an import tells whether a variable holds an app, and which flows that has. It may connect to databases, so it
happens in a subprocess that is protected as a simulation would be.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.errors import GraftError, UsageError
from graft.plan.sim_settings import Services
from graft.platform.launcher import python_command
from graft.programs.dag_builder import PythonTarget, python_target
from graft.sim.apps import load_django_project
from graft.sim.flow.steps import task_name
from graft.sim.full.protection import require_confinement, scratch_root
from graft.use_cases.flows.flow_objects import compile_in_process
from graft.use_cases.simulation.app_settings import FILE, AppSettings, table_header
from graft.use_cases.simulation.declarations import services_in_environment, urls_without_drivers
from graft.use_cases.simulation.isolation import call_isolated
from graft.use_cases.simulation.service_literals import names_variable, read_services_of_module
from graft.usercode import importer
from graft.utilities.suggestions import did_you_mean
from graft_dsl import Compiled
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.steps import FlowFunction

_LISTING: Final = f"import sys; from {__name__} import _print_listing; _print_listing(*sys.argv[1:])"
_OWN_TASK: Final = "it runs the tasks of `django.tasks`, which are simulated only where other tasks enqueue them"


@frozen
class AppTarget:
    """A variable that may hold an app. `text` is the `MODULE:APP` that names it."""

    text: str
    variable: PythonTarget
    settings: AppSettings

    @classmethod
    def parse(cls, text: str) -> AppTarget | None:
        """Return the target, or None if the argument has another form. Raises UsageError."""
        variable = python_target(text)
        if variable is None or not variable.name:
            return None
        return cls(text, variable, AppSettings.read(variable.base))

    def services(self) -> Services:
        """Return the services that the settings and the app's own module declare."""
        return self.settings.services(read_services_of_module(self.text) or ())

    def services_to_hide(self) -> Services:
        """Return the services that the import must not reach. A flow in another module could declare any."""
        return tuple(sorted(dict((*services_in_environment(), *self.services())).items()))

    def import_flows(self) -> Mapping[str, FlowFunction] | None:
        """Import the app and return its flows, or None if it is something else. Raises UsageError."""
        from graft.sim.full.imports import importing

        variable = self.variable
        try:
            with redirect_stdout(sys.stderr):
                load_django_project()
                module = importer.import_module(self.text, variable.module, variable.base)
                app: Any = getattr(module, variable.name, None)
                if not hasattr(type(app), "_start_enqueued"):
                    return None
                with importing(self.text):  # A Django app now discovers its modules.
                    return dict(app.flows)
        except importer.TargetProblem as problem:
            raise UsageError(problem.message, hint=problem.hint or None) from None
        except GraftError:
            raise
        except (Exception, SystemExit) as error:
            problem_text = f"could not import {variable.display_name}: {type(error).__name__}: {error}"
            raise UsageError(problem_text, hint=f"see `graft check {self.text}`") from None

    def compile(self, name: str) -> Compiled:
        """Compile one flow or task with its settings, in this process. Raises InvalidFlow or UsageError."""
        from graft.sim.in_process.program import Program

        flows = self.import_flows()
        if flows is None:
            raise UsageError(f"{self.text} is not a `graft.App`")
        if name not in flows:
            hint = did_you_mean(name, flows) or None
            raise UsageError(f"{self.text} has no flow or task `{name}`", hint=hint)
        check_settings(self.settings, flows)
        base = self.variable.base.resolve()
        settings = self.settings.additions(name, self.variable.module)
        compiled = compile_in_process(flows[name], base, Program().target_of, settings)
        missing = dict(set(compiled.simulation.environment.services) - set(self.services()))
        if missing and scratch_root() is not None:
            hint = f"declare it in {FILE}, with `services` in {table_header()}"
            raise UsageError(f"the service {min(missing)} must start before the app is imported", hint=hint)
        return compiled


def check_settings(settings: AppSettings, flows: Mapping[str, FlowFunction]) -> None:
    """Raise UsageError if a table or a shared mock belongs to none of an app's flows."""
    from graft.sim.in_process.program import Program

    settings.check_names(flows)
    if not settings.shared_mocks:
        return
    tasks = [flow.task for flow in flows.values() if isinstance(flow, TaskFlow)]
    functions = [flow.function for flow in flows.values()] + [task.function for task in tasks]
    known = Program().mentioned_names(functions).union(flows, (task.step_name for task in tasks))
    for name in sorted(settings.shared_mocks):
        if not {name, task_name(name)} & known:
            hints = [did_you_mean(name, known), f"a computed name belongs in {table_header('NAME')}"]
            problem = f"{FILE} mocks `{name}` in {table_header()}, but the app has no step of that name"
            raise UsageError(problem, hint="\n".join(filter(None, hints)))


def split_app_flow(flow: str) -> tuple[AppTarget, str] | None:
    """Parse `MODULE:APP.NAME`, or return None for any other FLOW. Raises UsageError."""
    module, _, path = flow.rpartition(":")
    variable, _, name = path.partition(".")
    if not (module and name and variable.isidentifier()) or os.path.exists(flow):
        return None
    app = AppTarget.parse(f"{module}:{variable}")
    return None if app is None else (app, name)


@contextmanager
def shared_start_up(target: str) -> Iterator[None]:
    """Let the sweeps of an app's real tasks that start in the block migrate only once. Raises UsageError."""
    from graft.sim.full.migrations import sharing_migrations
    from graft.sim.services.postgresql.server import lend_server

    app = AppTarget.parse(target)
    assert app is not None, "it has been listed"
    with ExitStack() as stack:
        if "postgresql" in dict(app.services()).values():
            stack.enter_context(lend_server(Path(tempfile.gettempdir())))
        stack.enter_context(sharing_migrations())
        yield


def list_app(target: str, *, is_real: bool) -> dict[str, str] | None:
    """Return an app's flows and tasks, each with the reason to skip it or "". Return None for any other FLOW."""
    if not names_variable(target):
        return None
    try:
        return _list_in_child(target, is_real, os.environ)
    except UsageError:
        # Unlike an app, a flow may need its database's URL without the driver's name: see `database_urls`.
        if is_real and (urls := urls_without_drivers()):
            with suppress(UsageError):
                if _list_in_child(target, is_real, os.environ | urls) is None:
                    return None
        raise


def _list_in_child(target: str, is_real: bool, variables: Mapping[str, str]) -> dict[str, str] | None:
    command = python_command("-c", _LISTING, target, json.dumps([sys.path, is_real]))
    process = subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if not process.stdout:
        output = process.stderr.decode(errors="replace").strip()
        raise UsageError(f"importing {target} exited with status {process.returncode}", hint=output or None)
    result = json.loads(process.stdout)
    if "error" in result:
        raise UsageError(result["error"], hint=result["hint"])
    flows: dict[str, str] | None = result["flows"]
    return flows


def _print_listing(target: str, arguments: str) -> None:
    from graft.sim.full.imports import confined_imports

    import_path, is_real = json.loads(arguments)
    sys.path[:] = import_path
    output = os.dup(1)
    os.dup2(2, 1)  # Modules may print.
    result: dict[str, Any]
    with ExitStack() as stack, open(output, "w") as stream:
        try:
            app = AppTarget.parse(target)
            assert app is not None, "it names a variable"
            if is_real:
                stack.enter_context(confined_imports(owns_process=True, services=app.services()))
                require_confinement()
            result = {"flows": call_isolated(app.services_to_hide(), partial(_reasons_to_skip, app))}
        except GraftError as error:
            result = {"error": error.message, "hint": error.hint}
        json.dump(result, stream)


def _reasons_to_skip(app: AppTarget) -> dict[str, str] | None:
    flows = app.import_flows()
    if flows is None:
        return None
    check_settings(app.settings, flows)
    reasons = dict.fromkeys(flows, "")
    for name, flow in flows.items():
        if app.settings.is_skipped(name):
            reasons[name] = f"it has `skip` in {FILE}"
        elif flow.function.__module__.startswith("graft."):
            reasons[name] = _OWN_TASK
    return reasons
