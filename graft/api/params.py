"""Descriptions of params, from which a front end builds a form."""

from __future__ import annotations

import json
import re
from typing import Any, Final

from attrs import evolve, frozen

from graft.api.runs import RunView
from graft.plan import Param, Plan
from graft.plan.param_types import param_types
from graft.plan.quantities import render_measure
from graft.plan.types import head, render_type, required

# What a summarized view has in place of a large or opaque value. Ordinary text can match too, which is harmless.
_SUMMARY: Final = re.compile(r"<[^<>]+>")


@frozen
class ParamView:
    """A flow param or an approval field.

    Attributes:
        type: Its type as written in a flow, such as `list[int]`, or the Python type of a string, such as `Decimal`.
        kind: The outermost type, which selects the input: `string`, `int`, `float`, `bool`, `date`, `datetime`,
            `duration`, `bytes`, `enum`, `list`, `table`, `record`, `union`, `none` or `any`.
        required: True if it has no default.
        nullable: True if it accepts null.
        default: Its default. It is null for a required or secret param.
        default_text: The default of a duration or a size with its unit, such as `10MiB`. Otherwise "".
        choices: The allowed values, if they are restricted.
    """

    name: str
    type: str
    kind: str
    required: bool
    nullable: bool
    default: Any
    doc: str
    choices: tuple[Any, ...]
    pattern: str | None
    min: float | None
    max: float | None
    secret: bool
    default_text: str = ""


def flow_param_views(plan: Plan) -> tuple[ParamView, ...]:
    """Describe the params of a flow. One that is converted from a string is labelled with its Python type."""
    types = param_types(plan)
    views = []
    for param in plan.root.params:
        view = param_view(param)
        if view.kind == "string" and param.name in types:
            view = evolve(view, type=" | ".join(sorted(types[param.name].names)) + "?" * view.nullable)
        views.append(view)
    return tuple(views)


def param_view(param: Param) -> ParamView:
    inner = required(param.type)
    default = None if param.default is None or param.secret else json.loads(param.default)
    return ParamView(
        name=param.name,
        type=render_type(param.type),
        kind=head(inner),
        required=param.is_required,
        nullable=head(param.type) in ("optional", "any", "none"),
        default=default,
        doc=param.doc,
        choices=param.values or (inner[1] if head(inner) == "enum" else ()),
        pattern=param.pattern,
        min=param.min,
        max=param.max,
        secret=param.secret,
        default_text=render_measure(inner, default) if default and inner in ("duration", "bytes") else "",
    )


@frozen
class RunParams:
    """The params of a run, as a start takes them. `omitted` names those that are secret, very large, or not JSON.

    `texts` has the JSON of each value, for a client whose parser would change it, as JavaScript's does with `1.0`.
    """

    values: dict[str, Any]
    omitted: tuple[str, ...]
    texts: dict[str, str]


def reusable_params(run: RunView) -> RunParams:
    """Select the params that a summarized view has in full."""
    declared, values = {param.name: param for param in run.plan.root.params}, {}
    for name, value in run.params.items():
        is_summary = isinstance(value, str) and _SUMMARY.fullmatch(value)
        if name in declared and not (declared[name].secret or is_summary):
            values[name] = value
    texts = {name: json.dumps(value, ensure_ascii=False, separators=(",", ":")) for name, value in values.items()}
    return RunParams(values, tuple(name for name in run.params if name not in values), texts)
