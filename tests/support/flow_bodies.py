"""Python flows that are given as the body of their function, compiled and simulated in this process."""

from __future__ import annotations

from pathlib import Path
from textwrap import dedent, indent
from uuid import uuid4

from graft.errors import InvalidFlow
from graft.plan.sim_settings import Expectation
from graft.sim.flow.cases import run_case
from graft_dsl import Diagnostic
from tests.support.python_flows import compile_python

HEAD = """
import functools, json, graft
from contextlib import contextmanager
from datetime import date, timedelta
from typing import Any
from graft import *

@flow
def echo(first, second: Any = "-"):
    return value(template("{}:{}", first, second))
"""


def write_flow(directory: Path, body: str, *, head: str = "", params: str = "", keys: str = "") -> str:
    """Write a module with a flow, and return the flow's name."""
    path = directory / f"flow_{uuid4().hex}.py"
    path.write_text(f"{HEAD}{dedent(head)}\n@flow({keys})\ndef main({params}):\n{indent(dedent(body), '    ')}\n")
    return f"{path}:main"


def diagnostics_of(target: str) -> tuple[Diagnostic, ...]:
    try:
        return compile_python(target).warnings
    except InvalidFlow as error:
        return error.diagnostics


def simulate_without_warnings(target: str, allowed: tuple[str, ...] = ()):
    """Run a flow on the simulated engine. Tasks and commands are mocked, but expressions are real."""
    compiled = compile_python(target)
    assert [warning for warning in compiled.warnings if warning.code not in allowed] == []
    return run_case(compiled.plan, compiled.simulation, Expectation())
