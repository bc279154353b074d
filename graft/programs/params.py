"""The stored form of the params that a Python program passes.

A param is JSON unless that would change it. An instance is stored like a result, with tags or type hints, so that it
keeps its class and is not validated again. Such a value is uploaded, because a tag in a request itself is only data.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.api.malformed_params import malformed_params
from graft.errors import InvalidParams, InvalidText
from graft.expressions.dataflow import PlanDataflow, uses_pickle
from graft.plan import Param
from graft.plan.calls import is_async
from graft.plan.defaults import encode_summary, with_changed_fields
from graft.plan.python_types import (
    STORED_AS,
    ValuePath,
    class_kind,
    field_values,
    is_array,
    is_model,
    is_zoned,
    value_type,
)
from graft.plan.spilled import INLINE_BYTES, spill
from graft.plan.tags import HINT, PARAM, escape, escape_input, has_tags, make_tag, tags_in
from graft.plan.types import convert
from graft.plan.validators import validated_params
from graft.programs.param_checks import check_param, invalid_params
from graft.programs.records import Program
from graft.storage.blobs.payloads import BlobPayloads
from graft.usercode.by_value.origins import is_importable
from graft.usercode.losses import find_losses
from graft.usercode.param_validators import ParamValidator, is_same
from graft.usercode.structuring import is_pydantic_type
from graft.usercode.task_params import task_params
from graft.usercode.typed_arguments import classes_in
from graft.utilities.type_hints import type_hints
from graft.values import CodecError, Encoder
from graft.values.defaults import changed_fields, default_paths, has_records
from graft.values.encoding import has_pandas_scalars
from graft.values.hints import SCALARS, Hinter, is_easily_lost, is_json
from graft.values.json_data import to_json
from graft.values.params import mark_param
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.recording import iter_nodes
from graft_dsl.python.steps import FlowFunction

MAX_SUMMARY_BYTES: Final = 1024  # of each typed argument of a task


@frozen
class ConvertedParams:
    """The params of a start, apart by how they are stored.

    Attributes:
        forms: The JSON forms of those that have one, with defaults.
        typed: The stored forms of those that JSON would not restore. They are spilled, if there is a store.
        error: The error to raise unless the run exists, if a validator has refused a value.
    """

    forms: dict[str, Any]
    typed: dict[str, Any]
    error: InvalidParams | None


def convert_params(
    program: Program, flow: object, params: Mapping[str, Any], store: BlobPayloads | None, *, checks_early: bool
) -> ConvertedParams:
    """Convert params to their stored forms. Raises InvalidParams.

    Without `checks_early`, the validators are left to the run, unless an instance has to travel as JSON.
    """
    if program.plan.root.is_task:
        return _convert_arguments(program, flow, params, store)
    forms, typed = _json_forms(program, params, store)
    function = flow if isinstance(flow, FlowFunction) else None
    problems = list(malformed_params(program.plan, forms).values())
    is_small = len(msgspec.json.encode(forms)) <= INLINE_BYTES // 2  # quoting can double the size
    validated = validated_params(program.plan.root)
    for param in (param for param in program.plan.root.params if param.name in forms):
        name = param.name
        validator = getattr(function.validators, name, None) if function else None
        value = params.get(name)
        # Another release of an app must know which fields hold their defaults (`graft.plan.defaults`).
        is_marked = program.is_app and name in params and not param.secret and store is not None
        stored = None if param.secret else _typed_form(program, function, param, value, forms[name])
        needs_check = checks_early or (stored is None and not is_json(value))
        is_checked = name in validated and needs_check
        if validator is not None and is_checked:
            param_problems = check_param(validator, escape_input(forms[name]) if stored is None else stored)
            if not param_problems and stored is None:  # The value travels as JSON, which must restore it.
                param_problems = _check_restored(validator, value, forms[name])
            problems += param_problems
        # Large JSON stays as it is, because a reference would have no summary for the flow's concurrency key.
        if is_marked and name in validated and not problems and (is_small or stored is not None):
            stored = _with_changed_fields(stored, forms[name], value, validator if is_checked else None)
        if stored is not None:
            defaults = set(default_paths(value)) if is_marked else set()
            typed[name] = _spill(stored, store, encode_summary(forms[name], defaults) if is_small else b"")
    return ConvertedParams(forms, typed, invalid_params(program.plan, problems))


def _convert_arguments(
    program: Program, flow: object, params: Mapping[str, Any], store: BlobPayloads | None
) -> ConvertedParams:
    """Convert the params of a task, which gets them as they are. Without the task itself, JSON is input to convert."""
    from graft_dsl.params import coerce_params

    declared = {param.name: param for param in program.plan.root.params}
    encoder = Encoder(store, pickle=uses_pickle(program.plan), marks_defaults=True)
    plain = {}
    typed = {}
    for name, value in params.items():
        try:
            stored = encoder.exact(value)
            if name in declared and has_tags(stored):
                typed[name] = _spill(stored, store, _summary_of(value))
            elif (
                name in declared and isinstance(flow, TaskFlow) and not _survives_as_json(flow, declared[name], stored)
            ):
                typed[name] = _spill(make_tag(HINT, type="builtins:object", value=stored), store, _summary_of(value))
            else:
                plain[str(name)] = stored
        except CodecError as error:
            raise InvalidParams(f"the argument `{name}`{error.path} {error.message}", hint=error.hint) from None
        except RecursionError:
            raise InvalidParams(f"the argument `{name}` contains itself or is nested too deeply") from None
        except UnicodeEncodeError as error:
            raise InvalidText.of(f"the argument `{name}`", error) from None
    others = [param for param in declared.values() if param.name not in typed]
    return ConvertedParams(coerce_params(others if typed else program.plan, plain, from_text=False), typed, None)


def _survives_as_json(flow: TaskFlow, param: Param, value: Any) -> bool:
    """Return whether neither the service nor a worker would convert or refuse a JSON argument."""
    try:
        is_unchanged = msgspec.json.encode(convert(param.type, value)) == msgspec.json.encode(value)
    except ValueError:
        return False
    return is_unchanged and task_params(flow.task.function).is_plain(param.name, value)


def _summary_of(value: Any) -> bytes:
    """Return the JSON form by which a small argument is displayed and compared, if it has one."""
    try:
        summary = encode_summary(to_json(value, "the argument"), set(default_paths(value)))
    except InvalidParams:
        return b""
    return summary if len(summary) <= MAX_SUMMARY_BYTES else b""


def _with_changed_fields(stored: Any | None, form: Any, value: Any, validator: ParamValidator | None) -> Any | None:
    """Add the fields that another release must not drop to the stored form of a valid param, or to its JSON `form`."""
    if any(PARAM in body for body in tags_in(stored)):
        # It is exact, so its records have their own marks.
        return stored
    submitted = escape_input(form) if stored is None else stored
    if validator is not None and stored is None and isinstance(form, (dict, list)):
        value = validator.validate(submitted)
        if not validator.is_storable(value):
            return None
    return with_changed_fields(submitted, changed_fields(value)) if has_records(value) else stored


def _spill(stored: Any, store: BlobPayloads | None, form: bytes = b"") -> Any:
    if store is None:
        return stored
    return msgspec.Raw(spill(msgspec.json.encode(stored), store.write, form))


def _json_forms(
    program: Program, params: Mapping[str, Any], store: BlobPayloads | None
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the params that have a JSON form, with defaults, and references to the others."""
    from graft_dsl.params import coerce_params

    plan, plain, encoded = program.plan, {}, {}
    types = {param.name: param.type for param in plan.root.params if not param.secret}
    for name, given in params.items():
        value = list(given) if is_array(given) and types.get(name, ())[:1] == ("list",) else given
        try:
            stored = to_json(value, f"the param `{name}`")
            loses_types = program.is_object and types.get(name) == "any" and _needs_annotation(value)
            if not (loses_types or (_has_any(types.get(name)) and has_pandas_scalars(value))):
                plain[str(name)] = stored
                continue
        except InvalidParams:
            if not _has_any(types.get(name)):
                raise
        try:
            encoded[name] = _spill(exact_param(value, store, PlanDataflow(plan).mapped_in_param(name)), store)
        except CodecError as error:
            raise InvalidParams(f"the param `{name}`{error.path} {error.message}", hint=error.hint) from None
        except RecursionError:
            raise InvalidParams(f"the param `{name}` contains itself or is nested too deeply") from None
        except UnicodeEncodeError as error:
            raise InvalidText.of(f"the param `{name}`", error) from None
    declared = [param for param in plan.root.params if param.name not in encoded]
    return coerce_params(declared if encoded else plan, plain, from_text=False), encoded


def _needs_annotation(value: Any) -> bool:
    """Return whether a task would get strings for the dates or decimals in a value that has no custom classes."""
    names = value_type(value).rich_names
    return bool(names) and names <= {*STORED_AS, "key"} - {"Flag", "Path"}


def _has_any(type_: Any) -> bool:
    return (
        any(map(_has_any, type_[1:] if isinstance(type_[0], str) else type_))
        if type_ and isinstance(type_, tuple)
        else type_ in ("any", "record")
    )


def _typed_form(program: Program, flow: FlowFunction | None, param: Param, value: Any, form: Any) -> Any | None:
    """Return the stored form of a value that its JSON `form` would not restore, or None.

    That is the exact form if the instance itself will be used, as by an async flow or a task that declares its pydantic
    class. Otherwise it is the JSON form, with hints only on the parts whose types would be lost.
    """
    if is_json(value):
        return None
    parts = _parts(value)
    is_validated = param.name in validated_params(program.plan.root)
    classes = set(map(type, parts))
    if is_async(program.plan.root) and not is_validated and (flow is not None or all(map(_is_standard, classes))):
        with suppress(CodecError):  # its function is plain Python, whatever the annotation says
            return Encoder(None, marks_defaults=program.is_app).exact(value)
    if pydantic_types := set(filter(is_pydantic_type, classes)):
        is_expected = is_validated or (flow is not None and _is_declared_by_a_task(flow, pydantic_types))
        return _exact(program, value, form) if is_expected else None
    validator = getattr(flow.validators, param.name, None) if flow else None
    losses = find_losses(value, validator.annotation) if validator else ()
    lost = {type(loss.value) for loss in losses if not loss.is_untyped}
    if is_validated:  # these have been through their hooks
        lost |= {cls for cls in classes if class_kind(cls) in ("record", "object")}
    if not (lost or any(is_zoned(part) or (validator is None and _is_derived(part, flow)) for part in parts)):
        return None
    if any(isinstance(part, (set, frozenset)) and not SCALARS.issuperset(map(type, part)) for part in parts):
        return _exact(program, value, form)  # hints go by position, and `form` has sorted the items
    hinter = Hinter(lost)
    stored = hinter.add(escape(form), value)
    for part in parts:
        if is_zoned(part) and (failure := hinter.failures.get(id(part))):
            raise InvalidParams(f"the param `{param.name}` {failure.message}", hint=failure.hint)
    return stored if has_tags(stored) else None


def _is_standard(cls: type) -> bool:
    return cls.__module__.partition(".")[0] in sys.stdlib_module_names


def _exact(program: Program, value: Any, form: Any) -> Any | None:
    with suppress(CodecError):  # such as a model with a `SecretStr`
        return mark_param(Encoder(None, marks_defaults=program.is_app).exact(value), value, escape_input(form))
    return None


def _is_derived(part: Any, flow: FlowFunction | None) -> bool:
    """Return whether `part` is an instance of a record's subclass that a worker can have."""
    is_record = class_kind(part.__class__) in ("record", "object")
    return is_record and is_easily_lost(part) and (flow is not None or is_importable(type(part)))


def _parts(value: Any) -> list[Any]:
    """Return a value without cycles and all its parts, except JSON scalars and the fields of models."""
    parts = [value]
    for part in parts:
        inner: Collection[Any] = part if isinstance(part, (list, tuple, set, frozenset)) else ()
        if not inner and not is_model(type(part)):
            inner = (part if isinstance(part, Mapping) else field_values(part)).values()
        parts += (item for item in inner if type(item) not in SCALARS)
    return parts


def _is_declared_by_a_task(flow: FlowFunction, classes: set[type]) -> bool:
    """Return whether a task would validate one of these classes again, although the flow does not declare it."""
    flows = [recorded for recorded in flow.recorded({}).flows.values() if recorded is not None]
    tasks = {node.payload.function for inner in flows for node in iter_nodes(inner.root) if node.kind == "python"}
    functions = [*tasks, *(inner.flow.function for inner in flows)]
    hints = (hint for item in functions for hint in type_hints(item).values())
    declared = {cls for hint in hints for cls in classes_in(hint, set()) if is_pydantic_type(cls)}
    return any(not declared.isdisjoint(cls.__mro__) for cls in classes)


def _check_restored(validator: ParamValidator, value: Any, form: Any) -> list[str]:
    """Refuse an instance that has to travel as JSON, if validating that gives another value."""
    pairs = [] if is_json(value) else [(value, validator.validate(escape_input(form)))]
    for given, restored in pairs:
        if class_kind(restored.__class__) in ("record", "object") and isinstance(given, type(restored)):
            if not is_same(given, restored):
                return [
                    f"`{validator.__name__}`: this {type(given).__name__} is secret or has a field without a codec, so "
                    "it is sent as JSON, which would change it; pass the dict that it was built from"
                ]
        elif isinstance(given, (list, tuple)) and isinstance(restored, (list, tuple)):
            pairs += zip(given, restored, strict=False)
        elif isinstance(given, Mapping):
            fields = restored if isinstance(restored, Mapping) else field_values(restored)
            pairs += ((part, fields[key]) for key, part in given.items() if key in fields)
    return []


def exact_param(value: Any, store: BlobPayloads | None, mapped: Iterable[ValuePath]) -> Any:
    """Return the stored form of a param without a JSON form. `mapped` selects the arrays that the flow maps over."""
    encoder = Encoder(store)
    return encoder.list_items(encoder.exact(value), mapped)
