"""The flows of apps, when they are named as a file or a module and so are imported in a subprocess."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from graft.errors import GraftError, UsageError
from graft.plan import Plan
from graft.plan.apps import app_base
from graft.use_cases.connections.location import LocationArguments

if TYPE_CHECKING:
    from graft.programs.dag_builder import PythonTarget
    from graft.usercode.forked_resolver import ForkedResolver
    from graft_dsl import Compiled


@frozen
class AppFlow:
    """An app's flow as it is submitted to its workers. Its plan names functions as they look them up."""

    plan: Plan
    base: Path
    location_arguments: LocationArguments


def refuse_app_flow(compiled: Compiled) -> None:
    """Raise UsageError if a flow that is about to be stored with its code belongs to an app."""
    if app := compiled.app:
        raise UsageError(
            f"the flow {compiled.plan.name} belongs to the app {app}, whose workers have its code",
            hint="entering the app registers its flows, schedules and triggers: "
            "start your service, or `graft worker MODULE:app`",
        )


def describe_app_flow(target: PythonTarget, name: str, resolver: ForkedResolver) -> AppFlow:
    """Compile the flow `name` for its app, in the process that has imported `target`. Raises UsageError."""
    result = resolver.call(_describe_or_error, target, name, description="compiling it for its app")
    if isinstance(result, GraftError):
        raise result
    return result


def _describe_or_error(target: PythonTarget, name: str) -> AppFlow | GraftError:
    from graft.use_cases.flows.flow_objects import compile_object
    from graft.usercode.importer import import_module
    from graft_dsl.python.steps import FlowFunction

    module = import_module(target.display_name, target.module, target.base)
    candidates = [getattr(module, target.name)] if target.name else vars(module).values()
    flows = (flow for flow in candidates if isinstance(flow, FlowFunction))
    flow, app = next((flow, flow.app) for flow in flows if flow.app and flow.app.flows.get(name) is flow)
    try:
        plan = compile_object(flow).plan
    except GraftError as error:
        return error
    is_package_file = target.display_name.endswith(".py") and (target.base / "__init__.py").is_file()
    if is_package_file and (plan.hooks or not flow.is_async):  # Otherwise the plan names no module.
        hint = f"write PACKAGE.{target.module}:{flow.function.__name__}, as its workers import it, or just {name}"
        return UsageError(f"{target.display_name} is part of a package, and defines a flow of an app", hint=hint)
    return AppFlow(plan, Path(app_base(app.name, app.release)), app._location_arguments)
