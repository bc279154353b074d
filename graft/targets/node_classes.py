"""Class nodes: `python = "shop.agents:Planner"` names a class with a method `execute`, which does the work of the step.

Each attempt makes an object of the class, asks its `can_start`, if it has one, and calls `execute`. Both methods take
what they want of `ctx`, `state` and `config`: the context of the attempt, what the steps of the flow keep together, and
what the node has in `with`. If `config` is annotated with a class that has fields, these are the arguments of the node.
"""

from __future__ import annotations

import functools
import inspect
import typing
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from graft.targets.annotations import class_fields
from graft.targets.skip import CannotStart
from graft.targets.targets import TargetProblem

ROLES: Final = ("ctx", "state", "config")
SAYS_NO: Final = "`can_start` says no"


class NodeMethod(msgspec.Struct, frozen=True):
    """A method of a class node. `takes`: its parameters, each with what it is for, one of `ROLES`."""

    takes: Mapping[str, str]
    annotations: Mapping[str, Any]  # by role; `return` is that of the result
    is_async: bool

    def arguments(self, given: Mapping[str, Any]) -> dict[str, Any]:
        return {name: given[role] for name, role in self.takes.items()}


class NodeClass(msgspec.Struct, frozen=True):
    """A class node, called like a function with what `roles` says. `can_start` is None where the class has none."""

    cls: type[Any]
    execute: NodeMethod
    can_start: NodeMethod | None

    @property
    def roles(self) -> frozenset[str]:
        """What its methods take."""
        methods = (self.execute,) if self.can_start is None else (self.execute, self.can_start)
        return frozenset(role for method in methods for role in method.takes.values())

    def annotation(self, role: str) -> Any:
        """What either method says of one of its parameters."""
        asked = {} if self.can_start is None else self.can_start.annotations
        return self.execute.annotations.get(role, asked.get(role, inspect.Parameter.empty))

    def __call__(self, **given: Any) -> Any:
        node = self.cls()
        if self.can_start is not None:
            check_answer(node.can_start(**self.can_start.arguments(given)))
        return node.execute(**self.execute.arguments(given))

    async def call_async(self, **given: Any) -> Any:
        node = self.cls()
        if self.can_start is not None:
            answer = node.can_start(**self.can_start.arguments(given))
            check_answer(await answer if inspect.isawaitable(answer) else answer)
        return await node.execute(**self.execute.arguments(given))


def check_answer(answer: object) -> None:
    """Raise CannotStart if `can_start` said no: `False`, or a text that says why not."""
    if answer is True:
        return
    if answer is False or isinstance(answer, str):
        raise CannotStart(answer or SAYS_NO)
    raise TypeError(f"`can_start` returned {answer!r:.100}: expected True, False, or a text that says why not")


def inspect_class(target: str, cls: type[Any]) -> NodeClass:
    """Raises TargetProblem for a class that is no node."""
    if not callable(getattr(cls, "execute", None)):
        hint = "a class node has `async def execute(self, ctx, state, config)`"
        raise _problem(f"`{target}` is a class without `execute`", hint)
    name = getattr(cls, "name", target)
    if ":" not in target and name != target:
        raise _problem(f"a package registers `{target}`, and the class is called `{name}`", "give both the same name")
    with_arguments = [each.name for each in _parameters(cls, is_method=False) if _is_required(each)]
    if with_arguments:
        what = ", ".join(with_arguments)
        raise _problem(f"`{target}` cannot be made without {what}", "what it needs comes in `config`")
    execute = _method(target, cls, "execute")
    can_start = _method(target, cls, "can_start") if hasattr(cls, "can_start") else None
    if can_start is not None and can_start.is_async and not execute.is_async:
        hint = "make both `async def`, or both `def`"
        raise _problem(f"`can_start` of `{target}` is async, and `execute` is not", hint)
    return NodeClass(cls, execute, can_start)


def _method(target: str, cls: type[Any], name: str) -> NodeMethod:
    takes, found = {}, getattr(cls, name)
    try:
        hints = typing.get_type_hints(found, include_extras=True)
    except Exception:  # a name under TYPE_CHECKING, say
        hints = {key: hint for key, hint in getattr(found, "__annotations__", {}).items() if not isinstance(hint, str)}
    for each in _parameters(found, is_method=True):
        role = each.name.lstrip("_")  # a linter may want that of a parameter that is not used
        if role in ROLES:
            takes[each.name] = role
        elif _is_required(each):
            raise _problem(f"`{name}` of `{target}` takes `{each.name}`", f"it may take {', '.join(ROLES)}")
    annotations = {takes.get(key, key): hint for key, hint in hints.items()}
    return NodeMethod(takes, annotations, inspect.iscoroutinefunction(found))


def _parameters(found: Any, *, is_method: bool) -> list[inspect.Parameter]:
    """Those that a caller gives; of a method all but `self`."""
    try:
        return list(inspect.signature(functools.partial(found, None) if is_method else found).parameters.values())
    except (ValueError, TypeError):  # some built-in classes have no signature
        return []


def _is_required(parameter: inspect.Parameter) -> bool:
    is_variable = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variable


def config_fields(annotation: Any) -> list[tuple[str, Any, bool]] | None:
    """`(name, annotation, is required)` of what `config` is made of; None: any table."""
    fields = class_fields(annotation) if isinstance(annotation, type) else None
    return None if fields is None else [(name, hint, gap == "never") for name, hint, gap in fields]


def _problem(message: str, hint: str) -> TargetProblem:
    return TargetProblem(message, type="python.TypeError", hint=hint)
