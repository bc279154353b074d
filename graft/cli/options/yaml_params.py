"""YAML params files, in which the declared type decides what an unquoted value means.

YAML 1.1 reads `NO` as false, `010` as 8, `1.10` as 1.1 and `12:30` as 750. Here a value for a typed parameter stays
text, and is converted like a command-line argument. An untyped one is a number only if YAML 1.1 or 1.2
and Python agree on its value.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from graft.plan import Param
from graft.plan.types import head, required
from graft.utilities.confusables import describe_yaml_space, starts_line

MAX_EXPANSION: Final = 100_000  # values that aliases may add
_TAG: Final = "tag:yaml.org,2002:"
_UNQUOTED: Final = "unquoted"
_NULL: Final = ("", "~", "null", "Null", "NULL")
_BOOLEANS: Final = {spelling(str(value)): value for value in (True, False) for spelling in (str, str.lower, str.upper)}
_INTEGER: Final = re.compile(r"[-+]?(0|[1-9](_?[0-9])*|0x(_?[0-9a-fA-F])+|0o[0-7]+|0b(_?[01])+)")
_FLOAT: Final = re.compile(r"[-+]?((0|[1-9](_?[0-9])*)(\.([0-9](_?[0-9])*)?)?|\.[0-9](_?[0-9])*)([eE][-+]?[0-9]+)?")
_NOT_FINITE: Final = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")


def parse_yaml_params(text: str, params: Iterable[Param], input_types: Iterable[tuple[str, Any]] = ()) -> Any:
    """Return the document as input for `coerce_params`. `input_types` are those of validators. Raises ValueError."""
    import yaml  # type: ignore[import-untyped]

    try:
        loader = yaml.BaseLoader(text)
        loader.yaml_implicit_resolvers = {None: [(_UNQUOTED, re.compile(""))]}
        root = loader.get_single_node()
    except yaml.MarkedYAMLError as error:
        reason = ", ".join(filter(None, (error.context, error.problem)))
        reason = "; ".join(filter(None, (reason, describe_yaml_space(text))))
        raise ValueError(f"line {error.problem_mark.line + 1}: {reason}") from None
    except yaml.YAMLError as error:
        raise ValueError(str(error).partition("\n")[0]) from None
    types = {param.name: param.type for param in params}
    type_ = _refined(("record", tuple(types.items())), ("record", tuple(input_types)))
    table = root and _Reader(len(text) + MAX_EXPANSION).value(root, type_)
    return {} if table is None else table


def _refined(declared: Any, submitted: Any) -> Any:
    """Fill the `any` parts of a type from the input type of its validator."""
    match declared, submitted:
        case "any", _:
            return submitted
        case (("list" | "table" as name, inner), ("list" | "table", other)):
            return name, _refined(inner, other)
        case ("optional", inner), _:
            return "optional", _refined(inner, submitted)
        case ("record", fields), ("record", others):
            return "record", tuple((name, _refined(inner, dict(others).get(name, "any"))) for name, inner in fields)
    return declared


class _Reader:
    def __init__(self, limit: int) -> None:
        self._remaining = limit

    def value(self, node: Any, type_: Any) -> Any:
        self._remaining -= 1
        if self._remaining < 0:
            raise _error(node, "aliases expand to too many values")
        if node.tag.removeprefix(_TAG) not in (_UNQUOTED, "str", "seq", "map"):
            raise _error(node, f"the tag {node.tag} is not supported")
        type_ = required(type_)
        if node.id == "mapping":
            return self._mapping(node, type_)
        if node.id == "sequence":
            return [self.value(item, type_[1] if type_[0] == "list" else "any") for item in node.value]
        if node.tag != _UNQUOTED:
            return node.value
        if head(type_) in ("record", "table", "list") and starts_line(node.start_mark):
            _check_spaces(node, node.value.strip())
        if node.value in _NULL:
            return None
        return _scalar(node) if head(type_) in ("any", "union", "int", "float", "bool") else node.value

    def _mapping(self, node: Any, type_: Any) -> dict[str, Any]:
        fields = dict(type_[1]) if type_[0] == "record" else {}
        table: dict[str, Any] = {}
        merged: dict[str, Any] = {}
        for key, value in node.value:
            if key.id != "scalar":
                raise _error(key, "expected a string as the key")
            if key.tag == _UNQUOTED and fields and key.value not in fields:
                _check_spaces(key, key.value)
            if key.value in table:
                raise _error(key, f"duplicate key `{key.value}`")
            if (key.tag, key.value) != (_UNQUOTED, "<<"):
                table[key.value] = self.value(value, type_[1] if type_[0] == "table" else fields.get(key.value, "any"))
                continue
            for source in value.value if value.id == "sequence" else [value]:
                if source.id != "mapping":
                    raise _error(source, "only a mapping can be merged with `<<`")
                merged = self.value(source, type_) | merged
        return merged | table


def _check_spaces(node: Any, text: str) -> None:
    """Reject what YAML has read as text only because a space is not an ordinary one."""
    if space := describe_yaml_space(text, node.start_mark.line + 1):
        raise ValueError(space)


def _scalar(node: Any) -> Any:
    text = node.value
    if _NOT_FINITE.fullmatch(text):
        raise _error(node, f"`{text}` is not a finite number; put it in quotes to pass it as text")
    if _INTEGER.fullmatch(text):
        return int(text, 0)
    return float(text) if _FLOAT.fullmatch(text) else _BOOLEANS.get(text, text)


def _error(node: Any, message: str) -> ValueError:
    return ValueError(f"line {node.start_mark.line + 1}: {message}")
