"""Evaluation of the templates in `artifacts`, and in the `output_path` of several files."""

from __future__ import annotations

import glob
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from graft.plan import Tree
from graft.plan.artifacts import below_scratch
from graft.plan.tags import displayed
from graft.plan.types import kind
from graft.worker.failures import StepFailure
from graft.worker.files.access import is_os_safe, relative_if_inside


def evaluate_pattern(pattern: str | Tree, evaluate: Callable[[Tree], Any], directory: Path, key: str) -> str:
    """Return a glob pattern in which interpolated values match only themselves. Raises StepFailure."""
    if isinstance(pattern, str):
        return pattern
    text = ""
    for part in pattern[1:] if pattern[0] == "format" else (pattern,):
        if part[0] == "const" and isinstance(part[1], str):
            text += part[1]
        else:
            text += _escape(evaluate(part), key)
    if not text or not is_os_safe(text):
        raise StepFailure("expression", f"`{key}` must be a path, got {text!r}")
    text = relative_if_inside(text, directory)
    if os.path.isabs(below_scratch(text) or text) or os.pardir in text.split("/"):
        title = f"`{key}` is outside the step's working directory: {text}"
        raise StepFailure("expression", title, "use a relative path without `..`")
    return text


def written_part(pattern: str | Tree) -> str:
    """Return the components of a pattern that precede its first interpolated value."""
    if isinstance(pattern, str):
        return pattern
    match pattern:
        case ("format", ("const", str(text)), *_):
            return os.path.dirname(text)
    return ""


def _escape(value: Any, key: str) -> str:
    value = displayed(value)
    if not isinstance(value, (str, int, float)):
        raise StepFailure("expression", f"a value in `{key}` must be a string or a number, got {kind(value)}")
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    # Escaping the dollar sign keeps a value from naming the scratch directory.
    return glob.escape(text).replace("$", "[$]")
