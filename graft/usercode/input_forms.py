"""The JSON that stands for a Python value where only input can be stored, as in a schedule.

A schedule outlives releases, so it stores no class names: each run builds its instances again, with their hooks. A
value is therefore accepted only if that gives the same value.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from graft.errors import InvalidParams
from graft.plan.python_types import class_kind, field_values, is_model
from graft.plan.tags import escape_input
from graft.usercode.losses import find_losses
from graft.usercode.param_validators import ParamValidator
from graft.usercode.typed_arguments import classes_in
from graft.values.defaults import has_records, unset_paths
from graft.values.hints import is_json
from graft.values.json_data import to_json

UNKNOWN: Final = inspect.Parameter.empty
"""The annotation of a param whose flow is known only by name. Each instance is then built by its own class."""


def input_form(name: str, value: Any, annotation: Any = UNKNOWN, read_fields: Collection[str] = ()) -> Any:
    """Return the JSON from which an annotation restores the value of a param. Raises InvalidParams.

    The unset fields of a model are left out, so that they stay unset, unless an expression needs them (`read_fields`).
    """
    form = to_json(value, f"the param `{name}`")
    for *path, key in unset_paths(value):
        if key not in read_fields:
            with suppress(LookupError, TypeError):  # The model may have a custom serializer.
                del _part_at(form, path)[key]
    if annotation is not UNKNOWN:
        _check_restored(name, value, form, annotation)
    else:
        for instance in _instances(value):
            input_form(name, instance, type(instance), read_fields)
    return form


def with_input_forms(params: Mapping[str, Any]) -> dict[str, Any]:
    """Replace the params that contain records with their JSON, for a flow without its code. Raises InvalidParams."""
    instances = {name: value for name, value in params.items() if not is_json(value) and has_records(value)}
    return {**params, **{name: input_form(name, value) for name, value in instances.items()}}


def _part_at(form: Any, path: list[str | int]) -> Any:
    for key in path:
        form = form[key]
    return form


def _instances(value: Any) -> Iterator[Any]:
    """Yield the outermost records in a value."""
    if _is_record(value):
        yield value
    elif isinstance(value, (Mapping, list, tuple, set, frozenset)):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _instances(item)


def _is_record(value: Any) -> bool:
    return class_kind(value.__class__) in ("record", "object")


def _check_restored(name: str, value: Any, form: Any, annotation: Any) -> None:
    try:
        restored = ParamValidator("", name, annotation, UNKNOWN).validate(escape_input(form))
    except ValueError as error:
        raise InvalidParams(f"invalid param `{name}`: {error}") from None
    # Nothing converts the JSON of a part without an annotation.
    is_untyped = any(loss.is_untyped for loss in find_losses(value, annotation))
    if is_untyped or _is_changed(value, restored, tuple(classes_in(annotation, set()))):
        raise InvalidParams(
            f"the param `{name}` is stored as JSON, and converting that back would change it",
            hint="pass the plain JSON that it was built from, or annotate the parameter with its exact type",
        )


def _is_changed(given: Any, restored: Any, declared: tuple[type, ...]) -> bool:
    """Return whether a value has come back with another declared class, or a record with other contents."""
    if is_json(given):  # It is input, which has yet to go through any hook.
        return False
    pairs: list[tuple[Any, Any]] = []
    if isinstance(given, Mapping) or (_is_record(given) and _is_record(restored)):
        if _is_record(given) and (_is_other_class(given, restored, declared) or _form(given) != _form(restored)):
            return True
        if is_model(type(given)) and type(restored) is type(given):
            return bool(given != restored)
        fields = _fields(restored)
        pairs = [(part, fields[key]) for key, part in _fields(given).items() if key in fields]
    elif isinstance(given, (list, tuple)) and isinstance(restored, (list, tuple)):
        pairs = list(zip(given, restored, strict=False))
    elif isinstance(given, (set, frozenset)) and isinstance(restored, (set, frozenset)):
        return any(map(_is_record, given)) and _form(given) != _form(restored)
    else:
        return type(given) in declared and type(given) not in (list, tuple) and not isinstance(restored, type(given))
    return any(_is_changed(*pair, declared) for pair in pairs)


def _is_other_class(given: Any, restored: Any, declared: tuple[type, ...]) -> bool:
    """Return whether a record has become its base class, or another member of a union."""
    return not isinstance(restored, type(given)) and (type(given) in declared or isinstance(given, type(restored)))


def _fields(value: Any) -> Mapping[Any, Any]:
    return value if isinstance(value, Mapping) else field_values(value)


def _form(value: Any) -> Any:
    return to_json(value, "the param")
