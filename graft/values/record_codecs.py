"""Exact codecs for enums, named tuples, dataclasses, attrs classes and msgspec structs.

Members and fields are restored by name, because an upgrade may reorder or renumber them. A class that has gained a
field gives it its default, and one that lacks a field ignores it if it is marked as holding its default. Any other
change that would alter a value is an error.

Histories of version 0 hash the stored form of arguments, so their tags lack the fields that were added since.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Container
from contextlib import suppress
from enum import Enum, Flag
from functools import partial
from typing import Any, Final

import attrs
import msgspec

from graft.plan.defaults import DEFAULTS
from graft.plan.python_types import field_annotations, is_model
from graft.plan.tags import Body, make_tag
from graft.values.classes import class_reference, slots_of
from graft.values.decoding import Decoder
from graft.values.defaults import default_fields, fields_of
from graft.values.encoding import Encoder
from graft.values.registry import CodecError

CODECS: Final = ("enum", "namedtuple", "record")
_CACHED_HASH: Final = "_attrs_cached_hash"


class ClassChanged(CodecError):
    """A stored value does not fit the present definition of its class."""


def supports(cls: Any) -> bool:
    return issubclass(cls, Enum) or field_annotations(cls) is not None


def encode(value: Any, encoder: Encoder) -> Any:
    identity = encoder.identify(type(value))
    if isinstance(value, Enum):
        return make_tag("enum", **identity, **_encode_member(value, encoder))
    marks = {}
    if encoder.marks_defaults and (defaults := default_fields(value)):
        marks[DEFAULTS] = [field.key for field in defaults]
    if isinstance(value, tuple):
        return make_tag("namedtuple", **identity, **_encode_named_tuple(value, encoder), **marks)
    return make_tag("record", **identity, **_encode_record(value, encoder), **marks)


def decode(body: Body, decoder: Decoder) -> Any:
    if body["codec"] == "enum":
        return _decode_member(decoder.class_of(body, Enum), body, decoder)
    if body["codec"] == "namedtuple":
        return _decode_named_tuple(decoder.class_of(body, tuple), body, decoder)
    return _decode_record(decoder.class_of(body), body, decoder)


def without_unknown_defaults(stored: Any, body: Body, known: Container[str]) -> Any:
    """Drop the stored fields that hold their default and that the class lacks. Their own classes may be missing too."""
    ignored = [name for name in body.get(DEFAULTS, ()) if name not in known]
    if not ignored:
        return stored
    return {name: part for name, part in stored.items() if name not in ignored}


def removed_field(cls: type, name: str) -> CodecError:
    return _changed_class(cls, f"no longer has the field `{name}`", "keep the field")


def check_number(cls: Any, name: str, number: str) -> None:
    """Raise ClassChanged if JSON's `number` no longer stands for an enum's member, or for a named tuple's field."""
    if issubclass(cls, Enum):
        if name not in cls.__members__ or str(cls[name].value) != number:
            raise _changed_class(cls, f"no longer has `{name} = {number}`", "keep the member and its value")
    elif name in getattr(cls, "_fields", ()) and str(cls._fields.index(name)) != number:
        raise _changed_class(cls, f"no longer has `{name}` at the index {number}", "keep the order of its fields")


def required_field(cls: type, name: str) -> CodecError:
    return _changed_class(cls, f"requires the field `{name}`, which the stored value lacks", "give it a default")


def constant_default(cls: type, name: str, make_default: Callable[[], Any]) -> Any:
    """Return the default of a field that a class has gained. Raises CodecError if a replay would get another."""
    default = make_default()
    other = make_default()
    if default is not other and default != other:
        raise _changed_class(cls, f"has a new field `{name}`, whose default varies", "give it a constant default")
    return default


def _changed_class(cls: type, change: str, fix: str) -> CodecError:
    hint = f"{fix} while runs need the value"
    return ClassChanged(f"cannot restore a stored value: {cls.__name__} {change}", hint=hint)


# Enums


def _encode_member(member: Enum, encoder: Encoder) -> Body:
    body = {"value": encoder.exact(member.value)}
    if encoder.history_version == 0:
        return body
    cls = type(member)
    if isinstance(member, Flag):
        flags = [flag for flag in cls if flag.value & member.value]
        body["flags"] = [flag._name_ for flag in flags]
        body["bits"] = member.value - sum(flag.value for flag in flags)  # those without a name
    elif cls.__members__.get(member._name_) is member:  # `_missing_` may make others
        body["member"] = member._name_
    return body


def _decode_member(cls: Any, body: Body, decoder: Decoder) -> Any:
    def find(name: str) -> Any:
        if name not in cls.__members__:
            raise _changed_class(cls, f"no longer has the member `{name}`", "keep its name, at least as an alias,")
        return cls.__members__[name]

    if "member" in body:
        return find(body["member"])
    if "flags" not in body:
        return cls(decoder.decode(body["value"]))
    bits = body["bits"]
    if named := next((flag for flag in cls if flag.value & bits), None):
        raise _changed_class(cls, f"has a new member `{named.name}` for a bit that had no name", "use another bit")
    for name in body["flags"]:
        bits |= find(name).value
    return cls(bits)


# Named tuples


def _encode_named_tuple(value: Any, encoder: Encoder) -> Body:
    body: Body = {"value": encoder.items(value)}
    if encoder.history_version > 0:
        body["fields"] = list(value._fields)
        if attributes := _storable(getattr(value, "__dict__", {}), encoder):
            body["state"] = attributes
    return body


def _decode_named_tuple(cls: Any, body: Body, decoder: Decoder) -> Any:
    if "fields" not in body:
        return cls._make(decoder.decode(body["value"]))
    stored = dict(zip(body["fields"], body["value"], strict=True))
    fields = decoder.decode(without_unknown_defaults(stored, body, cls._fields))
    if removed := fields.keys() - cls._fields:
        raise removed_field(cls, min(removed))
    fields = cls._field_defaults | fields
    if missing := cls._fields - fields.keys():
        raise required_field(cls, min(missing))
    instance = cls._make(fields[name] for name in cls._fields)
    for name, part in decoder.decode(body.get("state", {})).items():
        object.__setattr__(instance, name, part)
    return instance


def _storable(attributes: dict[str, Any], encoder: Encoder) -> dict[str, Any]:
    """Return the stored forms of the attributes that have one."""
    stored = {}
    for name, part in attributes.items():
        try:
            stored[name] = encoder.exact(part)
        except CodecError, RecursionError:
            encoder.warn(f"the attribute `{name}` cannot be stored, and is left out")
    return stored


# Dataclasses, attrs classes and structs


def _stored_names(cls: Any) -> dict[str, str]:
    """Return the attribute name for each key of a record's JSON form."""
    names = field_annotations(cls)
    if names is None:
        raise TypeError(f"`{class_reference(cls)}` is not a record class")
    return dict(zip(getattr(cls, "__struct_encode_fields__", names), names, strict=True))


def _encode_record(value: Any, encoder: Encoder) -> Body:
    names = _stored_names(type(value))
    builtin = next(base for base in type(value).__mro__ if base.__module__ == "builtins")
    if builtin is not object and encoder.history_version > 0:
        raise TypeError(f"its fields do not hold what it inherits from `{builtin.__name__}`; make that a field")
    fields = {key: getattr(value, name) for key, name in names.items() if hasattr(value, name)}
    others = {name: part for name, part in getattr(value, "__dict__", {}).items() if name not in names.values()}
    others.pop("__orig_class__", None)
    body = {"value": encoder.exact(fields), "state": encoder.exact(others)}
    if encoder.history_version == 0:
        return body
    slots = {}
    for name, slot in slots_of(value.__class__).items():
        if name not in names.values():
            with suppress(AttributeError):  # it is not set
                slots[name] = None if name == _CACHED_HASH else slot.__get__(value)
    body["state"] |= _storable(slots, encoder)
    if unset := [name for key, name in names.items() if key not in fields]:
        body["unset"] = unset
    return body


def _decode_record(cls: Any, body: Body, decoder: Decoder) -> Any:
    """Rebuild an instance with the attributes that it had, whatever its hooks would do to them."""
    if is_model(cls) or issubclass(cls, tuple):
        raise _changed_class(cls, "has become another kind of class", "keep the old class")
    names = _stored_names(cls)
    fields = decoder.decode(without_unknown_defaults(body["value"], body, names))
    if removed := fields.keys() - names.keys():
        raise removed_field(cls, min(removed))
    attributes = {names[key]: part for key, part in fields.items()}
    others = decoder.decode(body["state"])
    added = [name for name in names.values() if name not in attributes and name not in others]
    added = [name for name in added if decoder.history_version != 0 and name not in body.get("unset", ())]
    if issubclass(cls, msgspec.Struct):
        instance = cls(**attributes, **_defaults(cls, added, None, decoder))
        for name, part in (attributes | others).items():
            msgspec.structs.force_setattr(instance, name, part)
        return instance
    instance = object.__new__(cls)
    for name, part in (attributes | others).items():
        object.__setattr__(instance, name, part)
    for name, part in _defaults(cls, added, instance, decoder).items():
        object.__setattr__(instance, name, part)
    return instance


def _defaults(cls: type, names: list[str], instance: object, decoder: Decoder) -> dict[str, Any]:
    """Return the values of the fields that a class has gained. Outside a flow, one without a default stays unset."""
    defaults = {}
    for name in names:
        factory = _default_factory(cls, name, instance)
        if factory is not None:
            defaults[name] = constant_default(cls, name, factory) if decoder.is_replayed else factory()
        elif decoder.is_replayed:
            raise required_field(cls, name)
    return defaults


def _default_factory(cls: Any, name: str, instance: object) -> Callable[[], Any] | None:
    """Return a function that makes the default of a field, or None if it has none."""
    field: Any
    if attrs.has(cls):
        field = attrs.fields_dict(cls)[name]
        default = field.default
        if isinstance(default, attrs.Factory):  # type: ignore[arg-type]
            return partial(default.factory, instance) if default.takes_self else default.factory
        return None if default is attrs.NOTHING else lambda: default
    field = next(field for field in fields_of(cls) if field.name == name)
    if callable(field.factory):
        return field.factory  # type: ignore[no-any-return]
    return None if field.default is dataclasses.MISSING or field.default is msgspec.NODEFAULT else lambda: field.default
