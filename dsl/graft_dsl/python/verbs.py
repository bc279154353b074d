"""The steps that are no Python functions, and the small words of a flow.

What a step does is the last argument; a name may stand before it: `shell("date")`, `shell("now", "date")`. All else are
the keys of such a node in a flow file. One that is a word of Python ends with an underscore: `as_="order"`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from graft_dsl.python.recording import Given, call_site, current
from graft_dsl.python.references import Reference
from graft_dsl.python.steps import Planned, PlannedScope

_NONE: Any = object()


def _step(kind: str, verb: str, first: Any, second: Any, keys: dict[str, Any]) -> Planned[Any]:
    name, what = (keys.pop("name", None), first) if second is _NONE else (first, second)
    return Planned(
        current(f"`{verb}`").add(kind, what, name, verb.rstrip("_"), kwargs=keys, shift=int(second is not _NONE))
    )


def shell(name: str, command: str = _NONE, /, **keys: Any) -> Planned[Any]:
    """A shell command. Its text is never templated: values come in through `env`."""
    return _step("run", "shell", name, command, keys)


def exec_(name: Any, argv: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """A program and its arguments, without a shell."""
    return _step("exec", "exec_", name, argv, keys)


def http(name: Any, url: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """An HTTP request."""
    return _step("http", "http", name, url, keys)


def sleep(name: Any, duration: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """A durable timer."""
    return _step("sleep", "sleep", name, duration, keys)


def until(name: Any, moment: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """A durable timer that ends at a time of day."""
    return _step("until", "until", name, moment, keys)


def value(name: Any, given: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """A value that is computed once, and kept."""
    return _step("value", "value", name, given, keys)


def fail(name: Any, message: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """A failure on purpose."""
    return _step("fail", "fail", name, message, keys)


def approval(name: Any, question: Any = _NONE, /, **keys: Any) -> Planned[Any]:
    """Wait until a person has approved."""
    chosen, ask, place = (keys.pop("name", None), name, 0) if question is _NONE else (name, question, 1)
    asked = {"ask": Given(ask, call_site(), place)}
    return Planned(current("`approval`").add("wait", "approval", chosen, "approval", kwargs=keys, keys=asked))


def signal(name: str, /, **keys: Any) -> Planned[Any]:
    """Wait for the signal `name`."""
    chosen = keys.pop("name", name)
    named = {} if chosen == name else {"signal": Given(name, call_site(), 0)}
    return Planned(current("`signal`").add("wait", "signal", chosen, name, kwargs=keys, keys=named))


def scope(name: str, /, **keys: Any) -> PlannedScope:
    """A group: `with scope("ship", timeout="10m"):`. It fails, is undone and ends as a whole."""
    return PlannedScope(current("`scope`").add("nodes", None, name, name, kwargs=keys))


@contextmanager
def finally_() -> Iterator[None]:
    """Steps that run when the flow, or the scope around them, has ended, whatever happened."""
    flow = current("`finally_`")
    outer, flow.is_final = flow.is_final, True
    try:
        yield
    finally:
        flow.is_final = outer


def secret(name: str, /, **source: str) -> Any:
    """A secret: of the environment variable `name`, or of `env="…"` or `file="…"`."""
    current("`secret`").secrets.setdefault(name, Given(source or {"env": name}, call_site(), 0))
    return Reference(("var", f"secrets.{name}"))


def Retry(attempts: int | None = None, /, **keys: Any) -> dict[str, Any]:
    """`retry=Retry(8, initial="500ms")`: the table that stands behind `retry` in a flow file."""
    return keys if attempts is None else {"attempts": attempts, **keys}


class ParamKeys(dict[str, Any]):
    """The keys of a param in an `Annotated`."""

    __hash__ = object.__hash__  # type: ignore[assignment]  # a union hashes its members


def Param(doc: str | None = None, /, **keys: Any) -> ParamKeys:
    """`Annotated[int, Param("how many", min=1)]`: what a flow file says of a param beside its type."""
    return ParamKeys(keys if doc is None else {"doc": doc, **keys})
