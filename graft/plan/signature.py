"""Static information about Python targets."""

from __future__ import annotations

from typing import Any, Protocol

import msgspec

from graft.plan.python_types import ANY, PythonType, ValuePath


class TaskOperand(msgspec.Struct, frozen=True):
    """A part of an argument that `expression` in a function computes with. `path` starts with the parameter's name."""

    path: ValuePath
    expression: str


class Signature(msgspec.Struct, frozen=True):
    """A function's signature. Types are `graft.plan.types` trees, or None if unannotated."""

    params: tuple[tuple[str, Any, bool], ...]  # (name, type, required)
    returns: Any | None
    accepts_any: bool = False  # has **kwargs
    context: str | None = None  # name of the parameter that receives the `Context`
    is_async: bool = False
    doc: str = ""
    python_returns: PythonType = ANY
    untyped_operands: tuple[TaskOperand, ...] = ()
    unpassable: tuple[tuple[str, str], ...] = ()  # a parameter or "return", and a class in it that has no codec
    is_wrapped: bool = False  # `params` are those inside a decorator, which may supply some itself
    task_options: tuple[str, ...] = ()  # those of its `@task` decorator that differ from a node's defaults


class SignatureResolver(Protocol):
    """A callable that imports a target from directory `base`, or raises LookupError naming what is missing."""

    def __call__(self, target: str, base: str) -> Signature: ...
