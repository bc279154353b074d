"""The links between an app, its flows and its tasks, for the packages that do not import the language."""

from __future__ import annotations

from typing import Any

from graft_dsl.python.app_tasks import as_flow
from graft_dsl.python.steps import FlowFunction

__all__ = ["as_app", "as_flow"]


def as_app(value: Any) -> Any:
    """Return the app of a flow, and anything else as it is, without evaluating a lazy object."""
    return value.app if issubclass(type(value), FlowFunction) else value
