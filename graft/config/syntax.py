"""TOML, YAML and JSON parsing that also reports the 1-based line number of each key.

None of the parsers provides these directly:

* TOML: a statement starts wherever the preceding text is valid on its own, so tomli parses growing prefixes. Restarting
  at each table header keeps this cheap.
* YAML: PyYAML's nodes carry marks. Values are built here with the YAML 1.2 core schema, so `no` and `1:30` are strings.
  Tags and duplicate keys are rejected, and alias expansion is bounded.
* JSON: a second pass walks the text with the standard library's string scanner.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from json.decoder import scanstring  # type: ignore[attr-defined]
from typing import Any

from attrs import frozen

from graft.utilities.confusables import describe_json_error, describe_yaml_space, starts_line
from graft.utilities.toml_parser import TomlError, parse_toml

Path = tuple[str, ...]

MAX_BYTES = 1024 * 1024
MAX_NODES = 20_000
MAX_DEPTH = 32
MAX_TOML_LINES = 400  # per table; later keys are attributed to the table header


class ConfigSyntaxError(ValueError):
    """An unreadable or malformed file. `line` is 0 if unknown."""

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.message = message
        self.line = line


@frozen
class ParsedFile:
    tree: dict[str, Any]
    lines: dict[Path, int]


def parse(text: str, format_: str) -> ParsedFile:
    """Parse `text` in one of the `FORMATS`, or raise ConfigSyntaxError."""
    try:
        parsed = FORMATS[format_](text.removeprefix("\ufeff"))
    except ConfigSyntaxError:
        raise
    except RecursionError:
        raise ConfigSyntaxError("nested too deeply") from None
    except ValueError:  # Python reads at most 4300 digits
        raise ConfigSyntaxError("an integer has too many digits") from None
    if not isinstance(parsed.tree, dict):
        raise ConfigSyntaxError("expected a table of settings", 1)
    if _nests_too_deep(parsed.tree):
        raise ConfigSyntaxError("nested too deeply")
    return parsed


def _nests_too_deep(tree: Any) -> bool:
    level = [tree]
    for _ in range(MAX_DEPTH + 1):
        containers = [
            item.values() if isinstance(item, dict) else item for item in level if isinstance(item, (dict, list))
        ]
        level = [value for item in containers for value in item]
    return bool(level)


# TOML


def _parse_toml(text: str) -> ParsedFile:
    try:
        tree = parse_toml(text)
    except TomlError as error:
        hint = f"; {error.hint}" if error.hint else ""
        raise ConfigSyntaxError(f"not valid TOML: {error.reason}{hint}", error.line) from None
    return ParsedFile(tree, dict(_toml_lines(text.replace("\r\n", "\n").split("\n"))))


def _toml_lines(lines: list[str]) -> Iterator[tuple[Path, int]]:
    """Yield each path with the line of the first statement that defines it."""
    seen: set[Path] = set()
    start, statement = 0, 1  # index of the table's first line; line number of the current statement
    for number, line in enumerate(lines, 1):
        if statement == number and line.lstrip().startswith("["):
            start = number - 1
        if number - start > MAX_TOML_LINES:
            continue
        try:
            tree = parse_toml("\n".join(lines[start:number]))
        except TomlError:
            continue
        for path in _paths(tree):
            if path not in seen:
                seen.add(path)
                yield path, statement
        statement = number + 1


def _paths(tree: Any, path: Path = ()) -> Iterator[Path]:
    if isinstance(tree, dict):
        for name, value in tree.items():
            yield (*path, name)
            yield from _paths(value, (*path, name))


# YAML

_YAML_SCALARS: tuple[tuple[re.Pattern[str], Callable[[str], Any]], ...] = (
    (re.compile(r"|~|null|Null|NULL"), lambda text: None),
    (re.compile(r"true|True|TRUE"), lambda text: True),
    (re.compile(r"false|False|FALSE"), lambda text: False),
    (re.compile(r"[-+]?[0-9]{1,300}"), int),
    (re.compile(r"0o[0-7]{1,300}"), lambda text: int(text[2:], 8)),
    (re.compile(r"0x[0-9a-fA-F]{1,300}"), lambda text: int(text[2:], 16)),
    (re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?"), float),
)
"""The YAML 1.2.2 core schema (section 10.3.2), without infinity and NaN, which no setting accepts."""


def _parse_yaml(text: str) -> ParsedFile:
    import yaml  # type: ignore[import-untyped]

    try:
        documents = list(yaml.compose_all(text, Loader=yaml.SafeLoader))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        reason = "; ".join(filter(None, (error.problem or error.context, describe_yaml_space(text))))
        raise ConfigSyntaxError(f"not valid YAML: {reason}", line) from None
    except yaml.YAMLError as error:
        raise ConfigSyntaxError(f"not valid YAML: {error}") from None
    if len(documents) > 1:
        raise ConfigSyntaxError("expected one document, got several", documents[1].start_mark.line + 1)
    reader = _YamlReader()
    tree = reader.value(documents[0], (), 0) if documents else None
    return ParsedFile({} if tree is None else tree, reader.lines)  # `---` alone is an empty file, too


# The tags that PyYAML assigns implicitly.
_YAML_TAGS = frozenset(["bool", "float", "int", "map", "merge", "null", "seq", "str", "timestamp", "value"])


class _YamlReader:
    def __init__(self) -> None:
        self.lines: dict[Path, int] = {}
        self._nodes_left = MAX_NODES

    def value(self, node: Any, path: Path, depth: int) -> Any:
        line = node.start_mark.line + 1
        self._nodes_left -= 1
        if self._nodes_left < 0 or depth > MAX_DEPTH:
            raise ConfigSyntaxError("too many values, or nested too deeply", line)
        if node.tag.removeprefix("tag:yaml.org,2002:") not in _YAML_TAGS:
            raise ConfigSyntaxError(f"the tag {node.tag} is not allowed", line)
        if node.id == "mapping":
            return self._table(node, path, depth)
        if node.id == "sequence":
            return [self.value(item, (*path, str(index)), depth + 1) for index, item in enumerate(node.value)]
        return self._scalar(node)

    def _table(self, node: Any, path: Path, depth: int) -> dict[str, Any]:
        table: dict[str, Any] = {}
        for key, value in node.value:
            line = key.start_mark.line + 1
            if key.id != "scalar":
                raise ConfigSyntaxError("expected a string as the key", line)
            if key.style is None and (space := describe_yaml_space(key.value, line)):
                raise ConfigSyntaxError(space, line)
            if key.value in table:
                raise ConfigSyntaxError(f"duplicate key `{key.value}`", line)
            self.lines.setdefault((*path, key.value), line)
            table[key.value] = self.value(value, (*path, key.value), depth + 1)
        return table

    def _scalar(self, node: Any) -> Any:
        if node.style is not None:  # a quoted or block scalar
            return node.value
        line = node.start_mark.line + 1
        if starts_line(node.start_mark) and (space := describe_yaml_space(node.value.strip(), line)):
            raise ConfigSyntaxError(space, line)
        return next((make(node.value) for pattern, make in _YAML_SCALARS if pattern.fullmatch(node.value)), node.value)


# JSON


def _parse_json(text: str) -> ParsedFile:
    def reject_constant(word: str) -> Any:
        raise ConfigSyntaxError(f"not valid JSON: {word} is not a JSON value")

    def reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        table = dict(pairs)
        if len(table) < len(pairs):
            duplicate = next(name for index, (name, _) in enumerate(pairs) if name in dict(pairs[:index]))
            raise ConfigSyntaxError(f"duplicate key `{duplicate}`")
        return table

    try:
        tree = json.loads(text, parse_constant=reject_constant, object_pairs_hook=reject_duplicates)
    except json.JSONDecodeError as error:
        raise ConfigSyntaxError(describe_json_error(error), error.lineno) from None
    lines: dict[Path, int] = {}
    _walk_json(text, 0, (), lines)
    return ParsedFile(tree, lines)


_SPACE = re.compile(r"[ \t\r\n]*")
_ATOM = re.compile(r"[^ \t\r\n,\]}]+")


def _walk_json(text: str, offset: int, path: Path, lines: dict[Path, int]) -> int:
    """Record the line of each key in the valid JSON value at `offset`, and return the value's end offset."""
    offset = _skip_space(text, offset)
    if text[offset] == '"':
        return int(scanstring(text, offset + 1)[1])
    if text[offset] not in "{[":
        return _ATOM.match(text, offset).end()  # type: ignore[union-attr]
    opening, offset, index = text[offset], _skip_space(text, offset + 1), 0
    while text[offset] not in "}]":
        name = str(index)
        if opening == "{":
            start = offset
            name, offset = scanstring(text, offset + 1)
            lines.setdefault((*path, name), text.count("\n", 0, start) + 1)
            offset = _skip_space(text, offset) + 1  # the colon
        offset = _skip_space(text, _walk_json(text, offset, (*path, name), lines))
        offset = _skip_space(text, offset + 1) if text[offset] == "," else offset
        index += 1
    return offset + 1


def _skip_space(text: str, offset: int) -> int:
    return _SPACE.match(text, offset).end()  # type: ignore[union-attr]


FORMATS: dict[str, Callable[[str], ParsedFile]] = {"toml": _parse_toml, "yaml": _parse_yaml, "json": _parse_json}
SUFFIXES: dict[str, str] = {".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".json": "json"}
