"""Conversion of a tree of plain values to settings records, reporting all errors at once.

cattrs structures the records, rejects unknown keys and collects errors. Leaf values (`"5s"`, `"64MiB"`, comma-separated
lists) use the flow language's converters, so flows and settings share one syntax.

`cattrs.transform_error` returns strings, but finding a value's file and line requires the path as data. This module
therefore walks the exception tree itself (see docs/decisions/0008).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

import attrs
from cattrs import Converter
from cattrs.errors import (
    AttributeValidationNote,
    ClassValidationError,
    ForbiddenExtraKeysError,
    IterableValidationError,
)
from cattrs.gen import make_dict_structure_fn, override

from graft.config.fields import META, Every, Seconds, SecretText, SettingSpec, Size, User
from graft.plan import types
from graft.utilities.suggestions import most_similar
from graft.utilities.type_hints import strict_hints

Path = tuple[str, ...]

LEAVES: dict[Any, tuple[Any, str]] = {
    str: ("string", "string"),
    int: ("int", "number"),
    float: ("float", "number"),
    bool: ("bool", "true or false"),
    bool | None: ("bool", "true or false"),
    Seconds: ("duration", "duration, `5s`"),
    Size: ("bytes", "size, `64MiB`"),
    User: ("string", "string"),
    SecretText: ("string", "secret string"),
    tuple[str, ...]: (("list", "string"), "list of strings"),
    Mapping[str, int]: (("table", "int"), "table of numbers"),
    Mapping[str, str]: (("table", "string"), "table of strings"),
    Mapping[str, Any]: (("table", "any"), "table"),
}
"""The converter type and the documented name of each setting type."""

UNDECLARED = SettingSpec("")  # for a plain attrs field of a plug-in
TYPE_NAMES = {dict: "a table", list: "a list", tuple: "a list", str: "a string", bool: "a bool", type(None): "nothing"}


@attrs.frozen
class Leaf:
    """A single setting, with its path and declaration."""

    path: Path
    type: Any
    default: Any
    meaning: SettingSpec

    @property
    def key(self) -> str:
        return ".".join(self.path)


@attrs.frozen
class Violation:
    path: Path
    message: str
    suggestion: str | None = None


def iter_settings(record: type, path: Path = ()) -> Iterator[Leaf]:
    """Yield every setting under `record`, in declaration order."""
    hints = strict_hints(record)
    for field in attrs.fields(record):
        type_ = hints[field.name]
        if attrs.has(type_):
            yield from iter_settings(type_, (*path, field.name))
        else:
            default = field.default.factory() if isinstance(field.default, attrs.Factory) else field.default  # type: ignore[arg-type]
            yield Leaf((*path, field.name), type_, default, field.metadata.get(META, UNDECLARED))


def structure[R](tree: Mapping[str, Any], record: type[R]) -> tuple[R | None, list[Violation]]:
    """Return `(settings, [])` if `tree` is valid, or else `(None, violations)`."""
    try:
        return _converter().structure(tree, record), []
    except Exception as error:
        return None, list(_violations(error, (), record))


def convert(type_: Any, value: Any) -> Any:
    """Convert `value` to a setting type, or raise ValueError."""
    tree, _ = LEAVES[type_]
    if isinstance(value, str) and isinstance(tree, tuple) and tree[0] == "table":
        value = _parse_table(value)
    if value is None:
        raise ValueError(f"expected {LEAVES[type_][1]}, got nothing")
    if isinstance(value, Mapping) and isinstance(tree, tuple) and tree[0] == "table":
        return {str(name): _convert_entry(tree[1], name, item) for name, item in value.items()}
    if type_ is User and type(value) is int:
        return str(value)
    if type_ is str and isinstance(value, str):
        return value  # unchanged, because a file name may contain bytes that are invalid in JSON
    converted = types.convert(tree, value)
    if type_ is SecretText:
        return SecretText(converted)
    if type_ is float or type_ is Seconds:
        return float(converted)
    return (
        tuple(converted) if isinstance(converted, list) and isinstance(tree, tuple) and tree[0] == "list" else converted
    )


def type_name(type_: Any) -> str:
    """Return the documented name of a setting type."""
    return LEAVES[type_][1]


def _convert_entry(tree: Any, name: Any, value: Any) -> Any:
    try:
        return types.convert(tree, value)
    except ValueError as error:
        raise ValueError(f"`{name}`: {error}") from None


def _parse_table(text: str) -> Any:
    """Parse a table from `a=1,b=2` or JSON."""
    if text.lstrip()[:1] in ("{", "["):
        return types.convert(("table", "any"), text)
    converted = {}
    for part in filter(None, (item.strip() for item in text.split(","))):
        name, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"expected a table such as a=1,b=2, got {part!r}")
        converted[name.strip()] = value.strip()
    return converted


@cache
def _converter() -> Converter:
    converter = Converter(forbid_extra_keys=True, detailed_validation=True)
    converter.register_structure_hook_factory(attrs.has, lambda record: _record_hook(converter, record))
    return converter


def _record_hook(converter: Converter, record: type) -> Any:
    hints = strict_hints(record)
    settings = {field.name: field.metadata.get(META, UNDECLARED) for field in attrs.fields(record)}
    overrides: Any = {
        name: override(struct_hook=_leaf_hook(hints[name], spec))
        for name, spec in settings.items()
        if hints[name] in LEAVES
    }
    inner: Any = make_dict_structure_fn(
        record, converter, _cattrs_forbid_extra_keys=True, _cattrs_detailed_validation=True, **overrides
    )

    def read(value: Any, type_: Any) -> Any:
        if not isinstance(value, Mapping):
            raise ValueError(f"expected a table of settings, got {TYPE_NAMES.get(type(value), 'a number')}")
        return inner(value, type_)

    return read


def _leaf_hook(type_: Any, spec: SettingSpec) -> Any:
    def read(value: Any, _type: Any) -> Any:
        converted = convert(type_, value)
        check = spec.check
        if isinstance(check, Every):
            for name, item in converted.items() if isinstance(converted, dict) else enumerate(converted):
                if (expected := check.check(item)) is not None:
                    head = f"`{name}`: " if isinstance(converted, dict) else ""
                    raise ValueError(f"{head}expected {expected}, got {_short_repr(item)}")
        elif check is not None and (expected := check(converted)) is not None:
            raise ValueError(f"expected {expected}, got {_short_repr(value)}")
        return converted

    return read


def _short_repr(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 60 else text[:59] + "…"


def _violations(error: BaseException, path: Path, record: type) -> Iterator[Violation]:
    """Flatten cattrs' exception tree into violations."""
    if isinstance(error, (ClassValidationError, IterableValidationError)):
        noted, others = error.group_exceptions()
        for inner, note in noted:
            step = note.name if isinstance(note, AttributeValidationNote) else str(note.index)
            yield from _violations(inner, (*path, step), record)
        for other in others:
            yield from _violations(other, path, record)
    elif isinstance(error, ForbiddenExtraKeysError):
        for name in sorted(error.extra_fields, key=str):
            yield Violation((*path, str(name)), "unknown setting", _suggest_key((*path, str(name)), error.cl, record))
    elif isinstance(error, KeyError):
        yield Violation(path, "this setting is required")
    else:
        yield Violation(path, str(error))


def _suggest_key(path: Path, cl: type, record: type) -> str | None:
    """Suggest a similar key, preferably from the same section."""
    name = path[-1].replace("-", "_").lower()
    if close := most_similar(name, [field.name for field in attrs.fields(cl)]):
        return f"did you mean `{'.'.join((*path[:-1], close))}`?"
    known = {leaf.path[-1]: leaf.key for leaf in iter_settings(record)}
    if close := most_similar(name, known, min_similarity=0.8):
        return f"did you mean `{known[close]}`?"
    return None
