"""Checks of the values that pass between Python tasks and expressions.

A result is rejected if later expressions would misread it, because the compiler did not know its Python type.
"""

from __future__ import annotations

import marshal
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

from graft.expressions.dataflow import Handoff, StepDataflow, ValueUse
from graft.plan.python_types import (
    ANY,
    ITERATED,
    KEYS,
    MAPPINGS,
    NUMBERS,
    SEQUENCES,
    PythonType,
    ValuePath,
    class_kind,
    field_values,
    is_zoned,
    key_type,
    part_type,
)
from graft.plan.signature import Signature
from graft.usercode.functions import PythonFunction
from graft.usercode.losses import Loss, ambiguous_parts, find_losses, is_untyped, members_of, part_annotation
from graft.usercode.node_result import NodeResult
from graft.usercode.signatures import resolved_signature, result_annotation, result_type
from graft.usercode.structuring import IsInstance, has_hooks, is_changed_by_hook
from graft.worker.code_provider import Resolver
from graft.worker.failures import StepFailure

_DIFFERING: Final = {
    "Decimal": {"==", "<", "sort", "+", "-", "//", "%", "&", "~", "fmt", "task"},
    "set": {"==", "<", "sort", "-", "&"},
}
"""The classes of operations that give a different result on the stored form of a type."""
_DIFFERING_IN_PYTHON: Final = _DIFFERING | {
    "bytes": {"<", "sort", "+", "len"},
    "timedelta": {"//"},
    "key": {"==", "<", "sort", "+"},
    "Flag": {"~"},
    "object": {"==", "<", "sort", "len"},
    "Path": {"<"},
}
_COMPARISONS: Final = ("==", "<", "sort")
_DECIMAL: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?(E[-+][0-9]{1,6})?")
_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


def constructed_arguments(function: PythonFunction, dataflow: StepDataflow, resolve: Resolver) -> dict[str, IsInstance]:
    """Return the arguments that come from Python code: results of functions, and literals of a Python flow."""
    literals = dataflow.literal_arguments if function.is_task else ()
    producers = dict.fromkeys(literals, ()) | dataflow.returned_arguments
    # Older releases have stored undeclared instances without a hint.
    is_old_run = dataflow.strictness == "lenient"
    return {
        name: partial(_is_instance, targets, is_old_run or name in literals, resolve)
        for name, targets in producers.items()
    }


def _is_instance(targets: tuple[str, ...], is_ambiguous: bool, resolve: Resolver, cls: type) -> bool | None:
    """Return whether one of the functions declares `cls` in its result. An undeclared instance has a hint instead."""
    for target in targets:
        with suppress(Exception):  # its module may be importable only where that step ran
            if cls.__qualname__ in class_names(result_type(resolve(target))):
                return True
    return None if is_ambiguous else False


def class_names(type_: PythonType) -> set[str]:
    """Return the names of the user's classes in a type."""
    return {type_.label}.union(*map(class_names, type_.args)) - {""}


class _Located(NamedTuple):
    """A part of a result, with its `PythonType.name` and its declared type."""

    value: Any
    kind: str
    declared: PythonType
    where: str


def check_uses(function: PythonFunction, result: Any, dataflow: StepDataflow) -> None:
    """Raise StepFailure if an expression of the flow would compute with `result` differently from Python."""
    if isinstance(result, NodeResult):
        _check("state", result.state, ANY, dataflow.state_uses, function.is_task)
        result = result.data
    if dataflow.result_uses and type(result) not in _PLAIN:
        _check("the result", result, result_type(function), dataflow.result_uses, function.is_task)


def check_handoffs(function: PythonFunction, result: Any, dataflow: StepDataflow, resolve: Resolver) -> None:
    """Raise StepFailure if a later function would misread a part of `result` whose type is not declared."""
    result = result.data if isinstance(result, NodeResult) else result
    if not dataflow.handoffs or _is_builtin(result):
        return
    handoffs, declared = _visible_handoffs(function, dataflow), result_type(function)
    _check("the result", result, declared, uses_in_tasks(handoffs, partial(resolved_signature, resolve)), False)


def handoff_losses(
    function: PythonFunction, result: Any, dataflow: StepDataflow, resolve: Resolver
) -> Iterator[tuple[str, Loss]]:
    """Yield what the JSON form of `result` would lose, with the annotated parameter that is known to receive it.

    The function's own return annotation stands for all other receivers, which have no name.
    """
    yield from (("", loss) for loss in find_losses(result, result_annotation(function)))
    root = _Located(result, class_kind(result.__class__), ANY, "")
    yield from (("", loss) for loss in _undeclared_instances(root, function))
    for handoff, annotation in _annotated_handoffs(function, dataflow, resolve):
        for part in _follow(root, handoff.path):
            for loss in find_losses(part.value, annotation, part.where):
                yield f"`{handoff.position[0]}` of {handoff.target}", loss


def _undeclared_instances(root: _Located, function: PythonFunction) -> Iterator[Loss]:
    """Yield an instance of each class whose post-init hook would do harm if a receiver took the instance for a dict."""
    if _is_builtin(root.value):
        return
    settled = class_names(result_type(function))
    parts = [root]
    seen = set()
    for part in parts:  # extended with nested values while iterating
        cls = type(part.value)
        is_open = cls.__qualname__ not in settled and part.kind in MAPPINGS and has_hooks(cls)
        if is_open and is_changed_by_hook(part.value):
            settled.add(cls.__qualname__)
            yield Loss(part.where, part.value, is_untyped=False)
        if id(part.value) not in seen:
            seen.add(id(part.value))
            parts += _step(part, None)


def ambiguous_receivers(
    function: PythonFunction, dataflow: StepDataflow, resolve: Resolver
) -> list[tuple[ValuePath, str]]:
    """Return the annotations of receivers for which a result gets extra hints, each with the part that it receives."""
    handoffs = _annotated_handoffs(function, dataflow, resolve)
    return [(handoff.path, part) for handoff, annotation in handoffs for part in ambiguous_parts(annotation)]


def _annotated_handoffs(
    function: PythonFunction, dataflow: StepDataflow, resolve: Resolver
) -> Iterator[tuple[Handoff, Any]]:
    for handoff in _visible_handoffs(function, dataflow):
        name, *steps = handoff.position
        try:
            annotation = resolve(handoff.target).params[str(name)].annotation
        except Exception:  # its module may be importable only where that step runs
            continue
        if is_untyped(annotation):
            continue
        for step in steps:
            annotation = part_annotation(next(iter(members_of(annotation)), Any), step)
        yield handoff, annotation


def _is_builtin(value: Any) -> bool:
    """Return whether a value consists only of built-in types, without a walk in Python."""
    try:
        marshal.dumps(value)
    except ValueError:
        return False
    return True


def _visible_handoffs(function: PythonFunction, dataflow: StepDataflow) -> list[Handoff]:
    """Leave out the other modules of a flow file, which this process may have no reason to import."""
    prefix = "" if function.is_task else function.target.partition(":")[0] + ":"
    return [handoff for handoff in dataflow.handoffs if handoff.target.startswith(prefix)]


def uses_in_tasks(handoffs: Iterable[Handoff], signature_of: Callable[[str], Signature]) -> Iterator[ValueUse]:
    """Yield the operations that later functions apply to the stored form of a result."""
    for handoff in handoffs:
        with suppress(LookupError):  # its module may be importable only where that step runs
            for operand in signature_of(handoff.target).untyped_operands:
                if operand.path[: len(handoff.position)] == handoff.position:
                    path = (*handoff.path, *operand.path[len(handoff.position) :])
                    yield ValueUse(path, "task", f"{operand.expression}` in `{handoff.target}")


def checked_uses(function: PythonFunction, dataflow: StepDataflow, resolve: Resolver) -> tuple[ValueUse, ...]:
    """Return the uses against which a result of `function` is checked."""
    in_tasks = uses_in_tasks(_visible_handoffs(function, dataflow), partial(resolved_signature, resolve))
    return (*dataflow.result_uses, *in_tasks)


def hidden_decimal_use(stored: Any, declared: PythonType, uses: Iterable[ValueUse]) -> ValueUse | None:
    """Return a use that is wrong if an undeclared string in a stored result was a Decimal."""
    value = with_decimals(stored)
    root = _Located(value, class_kind(value.__class__), declared, "")
    for use in uses if value != stored else ():
        if any("Any" in part.declared.names for part in _misread(list(_follow(root, use.path)), use.operation, False)):
            return use
    return None


def with_decimals(value: Any) -> Any:
    """Replace each string that a Decimal could have been stored as."""
    if type(value) is str and _DECIMAL.fullmatch(value):
        return Decimal(value)
    if type(value) is dict:
        return {key: with_decimals(part) for key, part in value.items()}
    return list(map(with_decimals, value)) if type(value) is list else value


def _check(subject: str, value: Any, declared: PythonType, uses: Iterable[ValueUse], strict: bool) -> None:
    root = _Located(value, class_kind(value.__class__), declared, subject)
    for use in uses:
        parts = list(_follow(root, use.path))
        if use.operation == "shift":
            if zoned := next((part for part in parts if is_zoned(part.value)), None):
                raise StepFailure(
                    "output_schema",
                    f"{zoned.where} is in the time zone {zoned.value.tzinfo}, "
                    f"but `{use.expression}` would see only its UTC offset",
                    "return `value.astimezone(UTC)`, or do the arithmetic in a task",
                )
        elif use.operation in ("fold", "zoned"):
            _check_clock_changes(parts if strict else [], use)
        elif part := next(_misread(parts, use.operation, strict), None):
            name = type(part.value).__name__
            location = "the `type` of the field" if subject == "state" else "the function's return annotation"
            advice = (
                "the annotation of that parameter"
                if use.operation == "task"
                else f"{location}, or compute this in a task"
            )
            raise StepFailure(
                "output_schema",
                f"{part.where} has the undeclared type {name}, so `{use.expression}` would compute with its JSON form",
                f"declare the {name} in {advice}",
            )


def _check_clock_changes(parts: list[_Located], use: ValueUse) -> None:
    """Reject a compared datetime in a skipped or repeated hour, where Python's order is not that of the instants."""
    seen = set()
    for part in parts:  # extended with nested values while iterating
        if is_zoned(value := part.value):
            before, after = (value.replace(fold=fold).utcoffset() for fold in (0, 1))
            if before < after or (before > after and (value.fold or use.operation == "zoned")):
                raise StepFailure(
                    "output_schema",
                    f"{part.where} is in an hour that {value.tzinfo} skips or repeats, "
                    f"so `{use.expression}` could differ from Python",
                    "return `value.astimezone(UTC)`, or compare in a task",
                )
        elif id(value) not in seen:
            seen.add(id(value))
            parts += _step(part, None)


def _misread(parts: list[_Located], operation: str, strict: bool) -> Iterator[_Located]:
    """Yield the undeclared values among the operands `parts`, and inside of them, that `operation` would misread."""
    paths = [part.value for part in parts if part.kind == "Path"]
    if operation == "sort" and sorted(paths) != sorted(paths, key=str):
        operation = "<"
    operands, seen = len(parts), set()
    for number, part in enumerate(parts):  # extended with nested values while iterating
        if part.kind not in part.declared.names and _differs(part, operation, strict, is_nested=number >= operands):
            yield part
        if operation in (*_COMPARISONS, "&") and id(part.value) not in seen:
            seen.add(id(part.value))
            parts += (key for key in _step(part, KEYS) if key.kind != "key")
            parts += _step(part, None) if operation != "&" else ()


def _differs(part: _Located, operation: str, strict: bool, *, is_nested: bool) -> bool:
    value, kind = part.value, part.kind
    differing = _DIFFERING_IN_PYTHON if strict else _DIFFERING
    if kind == "time" or (kind == "datetime" and is_nested):
        return operation in (*_COMPARISONS, "&") and bool(value.utcoffset())
    if isinstance(value, Counter):
        return operation == "&"
    if strict and kind == "enum":
        if operation == "bool":
            return bool(value) != bool(value.value)
        return operation in ("<", "sort") and not isinstance(value.value, int | float)
    if strict and kind == "timedelta" and operation == "%":
        return bool(value.microseconds)
    if operation == "bool":
        return kind in differing and kind in ("Decimal", "key", "object") and not value
    return operation in differing.get(kind, ())


def _follow(part: _Located, path: ValuePath) -> Iterator[_Located]:
    if not path:
        yield part
    for inner in _step(part, path[0]) if path else ():
        yield from _follow(inner, path[1:])


def _step(part: _Located, step: str | int | None) -> Iterator[_Located]:
    """Yield the parts that one step of a path selects, except for plain JSON scalars."""
    value, kind, declared, where = part
    if kind in MAPPINGS and step in (KEYS, ITERATED):
        for key in value if kind == "dict" else ():  # The keys of the other mappings are field names: plain strings.
            name = class_kind(key.__class__)
            if name in ("enum", "Flag") and isinstance(key.value, int) and name not in key_type(declared).names:
                name = "int"
            yield _Located(key, "key" if name in NUMBERS else name, key_type(declared), f"a key of {where}")
        return
    entries: Iterable[tuple[Any, Any]] = ()
    if kind in MAPPINGS:
        entries = (value if kind == "dict" else field_values(value)).items()
    elif kind in SEQUENCES:
        entries = enumerate(value)
        if isinstance(step, int) and step < 0:
            step += len(value)
    # The items of these types share one annotation, so their keys do not matter.
    is_uniform = declared.names <= {"list", "set", "dict", "Any"}
    for key, inner in entries:
        if type(inner) not in _PLAIN and (step in (None, ITERATED) or step in (key, str(key))):
            location = f"{where}.{key}" if isinstance(key, str) else f"{where}[{key!r}]"
            yield _Located(
                inner, class_kind(inner.__class__), part_type(declared, None if is_uniform else key), location
            )
