"""Descriptions of params, from which a front end builds a form."""

from __future__ import annotations

import json
from typing import Any

from attrs import frozen

from graft.plan import Param
from graft.plan.types import head, render_type, required


@frozen
class ParamView:
    """A flow param or an approval field.

    Attributes:
        type: Its type as written in a flow, such as `list[int]`.
        kind: The outermost type, which selects the input: `string`, `int`, `float`, `bool`, `date`, `datetime`,
            `duration`, `bytes`, `enum`, `list`, `table`, `record`, `union`, `none` or `any`.
        required: True if it has no default.
        nullable: True if it accepts null.
        default: Its default. It is null for a required or secret param.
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


def param_view(param: Param) -> ParamView:
    inner = required(param.type)
    return ParamView(
        name=param.name,
        type=render_type(param.type),
        kind=head(inner),
        required=param.default is None,
        nullable=head(param.type) in ("optional", "any", "none"),
        default=None if param.default is None or param.secret else json.loads(param.default),
        doc=param.doc,
        choices=param.values or (inner[1] if head(inner) == "enum" else ()),
        pattern=param.pattern,
        min=param.min,
        max=param.max,
        secret=param.secret,
    )
