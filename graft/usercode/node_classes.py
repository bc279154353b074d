"""Class nodes, such as `python = "shop.agents:Planner"`.

Each attempt instantiates the class, calls `can_start` if it exists, and then calls `execute`. Both methods may accept
`ctx`, `state` (the flow's shared state) and `config` (the node's `with` table). If `config` is annotated with a record
class, its fields are the node's parameters.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from graft.usercode.annotations import class_fields
from graft.usercode.importer import TargetProblem
from graft.usercode.skip import CannotStart
from graft.utilities.type_hints import signature, type_hints

ROLES: Final = ("ctx", "state", "config")
DEFAULT_DEFER_REASON: Final = "`can_start` returned False"


class NodeMethod(msgspec.Struct, frozen=True):
    """A method of a class node. `roles` maps each parameter name to one of `ROLES`."""

    roles: Mapping[str, str]
    annotations: Mapping[str, Any]  # by role, plus `return`
    is_async: bool

    def arguments(self, values: Mapping[str, Any]) -> dict[str, Any]:
        return {name: values[role] for name, role in self.roles.items()}


class NodeClass(msgspec.Struct, frozen=True):
    """A class node, callable with one keyword argument per role."""

    cls: type[Any]
    execute: NodeMethod
    can_start: NodeMethod | None

    @property
    def roles(self) -> frozenset[str]:
        """The roles that its methods accept."""
        methods = (self.execute,) if self.can_start is None else (self.execute, self.can_start)
        return frozenset(role for method in methods for role in method.roles.values())

    def annotation(self, role: str) -> Any:
        """Return the annotation for a role from either method."""
        fallback = {} if self.can_start is None else self.can_start.annotations
        return self.execute.annotations.get(role, fallback.get(role, inspect.Parameter.empty))

    def __call__(self, **given: Any) -> Any:
        node = self.cls()
        if self.can_start is not None:
            check_can_start(node.can_start(**self.can_start.arguments(given)))
        return node.execute(**self.execute.arguments(given))

    async def call_async(self, **given: Any) -> Any:
        node = self.cls()
        if self.can_start is not None:
            verdict = node.can_start(**self.can_start.arguments(given))
            check_can_start(await verdict if inspect.isawaitable(verdict) else verdict)
        return await node.execute(**self.execute.arguments(given))


def check_can_start(verdict: object) -> None:
    """Raise CannotStart if `can_start` returned False or a reason."""
    if verdict is True:
        return
    if verdict is False or isinstance(verdict, str):
        raise CannotStart(verdict or DEFAULT_DEFER_REASON)
    raise TypeError(f"`can_start` returned {verdict!r:.100}: expected True, False, or a reason string")


def inspect_class(target: str, cls: type[Any]) -> NodeClass:
    """Inspect a class node. Raises TargetProblem if it is invalid."""
    if not callable(getattr(cls, "execute", None)):
        hint = "a class node must define `async def execute(self, ctx, state, config)`"
        raise _type_error(f"`{target}` is a class without `execute`", hint)
    name = getattr(cls, "name", target)
    if ":" not in target and name != target:
        raise _type_error(
            f"the entry point is named `{target}`, but the class is named `{name}`", "give both the same name"
        )
    required = [param.name for param in _parameters(cls, is_method=False) if _is_required(param)]
    if required:
        names = ", ".join(required)
        raise _type_error(f"`{target}` cannot be instantiated without {names}", "pass arguments through `config`")
    execute = _inspect_method(target, cls, "execute")
    can_start = _inspect_method(target, cls, "can_start") if hasattr(cls, "can_start") else None
    if can_start is not None and can_start.is_async and not execute.is_async:
        hint = "make both `async def`, or both `def`"
        raise _type_error(f"`can_start` of `{target}` is async, but `execute` is not", hint)
    return NodeClass(cls, execute, can_start)


def _inspect_method(target: str, cls: type[Any], name: str) -> NodeMethod:
    roles, function = {}, getattr(cls, name)
    for param in _parameters(function, is_method=True):
        role = param.name.lstrip("_")  # linters require an underscore on unused parameters
        if role in ROLES:
            roles[param.name] = role
        elif _is_required(param):
            raise _type_error(
                f"`{name}` of `{target}` has the unsupported parameter `{param.name}`",
                f"expected any of {', '.join(ROLES)}",
            )
    annotations = {roles.get(key, key): hint for key, hint in type_hints(function).items()}
    return NodeMethod(roles, annotations, inspect.iscoroutinefunction(function))


def _parameters(function: Any, *, is_method: bool) -> list[inspect.Parameter]:
    """Return the parameters of a callable, excluding `self`."""
    return list(signature(functools.partial(function, None) if is_method else function).parameters.values())


def _is_required(parameter: inspect.Parameter) -> bool:
    is_variable = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variable


def config_fields(annotation: Any) -> list[tuple[str, Any, bool]] | None:
    """Return `(name, annotation, is_required)` for each field of `config`, or None if it accepts any table."""
    fields = class_fields(annotation) if isinstance(annotation, type) else None
    return None if fields is None else [(name, hint, omittable == "never") for name, hint, omittable in fields]


def _type_error(message: str, hint: str) -> TargetProblem:
    return TargetProblem(message, type="python.TypeError", hint=hint)
