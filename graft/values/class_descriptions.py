"""Descriptions of the classes that no name identifies, from which another process can rebuild them.

A class that is made at run time, such as a row of `DataFrame.itertuples()` or an error of botocore, cannot be imported,
and others may have its name. Its description has what identifies its instances: its bases, fields, options and
constants. It has no code. Pickling the class was rejected, because reading a result must not run code from the history.

The members that a rebuilt class lacks are found by rebuilding it once where it is described, and comparing the two.
"""

from __future__ import annotations

import collections
import dataclasses
import inspect
import math
import sys
import types
import typing
from collections.abc import Callable
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NoReturn
from weakref import WeakKeyDictionary

import attrs
import msgspec

from graft.plan.python_types import field_annotations, is_model
from graft.values.classes import class_reference, qualified_name, rebuilt_classes, sent_with
from graft.values.registry import CodecError

MESSAGE: Final = "__graft_message__"
"""The attribute of an exception with what `str()` returned, if its class has been rebuilt without its `__str__`."""

_CONSTRUCTORS: Final = frozenset(
    {"__init__", "__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__", "__annotate_func__"}
)
_CODE: Final = (types.FunctionType, property, classmethod, staticmethod)


class ClassDescription(msgspec.Struct, omit_defaults=True):
    """A class without its code."""

    name: str  # `module:QualifiedName`
    kind: str  # a key of `_BUILDERS`
    bases: list[Any]  # type expressions
    fields: list[str] = []
    options: dict[str, Any] = {}  # for its builder
    constants: dict[str, Any] = {}
    has_str: bool = False  # whether it defines `__str__`
    variable: str = ""  # the name under which its module has it, if it does
    lost: list[str] = []  # the members that a rebuilt class lacks


Resolve = Callable[[Any], Any]
"""A function that returns the type for a type expression."""

_descriptions: Final[WeakKeyDictionary[type, str]] = WeakKeyDictionary()
_losses: Final[WeakKeyDictionary[type, str]] = WeakKeyDictionary()


def description_of(cls: type) -> str:
    """Return the description of a class as JSON, or "" if its name identifies it or it cannot be described."""
    if cls not in _descriptions:
        try:
            _descriptions[cls] = "" if _is_named(cls) else msgspec.json.encode(_describe(cls)).decode()
        except Exception as error:  # a metaclass may raise anything
            _losses[cls] = f"and cannot be rebuilt after a restart ({error})"
            _descriptions[cls] = ""
    return _descriptions[cls]


def loss_of(cls: type) -> str:
    """Return a warning about what another process would miss of a class, or ""."""
    description_of(cls)
    if cls not in _losses:
        return ""
    return f"the class `{cls.__name__}` is made at run time, {_losses[cls]}; define it at the top level of a module"


@lru_cache(maxsize=1024)
def parse_description(text: str) -> ClassDescription:
    return msgspec.json.decode(text, type=ClassDescription)


def _is_named(cls: type) -> bool:
    """Return whether importing the module of a class, or loading its task, gives the class."""
    if cls in sent_with:
        return True
    target: Any = sys.modules.get(cls.__module__)
    for part in cls.__qualname__.split("."):
        target = getattr(target, part, None)
    if target is cls:
        return True
    # A module that was reloaded has another copy of the class.
    is_copy = isinstance(target, type) and qualified_name(target) == qualified_name(cls)
    return is_copy and _outline(target) == _outline(cls)


def _outline(cls: type) -> tuple[object, ...]:
    return field_names(cls), list(getattr(cls, "__members__", ())), list(map(qualified_name, cls.__mro__))


def field_names(cls: Any) -> list[str]:
    return list(cls.model_fields if is_model(cls) else field_annotations(cls) or ())


def _describe(cls: Any) -> ClassDescription:
    for base in cls.__mro__[1:]:
        # Such a hook may register the copy in place of the class.
        if isinstance(vars(base).get("__init_subclass__"), classmethod) and base.__module__ != "typing":
            raise TypeError(f"`{base.__name__}` defines `__init_subclass__`")
    expressions = {base: type_expression(base) for base in cls.__bases__ if base is not typing.Generic}
    kind, options = _kind_of(cls)
    fields = field_names(cls)
    description = ClassDescription(qualified_name(cls), kind, list(expressions.values()), fields, options)
    description.has_str = "__str__" in vars(cls)
    variables = list(getattr(sys.modules.get(cls.__module__), "__dict__", {}).items())
    description.variable = min((name for name, value in variables if value is cls), default="")
    copy = _build(description, tuple(expressions))
    for name, member in sorted(vars(cls).items()):
        if name in fields or name in _CONSTRUCTORS or _is_kept(cls, name, vars(copy)):
            continue
        if _is_constant(member):
            description.constants[name] = member
        else:
            description.lost.append(name)
    if is_model(cls) and _dumps_differently(cls, copy):
        description.lost += ["model_dump", "model_dump_json"]
    if description.lost and not description.variable:
        _losses[cls] = f"so after a restart it lacks `{'`, `'.join(description.lost[:3])}`"
    elif not description.variable and (base := next((base for base in expressions if base in _losses), None)):
        _losses[cls] = _losses[base]
    return description


def _is_constant(value: Any) -> bool:
    return type(value) in (str, int, bool, type(None)) or (type(value) is float and math.isfinite(value))


def _is_kept(cls: type, name: str, rebuilt: Any) -> bool:
    """Return whether a rebuilt class with the attributes `rebuilt` has a member of `cls`, or does not need it."""
    member = vars(cls)[name]
    if not isinstance(member, _CODE):
        return name in rebuilt or name.startswith("__") or isinstance(member, types.MemberDescriptorType)
    if name == "__str__" and issubclass(cls, BaseException):
        return True
    return name in rebuilt and _code_of(member) == _code_of(rebuilt[name])


def _code_of(member: Any) -> object:
    code = getattr(inspect.unwrap(getattr(member, "fget", member)), "__code__", None)
    return code and (code.co_code[::2], code.co_names)  # The operands of an attrs `__hash__` vary with the hash seed.


def _dumps_differently(model: Any, copy: Any) -> bool:
    from graft.values.pydantic_json import customizes_json

    aliases = [[field.serialization_alias for field in cls.model_fields.values()] for cls in (model, copy)]
    return aliases[0] != aliases[1] or customizes_json(model) != customizes_json(copy)


def _kind_of(cls: Any) -> tuple[str, dict[str, Any]]:
    """Return the builder of a class, and its options."""
    if issubclass(cls, Enum):
        members = [[name, member.value] for name, member in cls.__members__.items()]
        if not all(_is_constant(value) for _, value in members):
            raise TypeError("the values of its members are not all strings or numbers")
        return "enum", {"members": members}
    if is_model(cls):
        return "model", {key: cls.model_config[key] for key in ("frozen", "extra") if key in cls.model_config}
    if issubclass(cls, msgspec.Struct):
        names = ("frozen", "eq", "order", "array_like", "tag", "tag_field")
        options = {name: getattr(cls.__struct_config__, name) for name in names}
        keys = dict(zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True))
        return "struct", options | {"rename": keys}
    if issubclass(cls, tuple) and "_fields" in vars(cls):
        return "namedtuple", {}
    if "__dataclass_params__" in vars(cls):
        parameters = cls.__dataclass_params__
        return "dataclass", {name: getattr(parameters, name) for name in ("eq", "order", "frozen", "unsafe_hash")}
    if "__attrs_attrs__" in vars(cls):
        is_frozen = cls.__setattr__.__name__ == "_frozen_setattrs"
        return "attrs", {"eq": "__eq__" in vars(cls), "order": "__lt__" in vars(cls), "frozen": is_frozen}
    return "class", {}


# Rebuilding


def rebuild_class(text: str, resolve: Resolve) -> type:
    """Return a new class that has the description `text`. Using a member that it lacks raises CodecError."""
    description = parse_description(text)
    cls: type = _build(description, tuple(map(resolve, description.bases)))
    for name, value in description.constants.items():
        setattr(cls, name, value)
    for name in description.lost:
        # Python and asyncio call the special methods of an exception as they raise it.
        if not (name.startswith("__") and issubclass(cls, BaseException)):
            setattr(cls, name, _LostMember(f"{cls.__name__}.{name}"))
    _descriptions[cls] = text
    return cls


def derive_class(reference: str, bases: tuple[type, ...], text: str = "") -> type:
    """Return an empty subclass of `bases` that is stored with the reference and the description of another class."""
    cls: type = _build(ClassDescription(reference, "class", []), bases)
    _descriptions[cls] = text
    return cls


def _build(description: ClassDescription, bases: tuple[type, ...]) -> Any:
    module, _, qualname = description.name.partition(":")
    cls = _BUILDERS[description.kind](qualname.rpartition(".")[2], bases, description.fields, **description.options)
    rebuilt_classes.add(cls)
    cls.__module__ = module
    cls.__qualname__ = qualname
    if issubclass(cls, BaseException):
        inherited = cls.__str__
        cls.__str__ = lambda error: vars(error)[MESSAGE] if MESSAGE in vars(error) else inherited(error)
    return cls


class _LostMember:
    """The substitute for a method or another attribute of a class. Without it, a base class could answer instead."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else self._refuse()

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._refuse()

    def _refuse(self) -> NoReturn:
        problem = f"`{self._name}` was not recorded, because its class was made at run time in another process"
        raise CodecError(problem, hint="define the class at the top level of a module")


def _build_enum(name: str, bases: tuple[type, ...], fields: list[str], members: list[Any]) -> type:
    return types.new_class(name, bases, exec_body=lambda namespace: namespace.update(members))


def _build_model(name: str, bases: tuple[Any, ...], fields: list[str], **config: Any) -> type:
    inherited = {field for base in bases for field in getattr(base, "model_fields", ())}
    annotations = {field: Any for field in fields if field not in inherited}
    body = {"__annotations__": annotations, "__module__": __name__, "model_config": config}
    return types.new_class(name, bases, exec_body=lambda namespace: namespace.update(body))


def _build_struct(name: str, bases: tuple[type, ...], fields: list[str], **options: Any) -> type:
    return msgspec.defstruct(name, fields, bases=bases, **options)


def _build_dataclass(name: str, bases: tuple[type, ...], fields: list[str], **options: Any) -> type:
    specifications = [(field, Any, dataclasses.field()) for field in fields]
    return dataclasses.make_dataclass(name, specifications, bases=bases or (object,), **options)


def _build_attrs(name: str, bases: tuple[type, ...], fields: list[str], **options: Any) -> type:
    return attrs.make_class(name, fields, bases or (object,), auto_exc=True, **options)


_BUILDERS: Final[dict[str, Callable[..., Any]]] = {
    "class": lambda name, bases, fields: types.new_class(name, bases),
    "namedtuple": lambda name, bases, fields: collections.namedtuple(name, fields, rename=True),
    "enum": _build_enum,
    "model": _build_model,
    "struct": _build_struct,
    "dataclass": _build_dataclass,
    "attrs": _build_attrs,
}


# Type expressions


def type_expression(annotation: Any) -> Any:
    """Return the JSON form of a base class or a type argument. Raises TypeError if it has none.

    That is None, the reference to a class, or a list whose first item names its form.
    """
    if annotation is None or annotation is type(None):
        return None
    if annotation is ...:
        return ["ellipsis"]
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Literal and all(map(_is_constant, arguments)):
        return ["literal", *arguments]
    if origin in (typing.Union, types.UnionType):
        return ["union", *map(type_expression, arguments)]
    if isinstance(annotation, types.GenericAlias):
        return ["subscript", *map(type_expression, (origin, *arguments))]
    if isinstance(origin, type) and origin is not typing.Annotated and arguments:  # type: ignore[comparison-overlap]
        alias = getattr(annotation, "_name", None)  # as in `typing.List[int]`, which differs from `list[int]`
        return ["subscript", ["typing", alias] if alias else type_expression(origin), *map(type_expression, arguments)]
    if not isinstance(annotation, type):
        raise TypeError(f"`{annotation}` cannot be recorded")
    generic = getattr(annotation, "__pydantic_generic_metadata__", {})
    if generic.get("origin"):
        return ["subscript", *map(type_expression, (generic["origin"], *generic["args"]))]
    if text := description_of(annotation):
        return ["class", class_reference(annotation), text]
    if annotation in _losses:
        raise TypeError(f"`{annotation.__name__}` cannot be recorded")
    return class_reference(annotation)


def resolve_type(expression: Any, find_class: Callable[[str, type, str], Any]) -> Any:
    """Return the type for a `type_expression`. `find_class` takes a reference, a base class and a description."""

    def resolve(part: Any) -> Any:
        return resolve_type(part, find_class)

    match expression:
        case None:
            return None
        case str():
            return find_class(expression, object, "")
        case ["class", reference, text]:
            return find_class(reference, object, text)
        case ["ellipsis"]:
            return ...
        case ["typing", name]:
            return getattr(typing, name)
        case ["literal", *values]:
            return typing.Literal[tuple(values)]
        case ["union", *members]:
            return typing.Union[tuple(map(resolve, members))]  # noqa: UP007 - built at run time
        case ["subscript", origin, argument]:
            return resolve(origin)[resolve(argument)]
        case ["subscript", origin, *arguments]:
            return resolve(origin)[tuple(map(resolve, arguments))]
    raise LookupError(f"this version of Graft does not know the type {expression}")
