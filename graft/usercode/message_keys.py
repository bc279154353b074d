"""The search for misspelled keys in a message whose type is a Python annotation (`graft.plan.misspellings`).

It follows the annotation, the JSON and the converted value together. The value shows which class of a union was chosen,
and which fields of a pydantic model were set, whether by name, by alias or by a validator.
"""

from __future__ import annotations

import typing
from collections.abc import Iterator
from typing import Any

from graft.plan.misspellings import Misspelling, compare_keys, key_path
from graft.plan.python_types import bound_annotations, class_kind, field_annotations, is_model
from graft.usercode.annotations import class_fields
from graft.usercode.losses import class_of, members_of, part_annotation


def find_misspellings(
    annotation: Any, payload: Any, value: Any, path: str = "", model: Any = None
) -> Iterator[Misspelling]:
    """Yield the misspelled keys of a JSON payload.

    Args:
        annotation: The declared type.
        payload: The JSON.
        value: What it was converted to, or None if that is unknown, as for an item of a set.
        path: The location of the payload in its message.
        model: The innermost pydantic model that contains it, if any.
    """
    if not isinstance(payload, (dict, list)):
        return
    # Find the alternative of the annotation that a list or a table was converted to, if that is known.
    members = [member for member in members_of(annotation) if isinstance(class_of(member), type)]
    if len(members) > 1:
        members = [member for member in members if class_of(member) is type(value)]
    member = members[0] if len(members) == 1 else None
    cls = class_of(member)
    if member is None:
        return
    if is_model(cls):
        yield from _search_model(cls, payload, value, path)
    elif isinstance(payload, dict) and class_fields(typing.get_origin(member) or member) is not None:
        yield from _search_record(member, payload, value, path, model)
    elif isinstance(payload, dict) and class_kind(cls) == "dict":
        items = _counterparts(payload, list(value.values()) if isinstance(value, dict) else None)
        for (key, part), item in zip(payload.items(), items, strict=True):
            yield from find_misspellings(part_annotation(member, key), part, item, key_path(path, key), model)
    elif isinstance(payload, list):
        for index, (part, item) in enumerate(zip(payload, _counterparts(payload, value), strict=True)):
            yield from find_misspellings(part_annotation(member, index), part, item, f"{path}[{index}]", model)


def _counterparts(payload: list[Any] | dict[str, Any], items: Any) -> list[Any]:
    """Return the converted item for each of a payload's, or None for each if they cannot be paired."""
    if isinstance(items, (list, tuple)) and len(items) == len(payload):
        return list(items)
    return [None] * len(payload)


def _search_record(member: Any, payload: dict[str, Any], value: Any, path: str, model: Any) -> Iterator[Misspelling]:
    """Search a dataclass, an attrs class, a struct or a TypedDict."""
    cls = typing.get_origin(member) or member
    hints = bound_annotations(member) or {}
    names = dict(zip(getattr(cls, "__struct_encode_fields__", hints), hints, strict=True))
    omitted = [key for key, _, _ in class_fields(cls) or () if key not in payload]
    if model is not None:
        omitted = [key for key in omitted if not _may_have_alias(model, cls, hints.get(key))]
    yield from compare_keys((key for key in payload if key not in names), omitted, path)
    for key, name in names.items():
        item = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
        yield from find_misspellings(hints[name], payload.get(key), item, key_path(path, key), model)


def _may_have_alias(model: Any, cls: type, hint: Any) -> bool:
    """Return whether pydantic may accept another key for a field of a record that is inside a model."""
    has_own_rules = any(hasattr(cls, name) for name in ("__pydantic_fields__", "__pydantic_config__"))
    return has_own_rules or hasattr(hint, "__metadata__") or bool(model.model_config.get("alias_generator"))


def _search_model(cls: Any, payload: Any, value: Any, path: str) -> Iterator[Misspelling]:
    hints = field_annotations(cls) or {}
    if cls.__pydantic_root_model__:
        yield from find_misspellings(hints["root"], payload, getattr(value, "root", None), path, cls)
        return
    if not isinstance(payload, dict):
        return
    known: set[str] = set()
    omitted: list[str] = []
    for name, field in cls.model_fields.items():
        keys = [name, *_alias_keys(field.validation_alias)]
        known.update(keys)
        given = next((key for key in reversed(keys) if key in payload), None)
        if given is not None:
            item = getattr(value, name, None)
            yield from find_misspellings(hints[name], payload[given], item, key_path(path, given), cls)
        elif name not in getattr(value, "model_fields_set", ()):
            omitted += keys
    yield from compare_keys((key for key in payload if key not in known), omitted, path)


def _alias_keys(alias: Any) -> list[str]:
    """Return the keys from which a string, an `AliasChoices` or an `AliasPath` reads."""
    if alias is None:
        return []
    if isinstance(alias, str):
        return [alias]
    if hasattr(alias, "choices"):
        return [key for choice in alias.choices for key in _alias_keys(choice)]
    return [alias.path[0]]
