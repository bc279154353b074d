"""The mapping between the arguments of a task that is started alone and the params of its run.

A param has the name of its parameter, so that a command, a request or a schedule can supply it. An omitted argument is
not stored: its default comes from the code that runs, and may be a client or an API key.

A worker converts plain JSON to the annotated type, since those starters have nothing else. A Python caller therefore
tags every value that this could change (`graft.programs.params`), and a tagged value is only decoded.
"""

from __future__ import annotations

import functools
import inspect
import types
import typing
from collections.abc import Callable, Mapping
from itertools import takewhile
from typing import Any, Final

from graft.plan import Param
from graft.plan.tags import has_tags
from graft.plan.task_runs import STAR_ARGS, STAR_KWARGS
from graft.plan.trees import Type
from graft.plan.types import convert
from graft.usercode.annotations import type_tree
from graft.usercode.functions import ArgumentProblem, inspect_function
from graft.usercode.param_validators import ParamValidator
from graft.utilities.type_hints import signature
from graft.values import Decoder

_KINDS: Final = inspect.Parameter
_POSITIONAL: Final = (_KINDS.POSITIONAL_ONLY, _KINDS.POSITIONAL_OR_KEYWORD)
_STARS: Final[dict[object, str]] = {_KINDS.VAR_POSITIONAL: STAR_ARGS, _KINDS.VAR_KEYWORD: STAR_KWARGS}
_STAR_TYPES: Final[dict[str, Type]] = {STAR_ARGS: ("list", "any"), STAR_KWARGS: ("table", "any")}


class InvalidArgument(ValueError):
    """A JSON value has the type of its param, but breaks a rule of its annotation."""


class TaskParams:
    """The params of a task's function.

    Attributes:
        signature: The function's signature, without the parameter for its `Context`.
        annotations: The annotation of each named parameter, or `Any`.
        declared: The params of its plan, by name.
        defaults: What omitted arguments stand for. It is empty behind a decorator, which may supply other values.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._name = function.__name__
        inspected = inspect_function(self._name, function)
        own = [param for param in signature(function).parameters.values() if param.name != inspected.context]
        self.signature = inspect.Signature(own)

        # A decorator may add or remove arguments, so the signature does not tell what a call needs.
        self._is_wrapped = inspected.is_wrapped

        self.defaults = {
            param.name: param.default for param in own if param.default is not _KINDS.empty and not self._is_wrapped
        }
        self.annotations: dict[str, Any] = {}
        self.declared: dict[str, Param] = {}
        for name, param in inspected.params.items():
            self.annotations[name] = Any if param.annotation is _KINDS.empty else param.annotation
            type_ = type_tree(self.annotations[name], argument=True)
            self.declared[name] = Param(name, type_, is_optional=self._is_wrapped or not param.required)
        for kind, name in _STARS.items():
            if self._is_wrapped or any(param.kind is kind for param in own):
                self.declared[name] = Param(name, _STAR_TYPES[name], is_optional=True)

    def from_call(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return the params for a call's arguments. Raises TypeError like the call itself."""
        if self._is_wrapped:
            params = {name: value for name, value in kwargs.items() if name in self.annotations}
            further = {name: value for name, value in kwargs.items() if name not in params}
        else:
            try:
                bound = self.signature.bind(*args, **kwargs).arguments
            except TypeError as error:
                raise TypeError(f"{self._name}(): {error}") from None
            params = {_STARS.get(self.signature.parameters[name].kind, name): value for name, value in bound.items()}
            args = params.pop(STAR_ARGS, ())
            further = params.pop(STAR_KWARGS, {})
        if problem := _keyword_problem(params, further):
            raise TypeError(f"{self._name}(): {problem}")
        if args:
            params[STAR_ARGS] = list(args)
        if further:
            params[STAR_KWARGS] = further
        return params

    def is_plain(self, name: str, value: Any) -> bool:
        """Return whether a JSON value already has the type of its parameter, so that it needs no conversion."""
        return _has_type(value, self.annotations.get(name, Any))

    def decode(self, stored: Mapping[str, Any], decoder: Decoder) -> dict[str, Any]:
        """Return the values of stored params. Raises ArgumentProblem, InvalidArgument or CodecError."""
        return {name: self._decode(name, value, decoder) for name, value in stored.items()}

    def _decode(self, name: str, stored: Any, decoder: Decoder) -> Any:
        if has_tags(stored) or self.is_plain(name, stored):
            return decoder.decode(stored)
        self.check_type(name, stored)
        try:
            return ParamValidator("", name, self.annotations[name], _KINDS.empty).validate(stored, decoder)
        except ValueError as error:
            raise InvalidArgument(f"invalid param `{name}`: {error}") from None

    def check_type(self, name: str, value: Any) -> None:
        """Raise ArgumentProblem if this release would refuse a JSON value in a start, which another has accepted."""
        if self.is_plain(name, value):
            return
        try:
            convert(self.declared[name].type, value)
        except ValueError as error:
            problem = f"in this release, the parameter `{name}` of `{self._name}` has another type: {error}"
            raise ArgumentProblem(problem, "accept both types while runs have the old one") from None

    def to_call(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments for `PythonFunction.call`. Raises ArgumentProblem if the function rejects them."""
        args, kwargs = self._split(params)
        if not self._is_wrapped:
            self._bind(self.signature.bind, args, kwargs)
        return {str(index): value for index, value in enumerate(args)} | kwargs

    def by_name(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the values that the function gets, with its defaults, for its check. Raises ArgumentProblem."""
        args, kwargs = self._split(params)
        bound = self._bind(self.signature.bind if args else self.signature.bind_partial, args, kwargs)
        bound.apply_defaults()
        return kwargs | bound.arguments

    def _split(self, params: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        kwargs = dict(params)
        rest = kwargs.pop(STAR_ARGS, ())
        further = kwargs.pop(STAR_KWARGS, {})
        if problem := _keyword_problem(kwargs, further):
            raise ArgumentProblem(f"`{self._name}`: {problem}")
        kinds = _POSITIONAL if rest else (_KINDS.POSITIONAL_ONLY,)
        positional = (name for name, param in self.signature.parameters.items() if param.kind in kinds)
        leading = [kwargs.pop(name) for name in takewhile(kwargs.__contains__, positional)]
        return [*leading, *rest], kwargs | further

    def _bind(
        self, bind: Callable[..., inspect.BoundArguments], args: list[Any], kwargs: dict[str, Any]
    ) -> inspect.BoundArguments:
        try:
            return bind(*args, **kwargs)
        except TypeError as error:
            problem = f"in this release, `{self._name}` does not take the run's arguments: {error}"
            raise ArgumentProblem(
                problem, "keep old parameters while runs have them, and give new ones a default"
            ) from None


@functools.lru_cache(maxsize=1024)
def task_params(function: Callable[..., Any]) -> TaskParams:
    """Inspect the function of a task."""
    return TaskParams(function)


def _keyword_problem(named: Mapping[str, Any], further: Mapping[str, Any]) -> str | None:
    """Describe a keyword for `**kwargs` that would be taken for a position, or for another argument."""
    for key in further:
        if key.isdigit() or key in named:
            return f"`{key:.80}` cannot be a further keyword argument; pass it inside a dict"
    return None


def _has_type(value: Any, annotation: Any) -> bool:
    if annotation in (Any, object, type(value)):
        return True
    origin = typing.get_origin(annotation)
    parts = typing.get_args(annotation)
    if origin in (typing.Union, types.UnionType):
        return any(_has_type(value, part) for part in parts)
    if origin is typing.Literal:
        return any(type(part) is type(value) and part == value for part in parts)
    if origin is list and type(value) is list and parts:
        return all(_has_type(item, parts[0]) for item in value)
    if origin is dict and type(value) is dict and parts[:1] == (str,):
        return all(_has_type(item, parts[-1]) for item in value.values())
    return False
