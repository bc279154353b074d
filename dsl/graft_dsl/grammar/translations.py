"""Hints that rewrite another tool's key and value in Graft's syntax.

Complex values are replaced by a placeholder.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

from graft_dsl.grammar.foreign_syntax import FINALLY_HEADER, TEARDOWN

MAX_TEXT = 60  # longer values are not echoed
_NODES, _COMMAND, _CONDITION, _OPPOSITE = '["NODE"]', '"COMMAND"', '"CONDITION"', '"not CONDITION"'

_STATUS_FUNCTION = re.compile(r"(?:\$\{\{)?\s*(always|failure|success|cancelled)\(\)\s*(?:\}\})?")
STATUS_FUNCTIONS: dict[str, str] = {
    "always": f'{TEARDOWN}; or set `join = "all_done"` here and `on_failure = "continue"` on the dependencies',
    "failure": f"use `catch` to handle a node's failure, or test `run.status` in a node under {FINALLY_HEADER}",
    "success": "remove it: by default a node starts only if no dependency failed",
    "cancelled": f"put the node under {FINALLY_HEADER}, with `when = \"run.status == 'cancelled'\"` and no `needs`",
}
"""Hints for the status functions of GitHub Actions."""

_JOINS = {
    "all_success": "all_succeeded",
    "all_done": "all_done",
    "always": "all_done",
    "one_failed": "any_failed",
    "one_success": "any_succeeded",
    "none_failed": "none_failed",
    "none_failed_min_one_success": "none_failed",
}
"""Airflow's trigger rules."""


def _format_string(value: Any) -> str | None:
    """Format a short, single-line string as TOML. Return None for anything else."""
    simple = isinstance(value, str) and value.strip() and value.isprintable() and len(value) <= MAX_TEXT
    return json.dumps(value, ensure_ascii=False) if simple else None


def _format_strings(value: Any) -> str | None:
    shown = [_format_string(item) for item in value] if isinstance(value, (list, dict)) else [_format_string(value)]
    words = [item for item in shown if item is not None]
    return f"[{', '.join(words)}]" if words and len(words) == len(shown) <= 8 else None


def _number(value: Any) -> int | float | None:
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,6}", value.strip()):
        return int(value)
    return value if isinstance(value, (int, float)) and not isinstance(value, bool) and 0 <= value < 1e6 else None


def _needs(value: Any) -> str:
    return f"needs = {_format_strings(value) or _NODES}"


def _command(value: Any) -> str:
    words = _format_strings(value) if isinstance(value, list) else None
    return f"exec = {words}, or `run` with a shell command" if words else format_run(value)


def format_run(command: Any) -> str:
    """Format the `run` key for a shell command."""
    return f"run = {_format_string(command) or _COMMAND}"


def _when(value: Any) -> str:
    match = _STATUS_FUNCTION.fullmatch(value) if isinstance(value, str) else None
    return STATUS_FUNCTIONS[match[1]] if match else f"when = {_format_string(value) or _CONDITION}"


def _unless(value: Any) -> str:
    opposite = _format_string(f"not ({value})") if isinstance(value, str) else None
    return f"when = {opposite or _OPPOSITE}"


def _retries(value: Any) -> str:
    """Convert a retry count to an attempt count."""
    number = _number(value)
    return f"retry = {{ attempts = {'…' if number is None else int(number) + 1} }}, which includes the first attempt"


def _attempts(value: Any) -> str:
    number = _number(value)
    return f"retry = {{ attempts = {'…' if number is None else int(number)} }}"


def _contained(value: Any) -> str:
    return f'on_failure = "{"fail" if value is False else "continue"}"'


def _join(value: Any) -> str:
    return f'join = "{_JOINS.get(value, "RULE") if isinstance(value, str) else "RULE"}"'


def _duration(unit: str, form: str) -> Callable[[Any], str]:
    def translate(value: Any) -> str:
        number = _number(value)
        return form.format(f'"{"…" if number is None else f"{number:g}"}{unit}"')

    return translate


def _executor(value: Any) -> str:
    return f"executor = {_format_string(value) or '…'}"


TRANSLATIONS: dict[str, Callable[[Any], str]] = {
    "retries": _retries,
    "max_retries": _retries,
    "max_attempts": _attempts,
    "retry_delay": _duration("s", "retry = {{ initial = {} }}"),
    "cmd": _command,
    "cmds": lambda value: "use `run`, with one command per line of a multi-line string",
    "command": _command,
    "continue_on_error": _contained,
    "allow_failure": _contained,
    "ignore_error": _contained,
    "timeout_seconds": _duration("s", "timeout = {}"),
    "timeout_minutes": _duration("m", "timeout = {}"),
    "depends_on": _needs,
    "deps": _needs,
    "upstream": _needs,
    "if": _when,
    "unless": _unless,
    "trigger_rule": _join,
    "isolation": _executor,
}
"""Keys in `SYNONYMS` whose value also needs translating."""
