"""Flows written in Python: the names that authors import from `graft`.

::

    recording    what the flow function did     documents   that as the document of a flow file
    references   values of a later time         sources     from a path of it to the author's line
    steps, verbs what an author calls           building    all of it, and what went wrong meanwhile

A flow function runs once, when the flow is compiled. What it did becomes the document that the same flow has as a file;
from there on both are one.
"""

from graft_dsl.python.references import expression, fn, index, item, state, template
from graft_dsl.python.steps import Planned, error_of, errors_of, flow, repeat, status_of, task
from graft_dsl.python.verbs import (
    Param,
    Retry,
    approval,
    exec_,
    fail,
    finally_,
    http,
    scope,
    secret,
    shell,
    signal,
    sleep,
    until,
    value,
)

__all__ = [
    "Param",
    "Planned",
    "Retry",
    "approval",
    "error_of",
    "errors_of",
    "exec_",
    "expression",
    "fail",
    "finally_",
    "flow",
    "fn",
    "http",
    "index",
    "item",
    "repeat",
    "scope",
    "secret",
    "shell",
    "signal",
    "sleep",
    "state",
    "status_of",
    "task",
    "template",
    "until",
    "value",
]
