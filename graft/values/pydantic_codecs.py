"""Codecs for pydantic 2 models, and for pydantic's field types such as `HttpUrl`.

A model is stored attribute by attribute. Dumping and validating it was rejected: validators would run twice, excluded
fields would be lost, and a subclass in a field would become its base class.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

import pydantic
from pydantic_core import PydanticCustomError, PydanticKnownError, PydanticUndefined

from graft.plan.defaults import DEFAULTS
from graft.plan.python_types import is_model
from graft.plan.tags import Body, escape, make_tag
from graft.values.class_descriptions import resolve_type, type_expression
from graft.values.classes import class_reference, subclasses
from graft.values.decoding import Decoder
from graft.values.defaults import default_fields
from graft.values.encoding import Encoder
from graft.values.pydantic_json import customizes_json
from graft.values.record_codecs import constant_default, removed_field, required_field, without_unknown_defaults
from graft.values.sets import with_stable_sets


def supports(cls: type) -> bool:
    return is_model(cls) or (hasattr(cls, "__get_pydantic_core_schema__") and not hasattr(cls, "get_secret_value"))


@lru_cache(maxsize=256)
def _adapter(cls: Any) -> Any:
    return pydantic.TypeAdapter(cls)


def encode(value: Any, encoder: Encoder) -> Any:
    cls: Any = type(value)
    if not is_model(cls):
        dumped = _adapter(cls).dump_python(value, mode="json")
        if _adapter(cls).validate_python(dumped) != value:
            raise ValueError("its JSON form does not restore it")
        return make_tag("pydantic.value", type=class_reference(cls), value=escape(dumped))
    fields = {name: part for name, part in vars(value).items() if name in cls.model_fields} | (value.model_extra or {})
    state = [sorted(fields.keys() - value.model_fields_set), value.__pydantic_private__]
    fields |= {name: getattr(value, name) for name in cls.model_computed_fields}
    body = {"value": encoder.exact(value.root if cls.__pydantic_root_model__ else fields)}
    if any(state):
        body["state"] = encoder.exact(state)
    if customizes_json(cls):
        dumped = value if encoder.history_version == 0 else with_stable_sets(value)  # its sets become lists
        try:
            body["json"] = escape(dumped.model_dump(mode="json", warnings=False))
        except ValueError:  # a field has no JSON form, so the model is opaque outside Python
            body["json"] = make_tag(cls.__name__)
    if origin := cls.__pydantic_generic_metadata__["origin"]:
        body["generic"] = cls.__name__
        if encoder.history_version > 0:
            body |= _type_arguments(cls, encoder)
    if encoder.marks_defaults and not cls.__pydantic_root_model__ and (defaults := default_fields(value)):
        body[DEFAULTS] = [field.name for field in defaults]
    return make_tag("pydantic.model", **encoder.identify(origin or cls), **body)


def _type_arguments(cls: Any, encoder: Encoder) -> Body:
    """Return the field of a tag that has the `int` of a `Page[int]`."""
    try:
        return {"arguments": list(map(type_expression, cls.__pydantic_generic_metadata__["args"]))}
    except TypeError as error:
        problem = f"after a restart, the class `{cls.__name__}` may lose its type arguments ({error})"
        encoder.warn(f"{problem}; derive a class from it at the top level of a module")
        return {}


def decode(body: Body, decoder: Decoder) -> Any:
    """Restore a model without running its validators, or a value of one of pydantic's field types.

    The class may have changed since the model was stored. An added field or private attribute gets its default. A
    removed field is an error, unless it was marked as holding its default or the class allows extra fields.
    """
    if body["codec"] == "pydantic.value":
        return _adapter(decoder.find_class(body["type"])).validate_python(decoder.decode(body["value"]))
    cls = decoder.class_of(body, pydantic.BaseModel)
    if "arguments" in body and cls.__pydantic_generic_metadata__["parameters"]:
        cls = cls[tuple(resolve_type(argument, decoder.find_class) for argument in body["arguments"])]
    elif "generic" in body:  # instances of `Page[Order]` and of `Page` are equal
        cls = next((subclass for subclass in subclasses(cls) if subclass.__name__ == body["generic"]), cls)
    value = decoder.decode(without_unknown_defaults(body["value"], body, cls.model_fields))
    unset, private = decoder.decode(body.get("state", [[], None]))
    stored = {"root": value} if cls.__pydantic_root_model__ else value
    stored = {name: part for name, part in stored.items() if name not in cls.model_computed_fields}
    # This must precede `_take_fields`, which leaves only the extra fields in `stored`.
    fields_set = decoder.stabilize(stored.keys() - unset)
    attributes = {"__pydantic_fields_set__": fields_set, "__dict__": _take_fields(cls, stored, decoder)}
    allows_extra = cls.model_config.get("extra") == "allow"
    if stored and not allows_extra:
        raise removed_field(cls, min(stored))
    model = cls.__new__(cls)
    private = private or ({} if cls.__private_attributes__ else None)
    if private is not None and decoder.history_version != 0:
        for name, attribute in cls.__private_attributes__.items():
            if name not in private and attribute.default is not PydanticUndefined:
                private[name] = copy.deepcopy(attribute.default)
            elif name not in private and attribute.default_factory is not None:
                private[name] = _default(cls, name, attribute.default_factory, decoder)
    model.__setstate__(
        attributes | {"__pydantic_extra__": stored if allows_extra else None, "__pydantic_private__": private}
    )
    if private is not None:  # `RootModel.__setstate__` ignores them
        object.__setattr__(model, "__pydantic_private__", private)
    return model


def _take_fields(cls: Any, stored: dict[str, Any], decoder: Decoder) -> dict[str, Any]:
    """Remove the model's fields from `stored` and return them. A field that was added since gets its default."""
    fields = {}
    for name, field in cls.model_fields.items():
        if name in stored:
            fields[name] = stored.pop(name)
        elif field.is_required():
            raise required_field(cls, name)
        elif field.default_factory is None:
            fields[name] = field.get_default()
        else:
            fields[name] = _default(cls, name, partial(field.get_default, call_default_factory=True), decoder)
    return fields


def _default(cls: type, name: str, factory: Callable[[], Any], decoder: Decoder) -> Any:
    return constant_default(cls, name, factory) if decoder.is_replayed else factory()


def with_custom_errors(errors: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Prepare the `errors()` of a `ValidationError` for `from_exception_data`, which knows only its own types."""
    for error in (error for error in errors if type(error["type"]) is str):
        try:
            PydanticKnownError(error["type"], error.get("ctx"))
        except KeyError, TypeError:
            error["type"] = PydanticCustomError(error["type"], error["msg"], error.get("ctx"))
    return errors
