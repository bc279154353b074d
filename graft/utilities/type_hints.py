"""The only reader of signatures and annotations. The linter bans the standard library's readers elsewhere.

Those raise NameError for a whole function or class if one name exists only under `TYPE_CHECKING`, and leave `type`
aliases for each caller to expand. Here such a name costs only its own part of an annotation, which becomes `Any`, and
no alias reaches a caller.
"""

from __future__ import annotations

import functools
import inspect
import typing
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations  # noqa: TID251
from collections.abc import Callable, Mapping
from types import GenericAlias, get_original_bases
from typing import Annotated, Any, Final, Literal, TypeVar, Union

from attrs import evolve, field, frozen

_UNKNOWN: Final[Any] = object()
_ANY_ARGUMENTS: Final = inspect.signature(lambda *args, **kwargs: None)  # noqa: TID251


def signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a signature whose annotations may be unresolved. A built-in function without one takes any arguments."""
    try:
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)  # noqa: TID251
    except TypeError, ValueError:
        return _ANY_ARGUMENTS


def parameter_defaults(function: Callable[..., Any]) -> dict[str, Any]:
    params = signature(function).parameters
    return {name: param.default for name, param in params.items() if param.default is not param.empty}


def type_hints(function: Any, *, keep_text: bool = False) -> dict[str, Any]:
    """Return the annotations of a callable. One that cannot be resolved is left out, or kept as its source text."""
    while isinstance(function, functools.partial):
        function = function.func
    function = inspect.unwrap(function)
    is_annotated = inspect.isroutine(function) or "__annotations__" in getattr(function, "__dict__", ())
    if inspect.isclass(function) or not is_annotated:
        function = inspect.unwrap(type(function).__call__)
    return {name: hint for name, hint in own_hints(function).items() if keep_text or not isinstance(hint, str)}


def field_hints(annotation: Any) -> dict[str, Any]:
    """Return the annotations of a class and its bases, with their type arguments. An unresolvable one is `Any`."""
    arguments = _type_arguments(annotation)
    # A TypedDict has copies of the annotations of its bases, and so needs their arguments too.
    inherited = {param: value for bound in arguments.values() for param, value in bound.items()}
    hints = {}
    for base in reversed((typing.get_origin(annotation) or annotation).__mro__):
        scope = _Scope({}, {}, inherited | arguments.get(base, {}))
        for name, hint in own_hints(base).items():
            hints[name] = Any if isinstance(hint, str) else scope.resolve_part(hint)
    return hints


def _type_arguments(annotation: Any) -> dict[type, dict[Any, Any]]:
    """Return the values of the type variables of a class, and of each of its bases."""
    cls = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type):
        return {}
    scope = _Scope(_module_names(cls), _type_params(cls))
    scope.bind(getattr(cls, "__parameters__", ()), typing.get_args(annotation))
    arguments = {cls: scope.arguments}
    for base in get_original_bases(cls):
        arguments = _type_arguments(scope.resolve_part(base)) | arguments
    return arguments


def own_hints(owner: Any, local_names: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return the annotations of a function or class itself. One that cannot be resolved is its source text."""
    declared = get_annotations(owner, format=Format.FORWARDREF)
    if inspect.isclass(owner):
        module = _module_names(owner)
        # In `date: date = None`, the annotation means the module's name, not the field.
        names = {name: value for name, value in vars(owner).items() if name not in module and name not in declared}
    else:
        module = getattr(inspect.unwrap(owner), "__globals__", {})
        names = {}
    scope = _Scope(module, {**names, **_type_params(owner), **(local_names or {})})
    hints = {name: scope.resolve(annotation) for name, annotation in declared.items()}
    if unknown := [name for name, hint in hints.items() if hint is _UNKNOWN]:
        texts = get_annotations(owner, format=Format.STRING)
        hints |= {name: texts[name] for name in unknown}
    return hints


def strict_hints(owner: Any, *, include_extras: bool = False) -> dict[str, Any]:
    """Return the annotations of one of Graft's own records or handlers, where an unresolvable name is a bug."""
    return typing.get_type_hints(owner, include_extras=include_extras)  # noqa: TID251


def is_alias(annotation: Any) -> bool:
    """Return whether an annotation is a `type` alias, with or without arguments."""
    # By name, because `typing_extensions` has its own class.
    return type(typing.get_origin(annotation) or annotation).__name__ == "TypeAliasType"


def expand_aliases(annotation: Any) -> Any:
    """Expand the aliases in a type that is not from a function or class, such as the value of `returns=`."""
    return _Scope({}, {}).resolve_part(annotation)


def _module_names(definition: Any) -> dict[str, Any]:
    return getattr(inspect.getmodule(definition), "__dict__", {})


def _type_params(owner: Any) -> dict[str, Any]:
    return {param.__name__: param for param in getattr(owner, "__type_params__", ())}


def evaluate_deferred(owner: Any, name: str) -> Any:
    """Return the value of an alias or an option of a type variable, which Python evaluates on first use."""
    try:
        return getattr(owner, f"__{name}__")
    except Exception:
        return call_evaluate_function(getattr(owner, f"evaluate_{name}"), Format.FORWARDREF)


@frozen
class _Scope:
    """The names that an annotation can see."""

    module: dict[str, Any]
    names: dict[str, Any]
    arguments: dict[Any, Any] = field(factory=dict)  # of the generic alias or class that is being read
    entered: tuple[Any, ...] = ()  # the aliases and quoted names that are being expanded; they are `Any` if they recur

    def resolve(self, annotation: Any) -> Any:
        """Return an annotation without forward references and aliases, or `_UNKNOWN` if nothing is left of it."""
        origin = typing.get_origin(annotation)
        if annotation is None:
            return type(None)
        if isinstance(annotation, str | ForwardRef):
            return self._evaluate(annotation)
        if isinstance(annotation, TypeVar):
            return self.arguments.get(annotation, annotation)
        if is_alias(annotation):
            return self._expand(origin or annotation, typing.get_args(annotation))
        if origin is typing.ReadOnly:
            return self.resolve(annotation.__args__[0])
        if origin is Annotated:
            metadata = [item for item in annotation.__metadata__ if not isinstance(item, ForwardRef)]
            inner = self.resolve_part(annotation.__origin__)
            return Annotated[inner, *metadata] if metadata else inner
        if origin is Literal:
            return _UNKNOWN if any(isinstance(value, ForwardRef) for value in annotation.__args__) else annotation
        if origin is Union:
            members = tuple(map(self.resolve, annotation.__args__))
            return _UNKNOWN if any(member is _UNKNOWN for member in members) else Union[members]  # noqa: UP007
        declared = getattr(annotation, "__args__", ()) if origin else ()
        parts = tuple(map(self.resolve_part, declared))
        if parts == declared:
            return annotation
        return GenericAlias(origin, parts) if isinstance(annotation, GenericAlias) else annotation.copy_with(parts)

    def resolve_part(self, annotation: Any) -> Any:
        resolved = self.resolve(annotation)
        return Any if resolved is _UNKNOWN else resolved

    def bind(self, params: tuple[Any, ...], given: tuple[Any, ...]) -> None:
        """Give type variables their arguments, or else their defaults."""
        if all(isinstance(param, TypeVar) for param in params):
            self.arguments.update(zip(params, given, strict=False))
            for param in params[len(given) :]:
                self.arguments[param] = (
                    self.resolve_part(evaluate_deferred(param, "default")) if param.has_default() else param
                )

    def _evaluate(self, reference: str | ForwardRef) -> Any:
        if isinstance(reference, str):
            reference = ForwardRef(reference)
        if reference.__forward_arg__ in self.entered:
            return _UNKNOWN
        # A TypedDict has copies of the annotations of its bases, which know their own modules.
        module = None if reference.__forward_module__ else self.module
        try:
            value = reference.evaluate(globals=module, locals=self.names, format=Format.FORWARDREF)
        except SyntaxError:  # a string that describes the parameter
            return _UNKNOWN
        return evolve(self, entered=(*self.entered, reference.__forward_arg__)).resolve(value)

    def _expand(self, alias: Any, given: tuple[Any, ...]) -> Any:
        params = alias.__type_params__
        if alias in self.entered or not all(isinstance(param, TypeVar) for param in params):
            return _UNKNOWN
        scope = _Scope(_module_names(alias), _type_params(alias), entered=(*self.entered, alias))
        scope.bind(params, tuple(map(self.resolve_part, given)))
        return scope.resolve(evaluate_deferred(alias, "value"))
