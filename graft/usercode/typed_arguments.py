"""Turn a stored value that contains tags into an argument of the annotated type.

A tagged value arrives as it was returned if that satisfies the annotation. Otherwise its view is converted like any
JSON, so a `numpy.int64` suits `int`, and a model suits `dict` or another class with the same fields. A
type hint narrows the annotation to the class of the returned value.
"""

from __future__ import annotations

import sys
import typing
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from types import GenericAlias
from typing import Any

import msgspec

from graft.plan.defaults import CHANGED
from graft.plan.python_types import DICTS, annotated_type, class_kind, field_annotations, is_model, unwrap_annotation
from graft.plan.tags import HINT, PARAM, Body, describe, has_tags, json_form, tag_body, tags_in, view, without_hints
from graft.usercode.losses import (
    accepting_member,
    class_of,
    is_untyped,
    key_annotation,
    members_of,
    narrowed,
    part_annotation,
)
from graft.usercode.structuring import UNIONS, IsInstance, Structurer, at_location, is_pydantic_type, validate_pydantic
from graft.values import CodecError, Decoder
from graft.values.classes import instance_phrase
from graft.values.params import unmarked
from graft.values.record_codecs import check_number, removed_field, supports

_COLLECTIONS = {"tuple": tuple, "set": set, "frozenset": frozenset}
_CONTAINER_CODECS = (*_COLLECTIONS, "dict")


def convert_typed(annotation: Any, value: Any, decoder: Decoder, is_instance: IsInstance | None) -> Any:
    """Decode `value` for a parameter. Raises ValueError or TypeError for a mismatch, and CodecError."""
    decoder.prefer(classes_in(annotation, set()))
    return TypedStructurer(decoder, is_instance).convert(annotation, value, "$")


def convert_result(annotation: Any, value: Any, decoder: Decoder) -> Any:
    """Decode the result of a built-in step to the class in its `returns`. Raises ValueError for a mismatch."""
    try:
        return decoder.stabilize(convert_typed(annotation, value, decoder, None))
    except TypeError as error:
        raise ValueError(str(error)) from None


def classes_in(annotation: Any, seen: set[type]) -> Iterator[type]:
    annotation = unwrap_annotation(annotation)
    cls, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if isinstance(cls, type) and cls not in seen:
        seen.add(cls)
        yield cls
        parts += tuple((field_annotations(cls) or {}).values())
    for part in parts:
        yield from classes_in(part, seen)


def check_changed_fields(annotation: Any, body: Body, *, may_have_moved: bool = True) -> None:
    """Raise ClassChanged if converting JSON would drop or misread what another release has set in the same class.

    With `may_have_moved`, a class that is gone from its module is the declared one of its name. That does not hold for
    a message, which another service may have sent. A sender chooses the names, so this imports nothing.
    """
    records = [cls for cls in classes_in(annotation, set()) if supports(cls)]
    for changed in body[CHANGED]:
        reference, _, name = changed.rpartition(".")
        reference, _, number = reference.partition("=")
        module, _, qualname = reference.partition(":")
        cls = getattr(sys.modules.get(module), "__dict__", {}).get(qualname)
        if not isinstance(cls, type):
            namesakes = (record for record in records if record.__qualname__ == qualname)
            cls = next((record for record in namesakes if may_have_moved or record.__module__ == module), object)
        if set(records).isdisjoint(cls.__mro__):
            continue
        if number:
            check_number(cls, name, number)
        elif not _keeps_field(cls, name):
            raise removed_field(cls, name)


def _keeps_field(cls: Any, name: str) -> bool:
    if is_model(cls) and (cls.__pydantic_root_model__ or cls.model_config.get("extra") == "allow"):
        return True
    return name in (field_annotations(cls) or ()) or name in getattr(cls, "__struct_encode_fields__", ())


def _satisfies(value: Any, annotation: Any) -> bool:
    """Return whether a value has the outermost type of an annotation, or that cannot be checked."""
    annotation = unwrap_annotation(annotation)
    cls = unwrap_annotation(typing.get_origin(annotation) or annotation)
    if cls in UNIONS:
        return any(_satisfies(value, member) for member in typing.get_args(annotation))
    if cls is typing.Literal or typing.is_typeddict(cls):
        return False
    try:
        return isinstance(value, cls)
    except TypeError:
        return True


class TypedStructurer(Structurer):
    def __init__(self, decoder: Decoder, is_instance: IsInstance | None) -> None:
        super().__init__({}, is_instance)
        self._decoder = decoder

    def convert(self, annotation: Any, value: Any, location: str) -> Any:
        if not has_tags(value):
            return super().convert(annotation, value, location)
        if is_untyped(annotation):
            return self._decoder.decode(value)
        if body := tag_body(value):
            if body["codec"] == HINT:
                return self._hinted(annotation, body, location)
            if PARAM in body and body["codec"] not in _CONTAINER_CODECS:
                return self._param(annotation, value, location)
            return self._tagged(annotation, value, body, location)
        return self._container(annotation, value, location)

    @cached_property
    def _for_instances(self) -> TypedStructurer:
        return TypedStructurer(self._decoder, lambda cls: True)

    def _hinted(self, annotation: Any, body: Body, location: str) -> Any:
        """Restore the type that a hint names if the annotation accepts it, or else convert the JSON form."""
        form = body["value"]
        if CHANGED in body:
            check_changed_fields(annotation, body)
            return self.convert(annotation, form, location)
        try:
            state = self._decoder.decode(body.get("state"))
            cls = self._decoder.find_class(body["type"]) if "type" in body else type(state)
        except (CodecError, ImportError, LookupError) as error:  # the class may exist only where it was returned
            if _may_name_a_base(annotation, body.get("type", "")):
                raise TypeError(at_location(f"cannot find the class of the value: {error}", location)) from None
            return self.convert(annotation, form, location)
        if "type" not in body:
            return self._instance_or_form(annotation, state, form, location)
        if (member := accepting_member(annotation, cls)) is None:
            return self.convert(annotation, form, location)
        if state is None:
            return self._for_instances.convert(narrowed(member, cls), form, location)
        (table, keys), of_keys, of_values = state, key_annotation(member), part_annotation(member, None)
        if is_untyped(of_keys) or (
            of_keys is not str and all(accepting_member(of_keys, type(key)) for key in keys.values())
        ):
            parts = {key: self.convert(of_values, form[text], f"{location}[...]") for text, key in keys.items()}
        else:
            plain = member if typing.is_typeddict(member) else GenericAlias(dict, (of_keys, of_values))
            parts = self.convert(plain, {text: form[text] for text in keys}, location)
        for key, part in parts.items():
            table[key] = part
        return table

    def _param(self, annotation: Any, value: Any, location: str) -> Any:
        try:
            instance = self._decoder.decode(unmarked(value))
        except CodecError:  # the class may exist only where the param was submitted
            classes = (cls for cls in map(class_of, members_of(annotation)) if isinstance(cls, type))
            if any(field_annotations(cls) is not None for cls in classes):
                raise
            return self.convert(annotation, json_form(value), location)
        return self._instance_or_form(annotation, instance, json_form(value), location)

    def _instance_or_form(self, annotation: Any, instance: Any, form: Any, location: str) -> Any:
        if accepting_member(annotation, type(instance)) is not None:
            return instance
        for member in members_of(annotation):
            if is_pydantic_type(member) and not is_model(member):  # such as `AwareDatetime`
                with suppress(ValueError):
                    return validate_pydantic(member, instance, is_json=False)
        return self.convert(annotation, form, location)

    def _tagged(self, annotation: Any, value: Any, body: Body, location: str) -> Any:
        """Return the decoded value if that satisfies the annotation, and otherwise convert its view."""
        bare = unwrap_annotation(annotation)
        cls, args = typing.get_origin(bare) or bare, typing.get_args(bare)
        if cls in UNIONS and body["codec"] in _CONTAINER_CODECS and len(present := set(args) - {type(None)}) == 1:
            return self.convert(present.pop(), value, location)
        if body["codec"] == "dict" and isinstance(cls, type) and class_kind(cls) == "dict" and len(args) == 2:
            keys = view(value) if args[0] is str else [self.convert(args[0], key, location) for key, _ in body["state"]]
            parts = [self.convert(args[1], part, f"{location}[...]") for _, part in body["state"]]
            return (cls if cls in DICTS else dict)(zip(keys, parts, strict=True))

        # A container whose items have annotations is not decoded whole, because each item may need converting.
        has_item_types = args and isinstance(cls, type) and class_kind(cls) in ("list", "set")
        if not ((has_item_types or PARAM in body) and body["codec"] in _CONTAINER_CODECS):
            decoded = self._decoder.decode(value)
            is_missing_time = body["codec"] == "pandas.NaTType" and annotated_type(bare).names & {
                "datetime",
                "timedelta",
            }
            if is_missing_time or _satisfies(decoded, bare):
                if isinstance(decoded, float) and typing.get_origin(annotation) is typing.Annotated:
                    super().convert(annotation, float(decoded), location)  # check the constraints
                return decoded
            if is_pydantic_type(cls) and not is_model(cls):  # its view would lose a time zone
                with suppress(ValueError):
                    return validate_pydantic(bare, decoded, is_json=False)

        opened = view(value, lambda _: msgspec.NODEFAULT)
        if opened is msgspec.NODEFAULT:
            raise _mismatch(bare, describe(body), location)
        converted = (self._container if has_tags(opened) else super().convert)(annotation, opened, location)
        original = _COLLECTIONS.get(body["codec"])
        if original is not None and has_item_types and issubclass(original, cls):  # such as a `Sequence`
            return original(converted)
        return converted

    def _container(self, annotation: Any, value: Any, location: str) -> Any:
        """Convert a list or table that has tags inside."""
        bare = unwrap_annotation(annotation)
        if not is_pydantic_type(bare) and (converted := self._descend(bare, value, location)) is not msgspec.NODEFAULT:
            return converted
        if is_pydantic_type(bare) and any(PARAM in body for body in tags_in(value)):
            with suppress(ValueError):  # its fields may declare the classes of the param's parts
                return self._container(annotation, unmarked(value), location)
        if not has_tags(form := without_hints(value)):
            return super().convert(annotation, form, location)
        decode = self._decoder.decode
        decoded = {key: decode(part) for key, part in value.items()} if type(value) is dict else decode(value)
        if is_pydantic_type(bare):
            return validate_pydantic(bare, decoded, is_json=False)
        if bare in (tuple, set, frozenset) and type(value) is list:
            return bare(decoded)
        members = typing.get_args(bare) if typing.get_origin(bare) in UNIONS else (bare,)
        if any(not typing.get_args(member) and _satisfies(decoded, member) for member in members):
            return decoded
        raise _mismatch(bare, f"{instance_phrase(type(value).__name__)} that does not fit", location)


def _may_name_a_base(annotation: Any, reference: str) -> bool:
    """Return whether an annotation has a record class other than the one that `reference` names."""
    name = reference.partition(":")[2].partition("@")[0]
    classes = (cls for cls in map(class_of, members_of(annotation)) if isinstance(cls, type))
    return bool(name) and any(field_annotations(cls) is not None and cls.__qualname__ != name for cls in classes)


def _mismatch(annotation: Any, actual: str, location: str) -> ValueError:
    expected = annotation.__name__ if isinstance(annotation, type) else annotation
    return ValueError(at_location(f"Expected `{expected}`, got {actual}", location))
