"""Graft: a durable workflow engine built on structured concurrency, with flows in Python or TOML.

A flow is an async function, and each task that it awaits is a step whose result is recorded. After a crash, the run
continues without repeating its finished steps::

    import graft

    @graft.task(retry=graft.Retry(3))
    def greet(name: str) -> str:
        return f"Hello, {name}!"

    @graft.flow
    async def hello(name: str = "world") -> str:
        return await greet(name)

    if __name__ == "__main__":
        print(graft.run(hello, {"name": "Ada"}))

The flow function is replayed, so leave I/O, clocks and randomness to tasks. These are the names to start with:

- Define flows: `flow`, `task`, `Retry`, `Context`.
- Wait in a flow: `sleep`, `signal`, `approval`.
- Run steps concurrently, or with a deadline: `open_nursery`, `move_on_after`, `fail_after`.
- Run flows from a script: `run`, `start`, `get_run`. In async code, use `arun`, `astart` and `aget_run`.
- Run flows in your own service: `App`.
- Manage a cluster and its runs: `Client`.

Test helpers are in `graft.testing`, and the errors of Graft's operations in `graft.errors`. For the command line, run
`graft --help`. Public names are imported lazily, which keeps `import graft` fast.
"""

from __future__ import annotations

import sys
from importlib import import_module

from graft.stored_names import AliasImporter
from graft.version import __version__ as __version__

TYPE_CHECKING = False  # importing `typing` would delay the Ctrl-C handler
if TYPE_CHECKING:
    from graft.api.interaction import PublishedState as PublishedState
    from graft.api.interaction import StreamItem as StreamItem
    from graft.apps.app import App as App
    from graft.async_flows.api import FlowInfo as FlowInfo
    from graft.async_flows.api import info as info
    from graft.async_flows.api import now as now
    from graft.async_flows.api import patched as patched
    from graft.async_flows.api import random as random
    from graft.async_flows.api import restart as restart
    from graft.async_flows.api import uuid4 as uuid4
    from graft.async_flows.exceptions import Rejected as Rejected
    from graft.async_flows.exceptions import StepFailed as StepFailed
    from graft.async_flows.exceptions import StepRejected as StepRejected
    from graft.async_flows.exceptions import StepTimedOut as StepTimedOut
    from graft.async_flows.inline_steps import step as step
    from graft.async_flows.interaction import Request as Request
    from graft.async_flows.interaction import publish as publish
    from graft.async_flows.interaction import requests as requests
    from graft.async_flows.peers.api import close_signal as close_signal
    from graft.async_flows.replay.logger import logger as logger
    from graft.async_flows.scopes import CancelScope as CancelScope
    from graft.async_flows.scopes import Nursery as Nursery
    from graft.async_flows.scopes import fail_after as fail_after
    from graft.async_flows.scopes import move_on_after as move_on_after
    from graft.async_flows.scopes import open_nursery as open_nursery
    from graft.client.client import Client as Client
    from graft.errors import RequestRejected as RequestRejected
    from graft.member.server.cluster import Cluster as Cluster
    from graft.member.server.cluster import Factory as Factory
    from graft.programs.exceptions import RunBlocked as RunBlocked
    from graft.programs.exceptions import RunCancelled as RunCancelled
    from graft.programs.exceptions import RunFailed as RunFailed
    from graft.sdk.functions import aget_run as aget_run
    from graft.sdk.functions import arequest_with_start as arequest_with_start
    from graft.sdk.functions import aresume_runs as aresume_runs
    from graft.sdk.functions import arun as arun
    from graft.sdk.functions import asignal_with_start as asignal_with_start
    from graft.sdk.functions import astart as astart
    from graft.sdk.functions import get_run as get_run
    from graft.sdk.functions import request_with_start as request_with_start
    from graft.sdk.functions import resume_runs as resume_runs
    from graft.sdk.functions import run as run
    from graft.sdk.functions import shutdown as shutdown
    from graft.sdk.functions import signal_with_start as signal_with_start
    from graft.sdk.functions import start as start
    from graft.sdk.handles import AsyncRun as AsyncRun
    from graft.sdk.handles import Run as Run
    from graft.usercode.context import Context as Context
    from graft.usercode.context import KeptFile as KeptFile
    from graft.usercode.node_result import Next as Next
    from graft.usercode.node_result import NodeResult as NodeResult
    from graft.usercode.outcomes import NoEffect as NoEffect
    from graft.usercode.outcomes import OutcomeUnknown as OutcomeUnknown
    from graft.usercode.secret import Secret as Secret
    from graft.usercode.skip import Skip as Skip
    from graft.values import register_codec as register_codec
    from graft_dsl.python import Param as Param
    from graft_dsl.python import Planned as Planned
    from graft_dsl.python import Retry as Retry
    from graft_dsl.python import approval as approval
    from graft_dsl.python import error_of as error_of
    from graft_dsl.python import errors_of as errors_of
    from graft_dsl.python import exec_ as exec_
    from graft_dsl.python import expression as expression
    from graft_dsl.python import fail as fail
    from graft_dsl.python import finally_ as finally_
    from graft_dsl.python import flow as flow
    from graft_dsl.python import fn as fn
    from graft_dsl.python import http as http
    from graft_dsl.python import index as index
    from graft_dsl.python import item as item
    from graft_dsl.python import notify as notify
    from graft_dsl.python import repeat as repeat
    from graft_dsl.python import scope as scope
    from graft_dsl.python import secret as secret
    from graft_dsl.python import shell as shell
    from graft_dsl.python import signal as signal
    from graft_dsl.python import sleep as sleep
    from graft_dsl.python import state as state
    from graft_dsl.python import status_of as status_of
    from graft_dsl.python import task as task
    from graft_dsl.python import template as template
    from graft_dsl.python import until as until
    from graft_dsl.python import value as value
    from graft_dsl.python.prepared_calls import PreparedCall as PreparedCall

if sys.version_info >= (3, 15) and sys.get_lazy_imports() == "all":
    from graft.utilities.lazy_imports import keep_own_imports_eager

    keep_own_imports_eager()

sys.meta_path.append(AliasImporter())


_FLOW_API = """
    Param Planned Retry approval error_of errors_of exec_ expression fail finally_ flow fn http index item notify repeat
    scope secret shell signal sleep state status_of task template until value
"""
_RUN_API = """
    aget_run arequest_with_start aresume_runs arun asignal_with_start astart get_run request_with_start resume_runs run
    shutdown signal_with_start start
"""
_MODULES = {
    "App": "graft.apps.app",
    "Client": "graft.client.client",
    "Cluster": "graft.member.server.cluster",
    "Context": "graft.usercode.context",
    "Factory": "graft.member.server.cluster",
    "Next": "graft.usercode.node_result",
    "NodeResult": "graft.usercode.node_result",
    "KeptFile": "graft.usercode.context",
    "Secret": "graft.usercode.secret",
    "NoEffect": "graft.usercode.outcomes",
    "OutcomeUnknown": "graft.usercode.outcomes",
    "Skip": "graft.usercode.skip",
    "register_codec": "graft.values",
    "step": "graft.async_flows.inline_steps",
    "RequestRejected": "graft.errors",
    "PreparedCall": "graft_dsl.python.prepared_calls",
    **dict.fromkeys(("PublishedState", "StreamItem"), "graft.api.interaction"),
    **dict.fromkeys(("Request", "publish", "requests"), "graft.async_flows.interaction"),
    **dict.fromkeys(("FlowInfo", "info", "now", "patched", "random", "restart", "uuid4"), "graft.async_flows.api"),
    "close_signal": "graft.async_flows.peers.api",
    "logger": "graft.async_flows.replay.logger",
    **dict.fromkeys(("Rejected", "StepFailed", "StepRejected", "StepTimedOut"), "graft.async_flows.exceptions"),
    **dict.fromkeys(
        ("CancelScope", "Nursery", "fail_after", "move_on_after", "open_nursery"), "graft.async_flows.scopes"
    ),
    **dict.fromkeys(("RunBlocked", "RunCancelled", "RunFailed"), "graft.programs.exceptions"),
    **dict.fromkeys(("AsyncRun", "Run"), "graft.sdk.handles"),
    **dict.fromkeys(_RUN_API.split(), "graft.sdk.functions"),
    **dict.fromkeys(_FLOW_API.split(), "graft_dsl.python"),
}

# `from graft import *` binds only these, so that it does not shadow the `run` or `random` of an existing program.
# Type checkers understand only a literal list.
__all__ = [
    "Client", "Cluster", "Context", "Factory", "KeptFile", "Next", "NodeResult", "Param", "Planned", "Retry", "Secret",
    "Skip", "approval", "error_of", "errors_of", "exec_", "expression", "fail", "finally_", "flow", "fn", "http",
    "index", "item", "notify", "register_codec", "repeat", "scope", "secret", "shell", "signal", "sleep", "state",
    "status_of", "task", "template", "until", "value",
]  # fmt: skip


class _StarImports(list[str]):
    """An `__all__` that lets `help(graft)` show the whole API.

    `import *` binds the items of the list, whereas pydoc shows each name that is `in` it.
    """

    def __contains__(self, name: object) -> bool:
        return name in _MODULES


if not TYPE_CHECKING:  # A type checker that sees `__getattr__` accepts any misspelled name.
    __all__ = _StarImports(__all__)

    def __getattr__(name: str) -> object:
        module = _MODULES.get(name)
        if module is None:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from graft.platform.windows import importing_posix_code

        with importing_posix_code():
            return getattr(import_module(module), name)


def __dir__() -> list[str]:
    """List the public names, the imported submodules and the special attributes, without this module's helpers."""
    names = [name for name in globals() if name.startswith("__") or f"{__name__}.{name}" in sys.modules]
    return sorted({*names, *_MODULES})
