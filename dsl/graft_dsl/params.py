"""Validation and conversion of user-supplied params."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any

import msgspec

from graft.errors import InvalidParams
from graft.plan import Param, Plan
from graft.plan.params import limit_problems
from graft.plan.types import convert, render_type
from graft_dsl.suggest import closest, format_names, quoted


def coerce_params(
    flow: Plan | Iterable[Param], raw: Mapping[str, Any], *, from_text: bool | Container[str] = True
) -> dict[str, Any]:
    """Convert `raw` to the declared param types and fill in defaults.

    Args:
        flow: A plan, or its param declarations.
        raw: Command-line strings or typed values, by param name.
        from_text: Whether strings come from a command line, or the names of those that do. There, `null` is null for an
            optional param, and a string for an `any` param is parsed as JSON if possible.

    Raises:
        InvalidParams: With every missing, unknown or invalid param.
    """
    params = {param.name: param for param in (flow.root.params if isinstance(flow, Plan) else flow)}
    problems = [_unknown_param_message(name, params) for name in raw if name not in params]
    values: dict[str, Any] = {}
    for name, param in params.items():
        if name in raw:
            is_text = from_text if isinstance(from_text, bool) else name in from_text
            value, violations = _coerce(param, raw[name], is_text)
            values[name] = value
            problems += violations
        elif param.default is not None:
            values[name] = msgspec.json.decode(param.default)
        elif param.is_required:
            doc = f": {param.doc}" if param.doc else ""
            problems.append(f"`{name}` is missing ({render_type(param.type)}){doc}")
    if problems:
        name = f"the flow {quoted(flow.name)}" if isinstance(flow, Plan) else "the flow"
        head = f"{name} cannot start with these params"
        raise InvalidParams("\n".join([f"{head}:", *(f"  - {problem}" for problem in problems)]))
    return values


def _unknown_param_message(name: str, params: Mapping[str, Param]) -> str:
    guess = closest(name, params)
    if guess:
        return f"unknown param {quoted(name)}; did you mean `{guess}`?"
    known = f"the params are {format_names(params, 'and')}" if params else "the flow has none"
    return f"unknown param {quoted(name)}; {known}"


def _coerce(param: Param, raw: Any, from_text: bool) -> tuple[Any, list[str]]:
    try:
        value = convert(param.type, raw, from_text=from_text and isinstance(raw, str))
    except ValueError as error:
        reason = "the value has the wrong type" if param.secret else str(error)
        return None, [f"`{param.name}`: {reason}"]
    return value, [f"`{param.name}`: {problem}" for problem in _check_constraints(param, value)]


def _check_constraints(param: Param, value: Any) -> list[str]:
    violations = limit_problems(param, value)
    return ["the value violates its constraints"] if violations and param.secret else violations
