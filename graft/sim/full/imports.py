"""Confine the module-level code of a flow with real tasks, which `graft sim` imports to compile it and to call them.

A module outlives a simulated run, and so do the files that it opens. Each process therefore has one scratch view for
all imports, below a directory that the command removes at its end. A test runner's own process has no such directory:
its modules outlive the simulation, and are imported as usual.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from pathlib import Path
from traceback import walk_tb
from typing import Any, Final

from graft.errors import UsageError
from graft.plan.sim_settings import Services
from graft.sim.full.protection import SERVICES_HINT, Refusals, require_confinement, scratch_root
from graft.sim.full.real_files import watch_real_files
from graft.sim.full.sandbox import Sandbox
from graft.sim.full.scratch import ScratchView, create_view
from graft.sim.full.supervisor import protected_process
from graft.sim.patches import patched
from graft.sim.services.proxy import start_proxy, stop_proxy
from graft.sim.services.servers import provide_servers
from graft.usercode import importer
from graft.usercode.importer import TargetProblem, import_module, import_or_refuse

shutdown: Final = ExitStack()
"""The cleanup that is due after the last run of this process, while its services are still there."""


@contextmanager
def confined_imports(*, owns_process: bool, services: Services = ()) -> Iterator[None]:
    """Confine the block and its imports, and provide its servers. Raises `UsageError`.

    With `owns_process`, the block may run in a fork, and the caller then exits with it: see `protected_process`.
    """
    servers = partial(provide_servers, services) if services else None
    with protected_process(may_confine=owns_process, servers=servers):
        if services:
            require_confinement()
        try:
            start_proxy()
            with patched([(importer, "import_module", _import_to_compile)]), shutdown:
                yield
        finally:
            stop_proxy()


@contextmanager
def importing(target: str) -> Iterator[ScratchView | None]:
    """Confine the block, if imports are confined. Raises UsageError for a blocked operation."""
    if (root := scratch_root()) is None:
        yield None
        return
    start_proxy()  # in a worker of `--jobs`
    # A relative entry would load modules from the view.
    sys.path[:] = [os.path.abspath(entry) if os.path.isdir(entry or ".") else entry for entry in sys.path]
    sandbox = Sandbox(partial(_view, root, os.getpid()))
    refusals = Refusals()
    with sandbox, sandbox.confine(target, None) as view:
        try:
            yield view
        except Exception as error:
            if refusal := refusals.describe():
                raise UsageError(f"{refusal} while `{target}` was imported", hint=SERVICES_HINT) from error
            if _is_unset_variable(error):
                problem = f"`{target}` reads the environment variable {error.args[0]}, which is not set"
                raise UsageError(problem, hint=f"export it; {SERVICES_HINT}") from error
            raise


def _is_unset_variable(error: Exception) -> bool:
    *_, (frame, _) = walk_tb(error.__traceback__)
    return isinstance(error, KeyError) and frame.f_code is type(os.environ).__getitem__.__code__


def import_callable(target: str, base: Path) -> Callable[..., Any]:
    """Import a function or app that `[sim]` names. Raises `UsageError`."""
    function: Callable[..., Any] = import_object(target, base)
    if not callable(function):
        raise UsageError(f"`{target}` in [sim] is not callable")
    return function


def import_object(target: str, base: Path) -> Any:
    """Import `module:name`, confined if imports are. Raises `UsageError`."""
    base = base.resolve()
    with importing(target):
        return import_or_refuse(target, base)


def _import_to_compile(target: str, name: str, base: Path) -> Any:
    base = base.resolve()
    # The compiler's timer would otherwise abort a call that is waiting for the seccomp supervisor.
    signal.siginterrupt(signal.SIGALRM, False)
    try:
        with watch_real_files(base), importing(name):
            return import_module(target, name, base)
    except UsageError as error:
        raise TargetProblem(error.message, type="python.ImportError", hint=error.hint or "") from None


@cache
def _view(root: str, pid: int) -> ScratchView:
    """Return the view for the imports of one command in one process."""
    return create_view()
