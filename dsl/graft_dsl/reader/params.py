"""The reader for `[params.NAME]`: type, default and constraints."""

from __future__ import annotations

import math
import re
from typing import Any

from graft.plan.params import limit_problems
from graft.plan.patterns import PatternError, compile_pattern
from graft.plan.types import convert, head, infer, is_number, members_of, render_type, required
from graft_dsl.declarations import MISSING, ParamDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.keys import PARAM
from graft_dsl.grammar.names import TARGET
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import closest, quoted, with_article

NULL = "${ null }"
"""The spelling of null, which TOML lacks."""

_COMPUTED = re.compile(r"(?<!\$)\$\{")
_SIZED = ("list", "table", "record")


def read_param(values: ValueReader, name: str, table: dict[str, Any], at: At) -> ParamDecl | None:
    """Read a param declaration. An invalid type is reported and replaced by `any`."""
    bare_enum = table.get("type") == "enum"
    read = {key: values.read(PARAM.keys[key].shape, table[key], (*at, key)) for key in _known_keys(values, table, at)}
    values.leaves.clear()
    for key in ("default", "values"):
        if read.get(key, INVALID) is not INVALID:
            table = table | {key: _literal(values, table[key], (*at, key))}
    param = ParamDecl(name, at, _read_type(values, read, table, at, bare_enum))
    for key in ("doc", "secret"):
        if read.get(key, INVALID) is not INVALID:
            setattr(param, key, read[key])
    if read.get("validate", INVALID) is not INVALID:
        _read_validator(values, param, read["validate"])
    if param.type is INVALID:
        param.type, param.default = "any", table.get("default", MISSING) and None
        return param
    _read_constraints(values, param, read, table)
    if "default" in table and read.get("default") is not INVALID:
        _read_default(values, param, table["default"])
    return param


def _read_validator(values: ValueReader, param: ParamDecl, keys: dict[str, Any]) -> None:
    at = (*param.at, "validate")
    if param.at[0] != "params":
        values.report.error("GR502", "`validate` applies only to the params of a flow", at, part="key")
    elif not TARGET.fullmatch(target := keys["python"]):
        values.report.error("GR029", f"invalid Python target {quoted(target)}", at, expected="package.module:function")
    else:
        param.validator = target, keys.get("type", "any")


def _known_keys(values: ValueReader, table: dict[str, Any], at: At) -> list[str]:
    keys = []
    for key in table:
        if key in PARAM.keys:
            if not (key == "type" and table[key] == "enum"):
                keys.append(key)
        else:
            guess = {
                "description": "doc",
                "help": "doc",
                "enum": "values",
                "choices": "values",
                "options": "values",
                "regex": "pattern",
            }.get(key)
            hint = "remove it: a param is required unless it has a `default`" if key == "required" else None
            values.report_unknown_key(key, PARAM.keys, (*at, key), f"in {_describe(at)}", guess, hint)
    return keys


def _literal(values: ValueReader, value: Any, at: At) -> Any:
    """Recursively unescape `${ null }` and `$${`, and report any other template."""
    computed: list[str] = []

    def unescape(item: Any) -> Any:
        if isinstance(item, list):
            return list(map(unescape, item))
        if isinstance(item, dict):
            return {key: unescape(inner) for key, inner in item.items()}
        if not isinstance(item, str):
            return item
        if item == NULL:
            return None
        computed.extend(_COMPUTED.findall(item))
        return item.replace("$${", "${")

    converted = unescape(value)
    if computed:
        hint = "use a literal, or compute it in a `value` node"
        values.report.error("GR026", "`default` and `values` must be constants", at, suggestion=hint)
    return converted


def _enum(values: ValueReader, allowed: list[Any], at: At) -> Any:
    for index, item in enumerate(allowed):
        if not (item is None or isinstance(item, (str, int)) or (isinstance(item, float) and math.isfinite(item))):
            message = "`enum` values must be strings, numbers or booleans"
            hint = 'use `values` with another type, such as `type = "date"`'
            values.report.error("GR012", message, (*at, "values", index), suggestion=hint)
            return INVALID
    return ("enum", tuple(allowed))


def _read_type(values: ValueReader, read: dict[str, Any], table: dict[str, Any], at: At, bare_enum: bool) -> Any:
    if bare_enum:
        allowed = table.get("values")
        if isinstance(allowed, list) and allowed and read.get("values") is not INVALID:
            return _enum(values, allowed, at)
        if "values" not in table:
            values.report.error(
                "GR019", "an `enum` requires `values`", (*at, "type"), suggestion='values = ["small", "large"]'
            )
        return INVALID
    if "type" in read:
        return read["type"]
    if "default" in table and read["default"] is not INVALID:
        return infer(convert("any", table["default"]))
    if "values" in table and read["values"] is not INVALID:
        return _enum(values, table["values"], at)
    is_misspelt = any(key not in PARAM.keys and closest(key, PARAM.keys) == "type" for key in table)
    if "default" not in table and "values" not in table and not is_misspelt:
        values.report.error("GR019", f"{_describe(at)} has no type", at, part="key", suggestion='type = "string"')
    return INVALID


def _describe(at: At) -> str:
    return f"the {'param' if at[0] == 'params' else 'field'} {quoted(at[-1])}"


def _read_constraints(values: ValueReader, param: ParamDecl, read: dict[str, Any], table: dict[str, Any]) -> None:
    report, text, type_ = values.report, render_type(param.type), required(param.type)
    if read.get("pattern", INVALID) is not INVALID:
        param.pattern = _pattern(values, param, read["pattern"])
    for key in ("min", "max"):
        if read.get(key, INVALID) is INVALID:
            continue
        are_numbers = all(map(is_number, members_of(type_)))
        measure: Any = type_ if are_numbers else "int"
        if not (are_numbers or type_ == "string" or type_[0] in _SIZED):
            hint = "it applies to numbers, strings and lists"
            report.error(
                "GR502",
                f"`{key}` does not apply to {with_article(text)}",
                (*param.at, key),
                part="key",
                suggestion=hint,
            )
            continue
        try:
            setattr(param, key, convert(measure, read[key]))
        except ValueError as error:
            report.error("GR502", f"`{key}` is not a valid {text}: {error}", (*param.at, key))
    if param.min is not None and param.max is not None and param.min > param.max:
        report.error("GR502", "`min` is greater than `max`", (*param.at, "min"))
    if "values" in table and read.get("values") is not INVALID:
        param.values = _values(values, param, table["values"])


def _pattern(values: ValueReader, param: ParamDecl, pattern: str) -> str | None:
    at = (*param.at, "pattern")
    if param.type != "any" and "string" not in members_of(required(param.type)):
        text = f"`pattern` does not apply to {with_article(render_type(param.type))}"
        values.report.error("GR502", text, at, part="key", suggestion="it applies to strings")
        return None
    try:
        compile_pattern(pattern)
    except PatternError as error:
        span = (error.position, error.position + 1)
        values.report.error("GR502", f"unsupported regular expression in `pattern`: {error}", at, span=span)
        return None
    return pattern


def _values(values: ValueReader, param: ParamDecl, allowed: list[Any]) -> tuple[Any, ...]:
    converted = []
    if head(param.type) == "enum" and param.type[1] == tuple(allowed):
        return param.type[1] if all(isinstance(item, (str, int, float, bool)) for item in allowed) else ()
    for index, item in enumerate(allowed):
        try:
            converted.append(convert(param.type, item))
        except ValueError as error:
            values.report.error("GR502", f"invalid entry in `values`: {error}", (*param.at, "values", index))
    if any(isinstance(item, (list, dict)) for item in converted):
        values.report.error("GR502", "`values` cannot contain lists or tables", (*param.at, "values"))
        return ()
    return tuple(converted)


def _read_default(values: ValueReader, param: ParamDecl, value: Any) -> None:
    at = (*param.at, "default")
    if param.secret and value:
        message = f"the secret param {quoted(param.name)} has a default, which would be stored unencrypted"
        suggestion = "pass the value with --params-file, or read it with `secret(…)` or `[secrets]`"
        values.report.error("GR509", message, (*param.at, "secret"), suggestion=suggestion)
    try:
        param.default = convert(param.type, value)
    except ValueError as error:
        param.default = None
        values.report.error(
            "GR501",
            f"invalid default for {quoted(param.name)}: {error}",
            at,
            expected=render_type(param.type),
        )
        return
    for problem in limit_problems(param.record(default=None), param.default):
        values.report.error("GR501", f"invalid default for {quoted(param.name)}: {problem}", at)
