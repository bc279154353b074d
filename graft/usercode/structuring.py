"""Turn a JSON value into an argument of the annotated type.

msgspec does this, except where it would change the value: it has no unions of several classes, drops the undeclared
keys of a TypedDict, and runs `__post_init__` on values that have been through it already.
`Structurer` descends to those places, and leaves everything below and beside them to msgspec.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import types
import typing
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from enum import EnumType
from numbers import Integral, Real
from pathlib import PurePath
from typing import Any

import attrs
import msgspec

from graft.errors import InvalidParams
from graft.plan.python_types import (
    DICTS,
    annotated_type,
    bound_annotations,
    class_kind,
    field_annotations,
    field_values,
    is_model,
    unwrap_annotation,
)
from graft.usercode.annotations import class_fields
from graft.usercode.secret import Secret
from graft.utilities.type_hints import signature
from graft.values.json_data import to_json

Converter = Callable[[Any], Any]
IsInstance = Callable[[type], bool | None]
"""A test of whether the tables in a value are stored instances of a class. It is None for a literal of a flow, because
a plan does not record that.
"""
UNIONS = (typing.Union, types.UnionType)


class _Ambiguous(TypeError):
    """A value that fits several classes of a union."""


def converter(annotation: Any) -> Converter:
    """Return the function that checks and structures a value for `annotation`, or only copies it if there is none."""
    plain = _msgspec_converter(annotation)
    if not _needs_descent(annotation, ()):
        return plain
    exact = functools.partial(Structurer({}).convert, annotation, location="$")
    if plain is copy_json or annotated_type(annotation).rich_names or _has_pydantic_type(annotation, ()):
        return exact
    # Only TypedDicts of JSON values: msgspec is much faster, and right unless it dropped a key.
    return lambda value: converted if (converted := plain(value)) == value else exact(value)


def restorer(annotation: Any) -> Callable[[Any, IsInstance], Any] | None:
    """Return the converter for values that may be stored instances, or None if `converter` does the same."""
    if not _needs_descent(annotation, ()) or not annotated_type(annotation).rich_names:
        return None
    converters: dict[int, tuple[Any, Converter, bool]] = {}
    return lambda value, is_instance: Structurer(converters, is_instance).convert(annotation, value, "$")


def _needs_descent(annotation: Any, seen: tuple[Any, ...]) -> bool:
    annotation = unwrap_annotation(annotation)
    cls, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if is_pydantic_type(cls):  # msgspec would require an instance, but `AwareDatetime` gives a `datetime`
        return not is_model(cls)
    if annotation in seen or not (cls in UNIONS or isinstance(cls, type)):
        return False
    if cls in UNIONS or isinstance(cls, EnumType):  # msgspec converts an enum only of ints or of strings
        if not _is_supported(annotation):
            return True
    elif parts and class_kind(cls) in ("list", "set", "dict"):  # msgspec would leave these items or keys as JSON
        if cls is Iterable or not _is_supported(annotation) or (class_kind(cls) == "dict" and _is_path(parts[0])):
            return True
    elif (fields := field_annotations(cls)) is not None:
        if hasattr(cls, "__parameters__"):  # msgspec ignores the defaults of type variables
            return True
        if typing.is_typeddict(cls) or has_hooks(cls) or cls.__subclasses__() or not _is_supported(annotation):
            return True
        parts = tuple(fields.values())
    return any(_needs_descent(part, (*seen, annotation)) for part in parts)


def _enum_member(cls: Any, value: Any, location: str) -> Any:
    """Return the member of an enum that has a JSON form."""
    for member in cls:
        with suppress(InvalidParams):  # Its value has none.
            if member is value or to_json(member.value, "the value") == value:
                return member
    raise ValueError(at_location(f"Invalid enum value {value!r:.60}", location))


def _is_path(annotation: Any) -> bool:
    return annotated_type(annotation).name == "Path"


def is_pydantic_type(cls: Any) -> bool:
    """Return whether pydantic defines how to build a class: a model, or a field type such as `HttpUrl`."""
    return isinstance(cls, type) and hasattr(cls, "__get_pydantic_core_schema__")


def _has_pydantic_type(annotation: Any, seen: tuple[Any, ...]) -> bool:
    annotation = unwrap_annotation(annotation)
    fields = field_annotations(annotation) if isinstance(annotation, type) else None
    parts = () if annotation in seen else fields.values() if fields else typing.get_args(annotation)
    return is_pydantic_type(annotation) or any(_has_pydantic_type(part, (*seen, annotation)) for part in parts)


def has_hooks(cls: Any) -> bool:
    return hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__")


def _is_supported(annotation: Any) -> bool:
    try:
        msgspec.json.Decoder(annotation, dec_hook=_decode)
    except Exception:
        return False
    return True


class Structurer:
    """A converter that descends into a value and its annotation together."""

    def __init__(
        self, converters: dict[int, tuple[Any, Converter, bool]], is_instance: IsInstance | None = None
    ) -> None:
        self._is_instance = is_instance  # None for external input
        self._converters = converters  # by `id`: an annotation may be unhashable

    def convert(self, annotation: Any, value: Any, location: str) -> Any:
        if id(annotation) not in self._converters:
            self._converters[id(annotation)] = (
                annotation,
                _msgspec_converter(annotation),
                self.needs_descent(annotation),
            )
        _, plain, descends = self._converters[id(annotation)]
        if (
            descends
            and (converted := self._descend(unwrap_annotation(annotation), value, location)) is not msgspec.NODEFAULT
        ):
            return converted
        try:
            return plain(value)
        except msgspec.ValidationError as error:
            message, _, inner = str(error).partition(" - at `$")
            raise ValueError(at_location(message, location + inner.removesuffix("`"))) from None

    def needs_descent(self, annotation: Any) -> bool:
        return _needs_descent(annotation, ())

    def construct(self, cls: Any, fields: dict[str, Any]) -> Any:
        return _construct(cls, fields)

    def _descend(self, annotation: Any, value: Any, location: str) -> Any:
        """Convert a container element by element. Return NODEFAULT to leave the value to msgspec."""
        cls = typing.get_origin(annotation) or annotation
        args = typing.get_args(annotation)
        if cls in UNIONS:
            return self._member(args, value, location)
        if is_pydantic_type(cls) and not is_model(cls):
            return validate_pydantic(annotation, value, is_json=True, location=location)

        if isinstance(cls, EnumType):
            return _enum_member(cls, value, location)

        kind = class_kind(cls)
        fields = bound_annotations(annotation)
        if type(value) is dict and fields is not None and kind != "namedtuple":
            return self._record(annotation, value, location)
        if type(value) is dict and kind == "dict" and len(args) == 2:
            # msgspec converts only the keys here. The values are replaced by None, since they may need a descent.
            keys = _msgspec_converter(types.GenericAlias(dict, (args[0], None)))(dict.fromkeys(value))
            keys = map(unwrap_annotation(args[0]), value) if _is_path(args[0]) else keys
            parts = (self.convert(args[1], part, f"{location}[...]") for part in value.values())
            return (cls if cls in DICTS else dict)(zip(keys, parts, strict=True))
        if type(value) is list and kind in ("list", "set", "namedtuple"):
            if fields:
                hints = tuple(fields.values())
            elif cls is tuple and ... not in args:
                hints = args
            else:
                hints = args[:1] * len(value)
            if len(hints) != len(value):  # msgspec fills in defaults, or reports the wrong length.
                return msgspec.NODEFAULT
            items = [self.convert(hints[n], item, f"{location}[{n}]") for n, item in enumerate(value)]
            if fields:
                return cls(*items)
            if cls in (tuple, frozenset):
                return cls(items)
            return set(items) if kind == "set" else items
        return msgspec.NODEFAULT

    def _member(self, members: tuple[Any, ...], value: Any, location: str) -> Any:
        """Convert to the member of a union that fits best."""
        present = [member for member in members if member is not type(None)]
        if value is None or type(value) in members or Any in members:
            return msgspec.NODEFAULT
        if len(present) == 1:
            return self.convert(present[0], value, location)
        fits: list[tuple[int, Any]] = []
        for member in present:
            try:
                fits.append((_distance(member, value), self.convert(member, value, location)))
            except _Ambiguous:
                raise
            except ValueError, TypeError:
                continue
        best = [converted for distance, converted in fits if distance == min(fit[0] for fit in fits)]
        names = sorted({type(converted).__name__ for converted in best})
        if type(value) is dict and len(names) > 1:
            hint = "give each class a field with its own `Literal` value"
            raise _Ambiguous(at_location(f"the value fits {' and '.join(names)} equally well: {hint}", location))
        best.sort(key=lambda converted: type(converted) is not type(value))  # a list stays a list
        return best[0] if best else msgspec.NODEFAULT

    def _record(self, annotation: Any, value: dict[str, Any], location: str) -> Any:
        """Convert a table to a class with fields. Return NODEFAULT to leave the value to msgspec."""
        cls = typing.get_origin(annotation) or annotation
        hints = bound_annotations(annotation) or {}
        names = dict(zip(getattr(cls, "__struct_encode_fields__", hints), hints, strict=True))
        for key in _required_fields(cls):
            if key not in value:
                raise ValueError(at_location(f"Object missing required field `{key}`", location))

        config = getattr(cls, "__struct_config__", None)
        extra = {key: part for key, part in value.items() if key not in names}
        # Unlike external input, a step's result may be an instance of a subclass, which only its keys reveal.
        if extra and self._is_instance:
            exact = [sub for sub in _subclasses(cls) if (field_annotations(sub) or {}).keys() == value.keys()]
            if exact and not config:
                return self._record(exact[0], value, location) if len(exact) == 1 else msgspec.NODEFAULT
        if config and extra and extra != {config.tag_field: config.tag}:
            return msgspec.NODEFAULT

        fields = {
            names[key]: self.convert(hints[names[key]], part, f"{location}.{key}")
            for key, part in value.items()
            if key in names
        }
        if typing.is_typeddict(cls):  # Its undeclared keys are kept.
            return {
                key: fields[key] if key in fields else self.convert(Any, part, location) for key, part in value.items()
            }
        if self._is_instance and has_hooks(cls) and len(fields) == len(hints):
            is_instance = self._is_instance(cls)
            if is_instance is not False:
                return _restore(cls, fields, is_literal=is_instance is None)
        return self.construct(cls, fields)


def _subclasses(cls: Any) -> list[Any]:
    """Return all subclasses. `slots=True` recreates a class, so the last one with each name wins."""
    descendants = (sub for direct in cls.__subclasses__() for sub in (direct, *_subclasses(direct)))
    return list({(sub.__module__, sub.__qualname__): sub for sub in descendants}.values())


def at_location(message: str, location: str) -> str:
    return message if location == "$" else f"{message} - at `{location}`"


def _distance(member: Any, value: Any) -> int:
    """Count the fields that only the value or only the class has. A class with no JSON form ranks last."""
    type_ = annotated_type(member)
    if type_.name == "Any":
        return 1 << 30
    return len(value.keys() ^ set(type_.fields)) if type(value) is dict and type_.name != "dict" else 0


@functools.lru_cache(maxsize=1024)
def _required_fields(cls: Any) -> tuple[str, ...]:
    return tuple(name for name, _, omittable in class_fields(cls) or () if omittable == "never")


def _construct(cls: Any, fields: dict[str, Any]) -> Any:
    """Build an instance as msgspec does: set the fields and the defaults, then run validators and post-init hooks."""
    if issubclass(cls, msgspec.Struct):
        return cls(**fields)
    instance = _assign(object.__new__(cls), fields)
    for field in attrs.fields(cls) if attrs.has(cls) else dataclasses.fields(cls):
        if field.name not in fields:
            factory: Any = getattr(field.default, "factory", getattr(field, "default_factory", dataclasses.MISSING))
            arguments = (instance,) if getattr(field.default, "takes_self", False) else ()
            default = field.default if factory is dataclasses.MISSING else factory(*arguments)
            if default is not dataclasses.MISSING and default is not attrs.NOTHING:
                _assign(instance, {field.name: default})
    if attrs.has(cls):
        attrs.validate(instance)
    if hook := getattr(instance, "__attrs_post_init__" if attrs.has(cls) else "__post_init__", None):
        hook()
    return instance


def _restore(cls: Any, fields: dict[str, Any], *, is_literal: bool) -> Any:
    """Rebuild an instance whose hook has run before, so its fields keep their values.

    The hook runs on a copy, for the attributes that it derives and that JSON does not hold. A literal may also be a
    dict, so it gets the fields from a hook that is right for both: one that validates or normalizes.
    """
    hook = getattr(cls, "__post_init__", None)
    if hook is not None and len(signature(hook).parameters) > 1:
        return _assign(object.__new__(cls), fields)
    try:
        instance = _construct(cls, copy.deepcopy(fields))
    except Exception:
        if issubclass(cls, msgspec.Struct) or is_literal:
            raise
        return _assign(object.__new__(cls), fields)
    once = field_values(instance)
    if once == fields:
        return instance
    with suppress(Exception):  # a hook that rejects its own output
        if field_values(_construct(cls, copy.deepcopy(once))) == once:
            inputs = {name for name, _, _ in class_fields(cls) or ()} if is_literal else ()
            return _assign(instance, {name: part for name, part in fields.items() if name not in inputs})
        return _assign(instance if isinstance(instance, msgspec.Struct) else object.__new__(cls), fields)
    return (
        instance
        if any(type(once[name]) is not type(part) for name, part in fields.items())
        else _assign(instance, fields)
    )


def construct_literal(annotation: Any, value: Any) -> Any:
    """Return a JSON literal of a flow with instances for its dicts, if `_restore` would skip their hooks."""
    restore = restorer(annotation)
    if restore is None:
        return value
    with suppress(Exception):  # The step reports an invalid argument.
        constructed = restore(value, lambda cls: False)
        if restore(value, lambda cls: None) != constructed:
            return constructed
    return value


def is_changed_by_hook(instance: Any) -> bool:
    """Return whether an instance would change or be rejected if it were constructed from its fields, like a dict."""
    fields = field_values(instance)
    try:
        return bool(field_values(_construct(type(instance), copy.deepcopy(fields))) != fields)
    except Exception:
        return True


def _assign(instance: Any, fields: dict[str, Any]) -> Any:
    assign = msgspec.structs.force_setattr if isinstance(instance, msgspec.Struct) else object.__setattr__
    for name, value in fields.items():
        assign(instance, name, value)
    return instance


def _msgspec_converter(annotation: Any) -> Converter:
    if annotation is inspect.Parameter.empty or annotation is Any or isinstance(annotation, str):
        return copy_json
    if not _is_supported(annotation):
        return copy_json
    if annotation in (str, int, bool):
        exact = annotation

        def check(value: Any) -> Any:
            return value if type(value) is exact else msgspec.convert(value, exact)

        return check

    has_durations = _has_durations(annotation)

    def convert(value: Any) -> Any:
        try:
            return msgspec.convert(copy_json(value), annotation, dec_hook=_decode, str_keys=True)
        except msgspec.ValidationError:
            if not has_durations:
                raise
        # Durations are stored as seconds, which msgspec accepts only in lax mode.
        return msgspec.convert(copy_json(value), annotation, dec_hook=_decode, str_keys=True, strict=False)

    return convert


def _has_durations(annotation: Any) -> bool:
    """Return whether an annotation contains a timedelta at any depth."""
    seen: set[int] = set()
    pending: list[Any] = [msgspec.inspect.type_info(annotation)]
    while pending:
        info = pending.pop()
        if isinstance(info, msgspec.inspect.TimeDeltaType):
            return True
        if isinstance(info, (tuple, list)):
            pending += info
        elif isinstance(info, (msgspec.inspect.Type, msgspec.inspect.Field)) and id(info) not in seen:
            seen.add(id(info))
            pending += (getattr(info, name) for name in info.__struct_fields__)
    return False


def _decode(expected: type[Any], value: Any) -> Any:
    """Decode the types that msgspec does not support: build paths and secrets, and pass other values through."""
    if isinstance(expected, type) and issubclass(expected, (PurePath, Secret)):
        return expected(value)
    if is_model(expected):
        return validate_pydantic(expected, value, is_json=True)
    if isinstance(expected, type) and (scalar := _library_scalar(expected, value)) is not None:
        return scalar
    if isinstance(expected, type) and not isinstance(value, expected) and isinstance(value, (dict, list)):
        raise ValueError(f"expected `{expected.__name__}`, which cannot be constructed from JSON")
    return value


def validate_pydantic(annotation: Any, value: Any, *, is_json: bool, location: str = "$") -> Any:
    """Convert a value with pydantic. The fields of a model may be given by alias or by name. Raises ValueError."""
    from pydantic import TypeAdapter, ValidationError

    if is_model(annotation):
        validate = annotation.model_validate_json if is_json else annotation.model_validate
    else:
        adapter = TypeAdapter(annotation)
        validate = adapter.validate_json if is_json else adapter.validate_python
    options = {"by_name": True} if "by_name" in validate.__code__.co_varnames else {}  # since pydantic 2.11
    try:
        return validate(msgspec.json.encode(value) if is_json else value, **options)
    except ValidationError as error:
        name = getattr(unwrap_annotation(annotation), "__name__", "value")
        problems = (f"{'.'.join(map(str, (name, *item['loc'])))}: {item['msg']}" for item in error.errors())
        raise ValueError(at_location("; ".join(problems), location)) from None


def _library_scalar(expected: Any, value: Any) -> Any:
    """Build a pandas or numpy scalar from the JSON form of the corresponding built-in type, or return None."""
    if expected.__module__.partition(".")[0] in ("numpy", "pandas"):
        for base, builtin in ((datetime, datetime), (timedelta, timedelta), (Integral, int), (Real, float)):
            if issubclass(expected, base):
                is_text = builtin is datetime and type(value) is str  # pandas parses nanoseconds and plain dates
                with suppress(OverflowError):
                    return expected(value if is_text else _msgspec_converter(builtin)(value))
    return None


def copy_json(value: Any) -> Any:
    """Deep-copy a JSON value, so that a function cannot mutate a result that other steps share."""
    if type(value) is dict:
        return dict(zip(value, map(copy_json, value.values()), strict=True))
    if type(value) is list:
        return list(map(copy_json, value))  # a comprehension would take a second stack frame per level
    return value
