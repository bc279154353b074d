"""The apps that this process has entered, which supply the location of calls that name none."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Final

from attrs import evolve, frozen

from graft.app.location import Location
from graft.errors import UsageError
from graft.namespaces import validate_namespace
from graft.sdk.arguments import Data, Server, resolve_location
from graft_dsl.python.steps import FlowFunction


@frozen(eq=False)
class EnteredApp:
    """An app whose worker runs in this process. `is_on_loop` returns whether the caller's thread runs its tasks."""

    name: str
    location: Location
    flows: Mapping[str, FlowFunction]
    is_on_loop: Callable[[], bool]


entered_apps: Final[list[EnteredApp]] = []
os.register_at_fork(after_in_child=entered_apps.clear)


def locate(flow: object, data: Data, server: Server, namespace: str | None) -> tuple[object, Location]:
    """Return a flow and the location of its runs. The name of an entered app's flow is replaced with that flow."""
    is_explicit = data is not None or server is not None
    if isinstance(flow, str) and not is_explicit:
        flow = _entered_flow(flow) or flow
    if not isinstance(flow, FlowFunction) or flow.app is None:
        return flow, resolve_location(data, server, namespace)
    if is_explicit:
        return flow, resolve_location(data, server, flow.app.namespace if namespace is None else namespace)
    return flow, _in_namespace(flow.app.location, namespace)


def _entered_flow(name: str) -> FlowFunction | None:
    apps = {app.name: app for app in entered_apps if name in app.flows}
    if len(apps) > 1:
        raise UsageError(f"the apps {' and '.join(apps)} both have a flow {name}", hint="pass the flow, not its name")
    return next((app.flows[name] for app in apps.values()), None)


def _in_namespace(location: Location, namespace: str | None) -> Location:
    return location if namespace is None else evolve(location, namespace=validate_namespace(namespace))


def search_locations(data: Data, server: Server, namespace: str | None) -> list[Location]:
    """Return the locations in which to look for a run whose flow is unknown."""
    apps = list(entered_apps)
    if data is not None or server is not None or not apps:
        return [resolve_location(data, server, namespace)]
    locations = [_in_namespace(app.location, namespace) for app in apps]
    if tested := [location for location in locations if location.is_temporary]:
        return list(dict.fromkeys(tested))
    default = resolve_location(None, None, namespace)
    if default.is_remote or os.path.isdir(default.data):
        locations.append(default)
    return list(dict.fromkeys(locations))


def apps_at(location: Location) -> list[EnteredApp]:
    """Return the entered apps whose runs are in a location."""
    return [app for app in entered_apps if app.location == location]


def check_may_block(location: Location) -> None:
    """Raise UsageError if blocking this thread would keep an app in `location` from running its tasks."""
    for app in apps_at(location):
        if app.is_on_loop():
            raise UsageError(
                f"this call would block the event loop on which the app {app.name} runs its tasks",
                hint="use `await graft.arun(…)`, or the handle that `astart` or `aget_run` returns",
            )
