"""Marks on the tags of a param, which has two forms: its validated instance, and the JSON that it was submitted as.

A model that a task returns stays a model wherever it goes. A param is an instance only for a parameter that declares
its class. Everything else receives its JSON form, whose keys are the aliases or names that the submitter used.

An expression can select any part of a param, so every tag in it has the field `PARAM`. For a model, that field maps the
names of its fields to their keys in the view, where they differ.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from graft.errors import ExpressionError
from graft.plan.python_types import is_model
from graft.plan.tags import (
    CONTENT,
    PARAM,
    TAG,
    Body,
    escape,
    exported,
    is_hint,
    json_form,
    map_children,
    tag_body,
    view,
    wrap,
)
from graft.values.classes import class_reference
from graft.values.encoding import has_part

_IDENTITIES: Final = ("class", "member", "flags", "bits", "fields", "unset", "arguments")  # fields of tags


def mark_param(stored: Any, value: Any, submitted: Any) -> Any:
    """Mark `stored`, the exact form of `value`, except for the parts that `submitted` has from a task's result."""
    models: dict[str, Any] = {}

    def collect(part: Any) -> bool:
        if is_model(cls := type(part)):
            models[class_reference(part.__pydantic_generic_metadata__["origin"] or cls)] = cls
        return False

    has_part(value, collect)
    return _mark(stored, submitted, models)


def _mark(stored: Any, submitted: Any, models: dict[str, Any]) -> Any:
    if type(stored) not in (dict, list):
        return stored
    if source := tag_body(submitted):
        return _mark(stored, json_form(submitted), models) if is_hint(source) else stored
    parts = dict(enumerate(submitted)) if type(submitted) is list else submitted if type(submitted) is dict else {}
    if (body := tag_body(stored)) is None:
        entries = stored.items() if type(stored) is dict else enumerate(stored)
        marked = {key: _mark(part, parts.get(key), models) for key, part in entries}
        return marked if type(stored) is dict else list(marked.values())
    if body["codec"] == "dict" and (table := view(stored, lambda _: None)):
        values = _mark(list(table.values()), list(map(parts.get, table)), models)
        return {TAG: body | {PARAM: {}, "state": [[key, values[n]] for n, (key, _) in enumerate(body["state"])]}}
    if "value" not in body:
        return stored
    model = models.get(body["type"]) if body["codec"] == "pydantic.model" else None
    if model is None or model.__pydantic_root_model__:
        body = body | {PARAM: {}, "value": _mark(body["value"], submitted, models)}
    else:
        body = _mark_model(body, model, submitted, models)
    return {TAG: body}


def _mark_model(body: Body, model: Any, submitted: Any, models: dict[str, Any]) -> Body:
    """Name a model's fields as they were submitted. Its serializers apply only where they give what was submitted."""
    given, fields = submitted if type(submitted) is dict else {}, view(body["value"])
    keys = {name: _key(name, model.model_fields.get(name), given) for name in fields}
    if len(set(keys.values())) < len(keys):
        keys = {name: name for name in fields}
    table = {key: _mark(fields[name], given.get(key), models) for name, key in keys.items()}
    marked = {key: part for key, part in body.items() if key != "json"}
    marked |= {PARAM: {name: key for name, key in keys.items() if key != name}, "value": wrap(table)}
    dumped = body.get("json")
    if dumped is not None and dumped == submitted:
        return marked | {"json": dumped}
    if dumped is None and not model.model_computed_fields:
        return marked
    form = {}
    for name, key in keys.items():
        field = model.model_fields.get(name)
        if name in model.model_computed_fields or (field and field.exclude and key not in given):
            continue
        is_serialized = type(dumped) is dict and key in given and given[key] == dumped.get(name, dumped.get(key))
        form[key] = given[key] if is_serialized else table[key]
        with suppress(ExpressionError):  # such as NaN
            form[key] = escape(exported(form[key]))
    return marked | {"json": wrap(form)}


def _key(name: str, field: Any, given: dict[str, Any]) -> str:
    if field is None:
        return name
    default = field.serialization_alias or name
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    return next((key for key in (*aliases, default, name) if isinstance(key, str) and key in given), default)


def unmarked(stored: Any, _: None = None) -> Any:
    """Return the stored form that is decoded to a param's instances."""
    if (body := tag_body(stored)) is None:
        return map_children(unmarked, stored)
    names = {key: name for name, key in body.get(PARAM, {}).items()}
    body = {key: unmarked(part) if key in CONTENT else part for key, part in body.items() if key != PARAM}
    if names:
        body["value"] = wrap({names.get(key, key): part for key, part in view(body["value"]).items()})
    return {TAG: body}


def without_identities(stored: Any, _: None = None) -> Any:
    """Return a param as releases before cluster version 13 stored it, to recognize a run that one of them started."""
    if (body := tag_body(stored)) is None:
        return map_children(without_identities, stored)
    body = {key: without_identities(part) if key in CONTENT else part for key, part in body.items()}
    if body["codec"] in ("set", "frozenset"):
        body["value"] = sorted(body["value"], key=repr)
    return {TAG: {key: part for key, part in body.items() if key not in _IDENTITIES}}
