"""The warnings about starts that may drop or repeat work. Each is logged once per call site."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_logger: Final = logging.getLogger("graft.app")
_LIBRARY_PREFIXES: Final = ("graft.", "graft_dsl.", "django.tasks.", "django_tasks.")
_USE_COALESCE: Final = "To have it run again afterwards, use `.using(coalesce=KEY).enqueue(…)` instead of"
_OTHER_PARAMS: Final = (
    "The run keeps that value, and this call starts nothing. Pass the argument in every call, or make it a part of "
    "the `id` or `alias`"
)

_warned: Final[set[tuple[str, str, str]]] = set()
_known_site: Final[ContextVar[str]] = ContextVar("graft_call_site", default="")


def call_site() -> str:
    """Return the file and line of the innermost caller outside Graft and Django's tasks framework."""
    if site := _known_site.get():
        return site
    frame = sys._getframe(1)
    while frame.f_back is not None and f"{frame.f_globals.get('__name__')}.".startswith(_LIBRARY_PREFIXES):
        frame = frame.f_back
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


@contextmanager
def called_from(site: str) -> Iterator[None]:
    """Keep the call site of a start that continues off its caller's stack: in another thread, or on commit."""
    token = _known_site.set(site)
    try:
        yield
    finally:
        _known_site.reset(token)


def warn_of_absorbed_start(site: str, flow: str, alias: str | None, run_id: str, *, is_own: bool) -> None:
    """Warn that an alias has joined a start to a task that has begun, or an alias or an id to the caller's own run."""
    state = "is the caller's own" if is_own else "has already begun"
    option = "alias" if alias else "id"
    name = f"alias `{alias}`" if alias else "id"
    text = f"this start of `{flow}` does nothing: its {name} belongs to run {run_id}, which {state}"
    _warn_once("absorbed", site, flow, f"{text}. {_USE_COALESCE} `{option}`")


def describe_absorbed_row(flow: str) -> str:
    """Return the same warning for a start from an outbox, whose call site is unknown."""
    text = f"a start of `{flow}` from the outbox does nothing: its alias belongs to a run that has already begun"
    return f"{text}. {_USE_COALESCE} `alias`"


def warn_of_other_params(site: str, flow: str, run_id: str) -> None:
    """Warn that an id or an alias has joined a start to a run that has another value for an omitted argument."""
    text = f"this start of `{flow}` omits an argument, but has found run {run_id}, which has its own value for it"
    _warn_once("other params", site, flow, f"{text}. {_OTHER_PARAMS}")


def describe_row_with_other_params(flow: str) -> str:
    """Return the same warning for a start from an outbox."""
    text = f"a start of `{flow}` from the outbox omits an argument, but has found a run that has its own value for it"
    return f"{text}. {_OTHER_PARAMS}"


def warn_of_repeated_start(flow: str, run_id: str) -> None:
    """Warn about a start without an id in a step of a run, which an earlier attempt may have made too."""
    text = (
        f"a step of run {run_id} may have run before, and starts `{flow}` without an `id`, so it repeats the starts "
        "of any earlier attempt. Give each start an `id`, or make it in an async flow, which records its starts"
    )
    _warn_once("repeated", call_site(), flow, text)


def warn_of_outer_transaction(site: str, flow: str, database: str) -> None:
    """Warn about a row of a Django outbox that commits whatever becomes of another database's transaction."""
    text = (
        f"this start of `{flow}` commits with the outbox's database, so it may run before the transaction of "
        f"{database!r} commits, and even if that rolls back. Put the `atomic` block of {database!r} inside that of "
        "the outbox's database. With ATOMIC_REQUESTS on both, list the outbox's database last in DATABASES"
    )
    _warn_once("outer transaction", site, flow, text)


def warn_of_unfit_arguments(task: str, problem: str) -> None:
    """Warn about the start of a Django task that does not take its arguments."""
    text = f"`{task}` does not take these arguments: {problem}. Its run will park until a release takes them"
    _warn_once("unfit arguments", call_site(), task, text)


def _warn_once(kind: str, site: str, flow: str, text: str) -> None:
    if (kind, site, flow) not in _warned:
        _warned.add((kind, site, flow))
        _logger.warning("%s: %s", site, text)
