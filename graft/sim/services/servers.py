"""The servers behind `[sim.services]`.

The supervisor starts them, because it is not confined. The simulating processes find them through the environment, and
each creates its own databases there.

The package of each kind of service has two modules, which are imported only if that kind is declared:

- `server.provide_server(parent)` is a context manager that yields a string, which locates the running server.
- `state.open_database(variable, server)` receives that string, and returns a new, empty `Database`.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Final

from graft.plan.sim_settings import Services
from graft.sim.services.state import Database

_SERVICES: Final = "_GRAFT_SIM_SERVICES"
_SCHEMES: Final = "_GRAFT_SIM_SCHEMES"


@contextmanager
def provide_servers(services: Services, root: str | Path) -> Iterator[None]:
    """Start the servers, and remove the real values of the declared variables, until the block ends.

    The files of private servers are kept next to the scratch directory `root`, where tasks cannot write.
    Raises `UsageError`.
    """
    with ExitStack() as stack:
        for kind in sorted({kind for _, kind in services}):
            module = import_module(f"{__package__}.{kind}.server")
            server = stack.enter_context(module.provide_server(Path(root).parent))
            stack.enter_context(replaced_variable(_server_variable(kind), server))
        schemes = {variable: scheme_of(variable, kind) for variable, kind in services}
        stack.enter_context(replaced_variable(_SCHEMES, json.dumps(schemes)))
        for variable, _ in services:
            stack.enter_context(replaced_variable(variable, None))
        stack.enter_context(replaced_variable(_SERVICES, json.dumps(services)))
        yield


def provided_services() -> Services:
    """Return the services whose servers this process, or one that started it, provides."""
    return tuple((variable, kind) for variable, kind in json.loads(os.environ.get(_SERVICES, "[]")))


def scheme_of(variable: str, kind: str) -> str:
    """Return the scheme for the URL that replaces a variable. It names the same driver of SQLAlchemy, if any."""
    scheme = re.match(r"postgresql\+\w+", os.environ.get(variable, ""))
    return scheme[0] if scheme and kind == "postgresql" else kind


def with_driver(variable: str, url: str) -> str:
    """Give a URL the scheme that `provide_servers` has chosen for a variable."""
    scheme, separator, rest = url.partition("://")
    return f"{json.loads(os.environ.get(_SCHEMES, '{}')).get(variable, scheme)}{separator}{rest}"


def names_driver() -> bool:
    """Return whether the URL of a provided service names a driver of SQLAlchemy."""
    return any("+" in scheme for scheme in json.loads(os.environ.get(_SCHEMES, "{}")).values())


@contextmanager
def plain_urls() -> Iterator[None]:
    """Remove the drivers' names until the block ends, from the variables and for the proxies that start meanwhile."""
    with ExitStack() as stack:
        stack.enter_context(replaced_variable(_SCHEMES, None))
        for variable, kind in provided_services():
            if url := os.environ.get(variable):
                stack.enter_context(replaced_variable(variable, f"{kind}://{url.partition('://')[2]}"))
        yield


def open_database(variable: str, kind: str) -> Database:
    """Create an empty database on the server that `provide_servers` has started. Raises `UsageError`."""
    module = import_module(f"{__package__}.{kind}.state")
    database: Database = module.open_database(variable, os.environ[_server_variable(kind)])
    return database


@contextmanager
def replaced_variable(name: str, value: str | None) -> Iterator[None]:
    """Set an environment variable until the block ends, or remove it if `value` is None."""
    previous = os.environ.get(name)
    _assign(name, value)
    try:
        yield
    finally:
        _assign(name, previous)


def _assign(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value


def _server_variable(kind: str) -> str:
    return f"_GRAFT_SIM_SERVER_{kind.upper()}"
