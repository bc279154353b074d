"""The options of `@flow` that decide whether an uncaught exception fails a run or parks it.

They belong to the code and not to the plan, so a run that moves to another release gets that release's.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from graft_dsl.python.references import Misuse

ERROR_OPTIONS: Final = ("on_error", "fail_on")


class ErrorPolicy(NamedTuple):
    """The effect of an uncaught exception on the run of an async flow."""

    parks: bool
    # The classes that fail the run even so.
    fail_on: tuple[type[BaseException], ...]


def read_error_policy(options: Mapping[str, Any], *, is_async: bool) -> ErrorPolicy:
    """Return the policy that the options of a flow declare. Raises Misuse."""
    on_error = options.get("on_error", "fail")
    if on_error not in ("fail", "park"):
        raise Misuse(f"`on_error` cannot be {on_error!r:.80}", 'use "fail" or "park"', code="GR604")
    parks = on_error == "park"
    if parks and not is_async:
        hint = 'make it an `async def`, or give its steps `Retry(then="pause")`'
        raise Misuse('`on_error="park"` is for async flows', hint, code="GR604")

    fail_on = options.get("fail_on", ())
    classes = tuple(fail_on) if isinstance(fail_on, (list, tuple)) else (fail_on,)
    for cls in classes:
        if not (isinstance(cls, type) and issubclass(cls, BaseException)):
            hint = "write `fail_on=[OutOfStock]`, without quotes"
            raise Misuse(f"`fail_on` takes exception classes, not {cls!r:.80}", hint, code="GR604")
    if classes and not parks:
        raise Misuse("`fail_on` has no effect, since every exception fails", 'add `on_error="park"`', code="GR604")
    return ErrorPolicy(parks, classes)
