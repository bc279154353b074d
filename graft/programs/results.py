"""Converting a run's outputs to the value that its flow function returns.

Outputs are stored as JSON, in which a `Decimal` is a string and a dataclass a dict. Their types come from, in order:
the flow's return annotation, the containers in its `return` statement, the annotations of the tasks whose results they
hold, and the types that the compiler has inferred for other expressions.
"""

from __future__ import annotations

import typing
from collections.abc import Iterable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from pathlib import Path
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from attrs import Factory, frozen

from graft.errors import GraftError
from graft.plan.calls import is_async
from graft.plan.python_types import ANY, MODEL_LABEL, PythonType, field_annotations, field_values, part_type
from graft.plan.tags import has_tags, is_hint, tag_body
from graft.usercode.typed_arguments import convert_typed
from graft.utilities.type_hints import type_hints
from graft.values import Decoder
from graft_dsl.python.recording import NodeField, Recording, iter_nodes
from graft_dsl.python.references import Reference
from graft_dsl.python.steps import FlowFunction, Planned, is_table

if TYPE_CHECKING:
    from graft_dsl import Compiled

_CLASSES: Final[dict[str, Any]] = {
    **{cls.__name__: cls for cls in (str, int, float, bool, bytes, list, set, tuple, dict)},
    **{cls.__name__: cls for cls in (date, datetime, time, timedelta, Decimal, Path, UUID)},
    "zoned": datetime,
    "None": None,
}


@frozen
class ResultType:
    """The shape and type of the result of a flow.

    Attributes:
        shape: What the flow function returned. For a file, only its containers, with `...` for the rest.
        inferred: The type of the outputs.
        declared: The flow's return annotation.
        classes: The classes that `inferred` may refer to, by label.
        params: The annotations of the flow's params.
    """

    shape: Any
    inferred: PythonType = ANY
    declared: Any = Any
    classes: dict[str, Any] = Factory(dict)
    params: dict[str, Any] = Factory(dict)
    is_exact: bool = False

    @classmethod
    def of(cls, compiled: Compiled, function: FlowFunction | None) -> ResultType:
        if is_async(compiled.plan.root) or compiled.plan.root.is_task:  # its result is stored exactly
            return cls(..., is_exact=True)
        inferred = compiled.declared.lowering.analyze(ANY).result
        if function is None:
            document = next(iter(compiled.documents.values()), None)
            return cls({} if document is None else document.result_shape, inferred)
        recording = function.recorded({})
        classes = _classes_in(_annotations(recording)) if inferred.rich_names else {}
        return cls(
            recording.result, inferred, _return_annotation(function.function), classes, type_hints(function.function)
        )

    @classmethod
    def guess(cls, outputs: Any) -> ResultType:
        """Return the result type of a run whose flow is not available."""
        return cls(... if list(outputs or ()) == ["result"] else {} if outputs else None)

    def restore(self, outputs: Any, decoder: Decoder) -> Any:
        """Return the result for stored outputs. Raises GraftError if they do not fit."""
        if self.shape is None:
            return None
        value, type_ = outputs, self.inferred
        if not is_table(self.shape):
            if "result" not in outputs:
                raise GraftError("the run has no output `result`", hint="pass the flow that it was started with")
            value, type_ = outputs["result"], part_type(type_, "result")
        if self.is_exact:
            return decoder.decode(value)
        with suppress(TypeError, ValueError):  # nothing enforces the annotation of a flow
            if _is_specific(self.declared):
                return _convert(self.declared, value, decoder)
        return self._restore(self.shape, type_, value, decoder)

    def _restore(self, shape: Any, type_: PythonType, value: Any, decoder: Decoder) -> Any:
        """Convert a stored output, given the part of the `return` statement that it came from, or `...` if unknown.

        Containers that the statement spells out are rebuilt first, because JSON has lost their tuples and the types of
        their keys. For any other part, a declared type wins over a tag, and a tag over the inferred `type_`.
        """
        cls: Any = type(shape)
        if cls is dict and type(value) is dict and not tag_body(value):
            keys = {str(key): key for key in shape}
            return {
                keys.get(name, name): self._restore(
                    shape.get(keys.get(name), ...), part_type(type_, name), part, decoder
                )
                for name, part in value.items()
            }
        if cls in (list, tuple) and type(value) in (list, tuple) and len(shape) == len(value):
            return cls(
                self._restore(shape[index], part_type(type_, index), part, decoder) for index, part in enumerate(value)
            )
        if isinstance(shape, Reference):
            exact = _exact_annotation(shape, self.params)
        else:
            exact = cls if field_annotations(cls) else Any
        if exact is Any and has_tags(value):  # a tag knows its type better than the compiler does
            if (body := tag_body(value)) and not is_hint(body):
                return decoder.decode(value)
            if not body and type_.label not in self.classes:
                return self._restore({} if type(value) is dict else [...] * len(value), type_, value, decoder)
        for annotation in (exact, self._annotation(type_)):
            with suppress(TypeError, ValueError):  # a handler or a skipped step may have supplied the value
                if annotation is not Any:
                    return _convert(annotation, value, decoder)
        return decoder.decode(value)

    def _annotation(self, type_: PythonType) -> Any:
        """Return the annotation for an inferred type. A record of an unknown class becomes a dict."""
        args = tuple(map(self._annotation, type_.args))
        if (label := type_.label.removeprefix(MODEL_LABEL)) in self.classes and type_.name != "dict":
            return self.classes[label]
        match type_.name:
            case "union":
                return typing.Union[args] if args and Any not in args else Any  # noqa: UP007 - built at run time
            case "record" | "object":
                return typing.TypedDict("Record", dict(zip(type_.fields, args, strict=True)), total=False)  # type: ignore[operator]
            case "enum" | "key":
                return args[0]
            case "tuple" if self.shape.__class__ is dict and not self.shape:  # TOML has no tuples
                return Any
        cls = tuple if type_.name == "namedtuple" else _CLASSES.get(type_.name, Any)
        return GenericAlias(cls, args) if args and cls is not Any else cls


def restore_sub_flow(function: FlowFunction, outputs: Any, decoder: Decoder) -> Any:
    """Return the result of a flow that an async flow has awaited."""
    hints = type_hints(function.function)
    result_type = ResultType(_result_of(function), ANY, hints.get("return", Any), {}, hints)
    return decoder.stabilize(result_type.restore(outputs, decoder))


@lru_cache(maxsize=64)
def _result_of(function: FlowFunction) -> Any:
    return function.recorded({}).result


def _convert(annotation: Any, value: Any, decoder: Decoder) -> Any:
    return convert_typed(annotation, value, decoder, lambda cls: True)


def _is_specific(annotation: Any) -> bool:
    """Return whether an annotation leaves no part of a value untyped."""
    is_vague = annotation in (Any, object, dict, list, tuple, set) or Planned in (
        annotation,
        typing.get_origin(annotation),
    )
    return not is_vague and all(map(_is_specific, typing.get_args(annotation)))


def _return_annotation(function: Any) -> Any:
    return type_hints(function).get("return", Any)


def _exact_annotation(reference: Reference, params: dict[str, Any]) -> Any:
    """Return the annotation of a param or a task's result, which is more precise than the inferred type."""
    match reference._tree:
        case ("attr", ("var", "params"), name):
            return params.get(name, Any)
        case ("var", NodeField(node, "out")) if node.kind == "python":
            annotation = _return_annotation(node.payload.function)
            is_map = "for_each" in node.keys or "for_each" in node.kwargs
            return GenericAlias(list, (annotation,)) if is_map and annotation is not Any else annotation
    return Any


def _annotations(root: Recording) -> list[Any]:
    """Return the annotations of a flow, its sub-flows and their tasks, and the classes of their literals."""
    flows = [flow for flow in root.flows.values() if flow is not None]
    nodes = [node for flow in flows for node in iter_nodes(flow.root)]
    functions = {flow.flow.function for flow in flows} | {
        node.payload.function for node in nodes if node.kind == "python"
    }
    annotations = [hint for function in functions for hint in type_hints(function).values()]
    annotations += [node.kwargs.get("returns") for node in nodes]
    literals = [flow.result for flow in flows] + [node.payload for node in nodes if node.kind == "value"]
    for literal in literals:
        if not isinstance(literal, Reference):
            annotations.append(type(literal))
            parts = literal if isinstance(literal, (dict, list, tuple, set)) else field_values(literal)
            literals += parts.values() if isinstance(parts, dict) else parts
    return annotations


def _classes_in(annotations: Iterable[Any]) -> dict[str, Any]:
    """Return the classes that annotations mention at any depth, by name, except those whose name is ambiguous."""
    classes: set[type] = set()
    pending = list(annotations)
    for annotation in pending:
        pending += typing.get_args(annotation)
        if isinstance(annotation, type) and annotation not in classes:
            classes.add(annotation)
            pending += (field_annotations(annotation) or {}).values()
    names = [cls.__qualname__ for cls in classes]
    return {cls.__qualname__: cls for cls in classes if names.count(cls.__qualname__) == 1}
