"""The functions behind the validator steps of a Python flow (`graft.plan.validators`).

A validator converts a submitted param to its annotation, as the argument of a task is converted, and returns it. Unlike
a task, it also applies the rules that must run only once: constraints, `Annotated` validators and attrs converters.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import attrs
import msgspec

from graft.errors import GraftError
from graft.plan.defaults import CHANGED
from graft.plan.python_types import class_kind, field_annotations, field_values, is_model, unwrap_annotation
from graft.plan.tags import escape_input, exported, has_tags, plain, tag_body
from graft.plan.types import Type
from graft.stored_names import keep_released_names
from graft.usercode.annotations import class_fields, type_tree
from graft.usercode.skip import Skip
from graft.usercode.structuring import UNIONS, IsInstance, at_location, has_hooks, is_pydantic_type, validate_pydantic
from graft.usercode.typed_arguments import TypedStructurer, check_changed_fields, classes_in
from graft.utilities.suggestions import did_you_mean
from graft.values import CodecError, Decoder, Encoder
from graft.values.encoding import has_part
from graft.values.params import unmarked
from graft.values.subclasses import is_subclass_without_codec

_RULE_PACKAGES: Final = ("pydantic", "annotated_types")


class ParamValidator:
    """A target that takes one param, and returns its validated value. `default` may be `inspect.Parameter.empty`."""

    def __init__(self, module: str, qualname: str, annotation: Any, default: Any, *, is_in_app: bool = False) -> None:
        self.__module__, self.__qualname__, self.__name__ = module, qualname, qualname.rpartition(".")[2]
        self.annotation, self.default = annotation, default
        self.__annotations__ = {self.__name__: annotation, "return": annotation}
        self.__signature__ = inspect.Signature([inspect.Parameter(self.__name__, inspect.Parameter.KEYWORD_ONLY)])
        # In an app, a run may have the default of another release, whose classes have further fields.
        self.is_in_app = is_in_app
        self.is_secret = any(isinstance(item, Mapping) and item.get("secret") for item in _metadata(annotation))

    def __reduce__(self) -> tuple[Any, ...]:
        return ParamValidator, (self.__module__, self.__qualname__, self.annotation, self.default)

    def __call__(self, /, **params: Any) -> Any:
        """Return the result of `validate`, unless it must not be stored."""
        if not self.is_storable(value := params[self.__name__]):
            raise Skip("the param is valid, but cannot be stored: each task converts it")
        return value

    def validate(self, stored: Any, decoder: Decoder | None = None, is_instance: IsInstance | None = None) -> Any:
        """Convert a value in stored form. Raises ValueError, whose message never contains a secret."""
        decoder = decoder or Decoder()
        try:
            value = self._convert(stored, decoder, is_instance)
            is_stable = self.is_storable(value) or is_same(value, self._convert(stored, decoder, is_instance))
        except GraftError:
            raise
        except Exception as error:  # a hook may raise anything
            reason = str(error) if isinstance(error, (ValueError, TypeError)) else f"{type(error).__name__}: {error}"
            raise ValueError("the value is invalid" if self.is_secret else reason) from None
        if not is_stable:
            raise ValueError(
                "validating it twice gives different values, and it cannot be stored because it is secret or has a "
                "field without a codec; supply the generated fields, or move them to another param"
            )
        return value

    def is_storable(self, value: Any) -> bool:
        try:
            Encoder(None).encode(value)
        except CodecError:
            return False
        return not (self.is_secret or has_part(value, _loses_string_class))

    def _convert(self, stored: Any, decoder: Decoder, is_instance: IsInstance | None) -> Any:
        decoder.prefer(classes_in(self.annotation, set()))
        converter = _Validating(decoder, is_instance)
        body = tag_body(stored)
        if body is not None and CHANGED in body:
            check_changed_fields(self.annotation, body)
            stored = body["value"]
            converter.checks_spelling = False
        default = self._default_form()
        if default is not None and not has_tags(stored):
            if stored == default:  # It has been through its hooks already.
                return self.default
            converter.may_be_default = self.is_in_app and _includes(stored, default)
        try:
            return converter.convert(self.annotation, stored, "$")
        except CodecError:  # only the caller has the class of this instance: accept an equal one of the declared class
            with suppress(ValueError, TypeError, GraftError):
                value = _Validating(decoder, None).convert(self.annotation, escape_input(exported(stored)), "$")
                if _includes(plain(Encoder(None).exact(value)), plain(unmarked(stored))):
                    return value
            raise

    def _default_form(self) -> Any:
        """Return the JSON form of the default, or None."""
        if self.default is not inspect.Parameter.empty and self.default is not None:
            with suppress(Exception):  # the conversion reports it
                return msgspec.json.decode(msgspec.json.encode(exported(Encoder(None).encode(self.default))))
        return None


def is_same(left: Any, right: Any) -> bool:
    """Compare two values by type and by field. Objects without a stored form, such as clients, only by type."""
    if type(left) is not type(right):
        return False
    kind = class_kind(left.__class__)
    if hasattr(left, "get_secret_value"):
        return bool(left == right)
    if kind in ("record", "object"):
        return is_same(field_values(left), field_values(right))
    if kind == "dict":
        return left.keys() == right.keys() and all(is_same(left[key], right[key]) for key in left)
    if kind in ("list", "namedtuple"):
        return len(left) == len(right) and all(map(is_same, left, right, strict=False))
    return kind == "Any" or bool(left == right)


def _includes(whole: Any, part: Any) -> bool:
    if type(whole) is dict and type(part) is dict:
        return all(key in whole and _includes(whole[key], item) for key, item in part.items())
    if type(whole) is list and type(part) is list:
        return len(whole) == len(part) and all(map(_includes, whole, part, strict=False))
    return bool(whole == part)


def _metadata(annotation: Any) -> Iterator[Any]:
    """Yield the `Annotated` metadata of an annotation, or of the members of a union."""
    yield from getattr(annotation, "__metadata__", ())
    for member in typing.get_args(annotation) if typing.get_origin(annotation) in UNIONS else ():
        yield from _metadata(member)


def _has_pydantic_rules(annotation: Any) -> bool:
    return any(
        type(item).__module__.partition(".")[0] in _RULE_PACKAGES or hasattr(item, "__get_pydantic_core_schema__")
        for item in getattr(annotation, "__metadata__", ())
    )


def needs_validator(annotation: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Return whether converting a value may run user code, add a default or apply a rule that the plan lacks."""
    if _has_pydantic_rules(annotation) or any(isinstance(item, msgspec.Meta) for item in _metadata(annotation)):
        return True
    annotation = unwrap_annotation(annotation)
    cls, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if annotation in seen:
        return False
    if isinstance(cls, type):
        if is_pydantic_type(cls) or hasattr(cls, "__pydantic_validator__") or has_hooks(cls) or _defaulted(cls):
            return True
        if attrs.has(cls) and any(field.validator or field.converter for field in attrs.fields(cls)):
            return True
        parts += tuple((field_annotations(cls) or {}).values())
    return any(needs_validator(part, (*seen, annotation)) for part in parts)


def has_rules(annotation: Any) -> bool:
    """Return whether a constraint or a validator may refuse a value of the right type."""
    if annotation is None or isinstance(annotation, (str, dict, list)):
        return False
    return _has_constraints(annotation) or any(map(_has_validators, classes_in(annotation, set())))


def _has_constraints(annotation: Any) -> bool:
    if _has_pydantic_rules(annotation) or any(isinstance(item, msgspec.Meta) for item in _metadata(annotation)):
        return True
    return any(map(_has_constraints, typing.get_args(annotation)))


def _loses_string_class(value: Any) -> bool:
    return isinstance(value, str) and is_subclass_without_codec(value)


def _has_validators(cls: type) -> bool:
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is not None:
        fields = getattr(cls, "model_fields", {}).values()
        return bool(decorators.field_validators or decorators.model_validators or any(f.metadata for f in fields))
    return has_hooks(cls) or (attrs.has(cls) and any(field.validator for field in attrs.fields(cls)))


def _defaulted(cls: type) -> set[str]:
    return {name for name, _, omittable in class_fields(cls) or () if omittable == "argument"}


def input_type(annotation: Any, seen: tuple[Any, ...] = ()) -> Type:
    """Return a type that shows where the submitted value has strings, also inside models. The rest is `any`."""
    annotation = unwrap_annotation(annotation)
    cls = typing.get_origin(annotation) or annotation
    parts = typing.get_args(annotation)
    if annotation in seen:  # A `Type` cannot be recursive.
        return "any"
    seen = (*seen, annotation)
    if cls in UNIONS:
        types = {input_type(part, seen) for part in parts if part is not type(None)}
        return types.pop() if len(types) == 1 else "any"
    kind = class_kind(cls) if isinstance(cls, type) else ""
    if kind in ("record", "object"):
        fields = {name: input_type(hint, seen) for name, hint in (field_annotations(cls) or {}).items()}
        if is_model(cls):
            for name, field in cls.model_fields.items():
                if isinstance(field.validation_alias, str):  # The submitted value may use the alias as its key.
                    fields[field.validation_alias] = fields[name]
        if getattr(cls, "__pydantic_root_model__", False):  # It is submitted as its only field, without a table.
            return fields["root"]
        typed = tuple(entry for entry in fields.items() if entry[1] != "any")
        return ("record", typed) if typed else "any"
    if parts and kind == "dict":
        return ("table", input_type(parts[-1], seen))
    if kind in ("list", "set") and len(set(parts) - {...}) == 1:  # This excludes a tuple of different types.
        return ("list", input_type(parts[0], seen))
    type_ = type_tree(annotation, argument=True)
    is_text = type_ == "string" or (type_[0] == "enum" and all(isinstance(option, str) for option in type_[1]))
    return "string" if is_text else "any"


class _Validating(TypedStructurer):
    """A converter for input, which has not been through any of the rules of its type."""

    # False if another release of the classes has accepted the names.
    checks_spelling = True
    # True if the value may be another release's default. A record may then have further fields, if it omits none.
    may_be_default = False

    def convert(self, annotation: Any, value: Any, location: str) -> Any:
        bare = unwrap_annotation(annotation)
        is_dataclass = hasattr(bare, "__pydantic_validator__") and not is_model(bare)
        if _has_pydantic_rules(annotation) or (is_dataclass and not (self._is_instance and self._is_instance(bare))):
            from pydantic import PydanticSchemaGenerationError

            with suppress(PydanticSchemaGenerationError):  # such as a data frame with a description
                is_typed = has_tags(value)
                decoded = self._restored(bare, value) if is_typed else value
                return validate_pydantic(annotation, decoded, is_json=not is_typed, location=location)
        return super().convert(annotation, value, location)

    def _restored(self, annotation: Any, value: Any) -> Any:
        with suppress(ValueError, TypeError):  # a `BeforeValidator` may accept another type
            return TypedStructurer(self._decoder, self._is_instance).convert(annotation, value, "$")
        return self._decoder.decode(unmarked(value))

    def needs_descent(self, annotation: Any) -> bool:
        bare = unwrap_annotation(annotation)
        is_constrained = any(isinstance(item, msgspec.Meta) for item in getattr(annotation, "__metadata__", ()))
        return super().needs_descent(annotation) or (
            not is_constrained and not is_pydantic_type(bare) and needs_validator(bare)
        )

    def _record(self, annotation: Any, value: dict[str, Any], location: str) -> Any:
        """Reject an unknown field where it may be a misspelling, and a default would take its place."""
        cls = typing.get_origin(annotation) or annotation
        known = [*getattr(cls, "__struct_encode_fields__", field_annotations(cls) or ())]
        tag = getattr(getattr(cls, "__struct_config__", None), "tag_field", None)
        omittable = _defaulted(cls) - (value.keys() if self._is_instance or self.may_be_default else set())
        for key in value if omittable and self.checks_spelling else ():
            if key not in known and key != tag:
                hint = did_you_mean(key, known) or f"the fields are {', '.join(known)}"
                raise ValueError(at_location(f"unknown field `{key[:80]}`; {hint}", location))
        return super()._record(annotation, value, location)

    def construct(self, cls: Any, fields: dict[str, Any]) -> Any:
        if not attrs.has(cls) or (self._is_instance and self._is_instance(cls)):
            return super().construct(cls, fields)
        given = (field for field in attrs.fields(cls) if field.init and field.name in fields)
        return cls(**{field.alias: fields[field.name] for field in given})  # this runs the converters


keep_released_names(__name__)
