"""Declarations of flow params and approval form fields, and their constraints: `values`, `pattern`, `min`, `max`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from attrs import asdict, astuple, evolve, frozen, has

from graft.plan.patterns import MatchLimitExceeded, PatternError, compile_pattern
from graft.plan.quantities import render_measure
from graft.plan.trees import Tree, Type


@frozen
class Param:
    """One parameter of a flow. `type` is a type tree; `default` is JSON text, None if it has none."""

    name: str
    type: Type
    default: str | None = None
    doc: str = ""
    pattern: str | None = None
    min: float | int | None = None
    max: float | int | None = None
    values: tuple[Any, ...] = ()
    secret: bool = False
    is_optional: bool = False  # a run may lack it, since the default is in the function of its task

    @property
    def is_required(self) -> bool:
        return self.default is None and not self.is_optional


def limit_problems(param: Param, value: Any) -> list[str]:
    """Return a message for each constraint that a well-typed value violates."""
    if value is None:
        return []
    errors = []
    if param.values and not any(_is_same(option, value) for option in param.values):
        *allowed, got = (_as_written(param.type, option) for option in (*param.values, value))
        errors.append(f"it must be {_join_options(allowed)}, not {_quote(got)}")
    if param.pattern is not None and isinstance(value, str) and (mismatch := _check_pattern(param.pattern, value)):
        errors.append(mismatch)
    sized = isinstance(value, (str, list, dict))
    measure = len(value) if sized else value
    subject = "its length" if sized else "it"
    render = partial(render_measure, None if sized else param.type)
    if isinstance(measure, (int, float)):
        if param.min is not None and not measure >= param.min:  # NaN is outside all bounds
            errors.append(f"{subject} must be at least {render(param.min)}, got {render(measure)}")
        if param.max is not None and not measure <= param.max:
            errors.append(f"{subject} must be at most {render(param.max)}, got {render(measure)}")
    return errors


def _is_same(one: Any, other: Any) -> bool:
    """Compare two values, treating 1 and 1.0 as equal but `true` as distinct."""
    return bool(one == other) and isinstance(one, bool) is isinstance(other, bool)


def _as_written(type_: Any, value: Any) -> Any:
    return render_measure(type_, value) if type(value) in (int, float) else value


def _check_pattern(pattern: str, value: str) -> str | None:
    """Return an error message unless the whole value matches."""
    try:
        if compile_pattern(pattern).matches(value):
            return None
    except PatternError as error:  # the plan predates the restrictions on patterns
        return f"its pattern {_quote(pattern)} cannot be used: {error}"
    except MatchLimitExceeded:
        return f"a string of {len(value)} characters is too long for the pattern {_quote(pattern)}"
    return f"{_quote(value)} does not match the pattern {_quote(pattern)}"


def _quote(value: Any) -> str:
    text = "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in str(value)[:61])
    return f"`{text if len(text) <= 60 else text[:59] + '…'}`"


def _join_options(values: Iterable[Any]) -> str:
    *first, last = map(_quote, values)
    return f"{', '.join(first)} or {last}" if first else last


def fields_read(part: Any) -> Iterator[str]:
    """Yield the names of the fields that the expressions in a part of a plan select."""
    match part:
        case ("attr", inner, str(name)) | ("index", inner, ("const", str(name))):
            yield name
            yield from fields_read(inner)
        case tuple():
            for item in part:
                yield from fields_read(item)
        case _ if has(type(part)):
            yield from fields_read(astuple(part, recurse=False))


def params_read(part: Any) -> Iterator[str]:
    """Yield the names of the params that the expressions in a part of a plan read."""
    match part:
        case ("attr", ("var", "params"), name):
            yield name
        case tuple():
            for item in part:
                yield from params_read(item)
        case _ if has(type(part)):
            yield from params_read(astuple(part, recurse=False))


def replace_params(part: Any, tree_for: Callable[[str], Tree], whole: Tree = ("var", "params")) -> Any:
    """Return a part of a plan with `tree_for(NAME)` in place of each `params.NAME`, and `whole` of other `params`."""
    match part:
        case ("var", "params"):
            return whole
        case ("attr", ("var", "params"), name) | ("index", ("var", "params"), ("const", str(name))):
            return tree_for(name)
        case _ if type(part) is tuple:
            return tuple(replace_params(item, tree_for, whole) for item in part)
        case _ if has(type(part)):
            fields = asdict(part, recurse=False)
            return evolve(part, **{key: replace_params(value, tree_for, whole) for key, value in fields.items()})
    return part
