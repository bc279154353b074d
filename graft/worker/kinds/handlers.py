"""The handler and the one-time setup for each node kind."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cache
from typing import TYPE_CHECKING, Any

import trio

from graft.plan.actions import ExecAction, HttpAction, NotifyAction, PythonAction, RunAction
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure
from graft.worker.kinds.commands import run_command
from graft.worker.resources import WorkerResources

if TYPE_CHECKING:
    from graft.worker.kinds.http_client import HttpClient

CLIENT_HELP = "check HTTP_PROXY, HTTPS_PROXY, ALL_PROXY, SSL_CERT_FILE and SSL_CERT_DIR in Graft's environment"

Handler = Callable[[RunningAttempt, Any], Awaitable[Any]]
"""A handler returns the step's result, or the `Outcome` of an attempt that ran in another process."""


async def _make_client(resources: WorkerResources) -> None:
    """Create the HTTP client in a thread, since imports and certificates take half a second to load."""
    async with resources.http_client_lock:
        if resources.http_client is None:
            resources.http_client = await trio.to_thread.run_sync(_new_client)


def _new_client() -> HttpClient:
    from graft.worker.kinds.http_client import HttpClient

    try:
        return HttpClient()
    except Exception as error:  # for example an invalid proxy URL or a missing CA bundle
        title = f"the HTTP client cannot be created: {str(error) or type(error).__name__}"
        raise StepFailure("http.connect", title, CLIENT_HELP) from error


@cache
def _python_handler() -> Handler:
    """Import the Python handler lazily, since many flows do not need it."""
    from graft.worker.kinds.functions import run_python

    return run_python


async def _load_functions(resources: WorkerResources) -> None:
    _python_handler()


def _run_python(attempt: RunningAttempt, action: PythonAction) -> Awaitable[Any]:
    return _python_handler()(attempt, action)


def _run_script(attempt: RunningAttempt, action: RunAction) -> Awaitable[Any]:
    if not action.services:
        return run_command(attempt, action)
    from graft.worker.kinds.services import run_with_services

    return run_with_services(attempt, action)


async def _run_http(attempt: RunningAttempt, action: HttpAction) -> Any:
    from graft.worker.kinds.http import run_http

    return await run_http(attempt, action)


async def _run_notify(attempt: RunningAttempt, action: NotifyAction) -> None:
    from graft.worker.kinds.notify import run_notify

    await run_notify(attempt, action)


PREPARATIONS: dict[type[Any], Callable[[WorkerResources], Awaitable[None]]] = {
    HttpAction: _make_client,
    PythonAction: _load_functions,
}
"""Setup that runs before the first step of each kind, outside its timeout."""

HANDLERS: dict[type[Any], Handler] = {
    RunAction: _run_script,
    ExecAction: run_command,
    PythonAction: _run_python,
    HttpAction: _run_http,
    NotifyAction: _run_notify,
}
