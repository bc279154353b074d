"""Keeping checks, and tests without a sandbox, away from the real databases behind `[sim.services]`.

They import the flow's modules, which may connect or even migrate. Most modules only read the URL, and must not need an
installed server. So a flow is first loaded with decoys, and again with disposable servers only if that was not enough.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Set
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from graft.errors import GraftError, UsageError
from graft.plan.sim_settings import Services
from graft.use_cases.simulation.app_settings import AppSettings
from graft.use_cases.simulation.declarations import services_in_environment
from graft.use_cases.simulation.service_literals import read_services_of_module


class Isolated[T](NamedTuple):
    """A loaded flow, and the variables whose decoys some code has connected to so far."""

    value: T
    contacted: Set[str] = frozenset()


def services_to_hide(flow: str) -> Services:
    """Return the services that importing a flow must not reach. A computed declaration could name any of them."""
    services = read_services_of_module(flow)
    if services is None:
        services = services_in_environment()
    return AppSettings.of_flow(flow).services(services)


def call_isolated[T](services: Services, function: Callable[[], T]) -> T:
    """Call a function that imports a flow, and that is safe to repeat, without the real services."""
    with isolated(services, function) as result:
        return result.value


@contextmanager
def isolated[T](services: Services, load: Callable[[], T]) -> Iterator[Isolated[T]]:
    """Replace the services until the block ends, and yield the result of `load`, which may be called twice."""
    if not services or _is_confined():
        yield Isolated(load())
        return
    from graft.sim.services.decoys import decoys  # lazy: most flows have no services

    with decoys(services) as contacted:
        try:
            value = load()
        except GraftError:
            if not contacted:
                raise
        else:
            yield Isolated(value, contacted)
            return
    with ExitStack() as stack:
        try:
            stack.enter_context(_disposable_servers(services))
        except UsageError as error:
            problem = f"importing the flow connects to {min(contacted)}, which needs a disposable server"
            raise UsageError(f"{problem}: {error.message}", hint=error.hint) from None
        yield Isolated(load())


def _is_confined() -> bool:
    from graft.sim.full.protection import scratch_root

    return scratch_root() is not None


@contextmanager
def _disposable_servers(services: Services) -> Iterator[None]:
    """Give each process that imports the flow its own empty databases, as a simulation of real tasks does."""
    from graft.sim.full.protection import SCRATCH_PREFIX
    from graft.sim.patches import patched
    from graft.sim.services.proxy import start_proxy, stop_proxy
    from graft.sim.services.servers import provide_servers
    from graft.usercode import importer

    import_module = importer.import_module

    def import_with_proxy(target: str, name: str, base: Path) -> Any:
        start_proxy()  # The compiler imports in a fork.
        return import_module(target, name, base)

    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as root, provide_servers(services, os.path.realpath(root)):
        try:
            start_proxy()
            with patched([(importer, "import_module", import_with_proxy)]):
                yield
        finally:
            stop_proxy()
