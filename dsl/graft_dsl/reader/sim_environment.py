"""The checks for the `[sim]` keys that concern real tasks: `http`, `setup`, `snapshot` and `ignore`."""

from __future__ import annotations

import re

from graft.plan.sim_settings import HttpRoute, TaskEnvironment
from graft_dsl.declarations import FlowDecl
from graft_dsl.diagnostics import At
from graft_dsl.suggest import quoted

_PREFIX = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:[0-9]+)?(/[^\s?#*]*)?")
_TARGET = re.compile(r"[\w.-]+:[\w.]+")


def check_environment(flow: FlowDecl) -> None:
    for key in ("setup", "snapshot"):
        _check_target(flow, flow.sim.get(key), ("sim", key))
    for prefix, route in flow.sim.get("http", {}).items():
        at = ("sim", "http", prefix)
        if not _PREFIX.fullmatch(prefix):
            example = 'a URL without a query or wildcards, such as "https://api.example/v1"'
            flow.report.error("GR014", f"{quoted(prefix)} is not a URL prefix", at, part="key", expected=example)
        if len(route) != 1 and flow.sim["knows_models"]:
            flow.report.error("GR023", "a route needs exactly one of `model`, `recording` and `app`", at, part="key")
        _check_target(flow, route.get("app"), (*at, "app"))
    for name, mock in flow.sim.get("mock", {}).items():
        if mock.get("real") and mock.get("model") in routed_models(flow):
            text = f"the model would receive both the call of {quoted(name)} and its requests"
            hint = "remove this `model`: `[sim.http]` already routes requests to it"
            flow.report.error("GR023", text, ("sim", "mock", name, "model"), part="key", suggestion=hint)


def _check_target(flow: FlowDecl, target: str | None, at: At) -> None:
    if target is not None and not _TARGET.fullmatch(target):
        flow.report.error("GR014", f"{quoted(target)} is not an import path", at, expected='"module:name"')


def routed_models(flow: FlowDecl) -> list[str]:
    return [route["model"] for route in flow.sim.get("http", {}).values() if "model" in route]


def build_environment(flow: FlowDecl) -> TaskEnvironment:
    sim = flow.sim
    routes = tuple(HttpRoute(prefix, **route) for prefix, route in sim.get("http", {}).items())
    return TaskEnvironment(routes, sim.get("setup", ""), sim.get("snapshot", ""), tuple(sim.get("ignore", ())))
