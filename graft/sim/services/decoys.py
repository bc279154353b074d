"""Addresses that stand in for the services of `[sim.services]` while no server runs.

Removing a variable would break a module that merely reads it, or send it to a default such as `localhost`. A decoy has
a URL of the usual form. It closes each connection, and records that there was one.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from graft.plan.sim_settings import Services
from graft.sim.services.links import is_ready
from graft.sim.services.postgresql.server import REDIRECTING_VARIABLES
from graft.sim.services.proxy import HOST
from graft.sim.services.servers import replaced_variable, scheme_of


@contextmanager
def decoys(services: Services) -> Iterator[set[str]]:
    """Point the variables at decoys, and yield the growing set of those to which some code has connected."""
    contacted = set[str]()
    listeners: dict[socket.socket, str] = {}
    with ExitStack() as stack:
        for variable, kind in services:
            listener = stack.enter_context(socket.create_server((HOST, 0)))
            listener.setblocking(False)
            listeners[listener] = variable
            stack.enter_context(replaced_variable(variable, _url(variable, kind, listener.getsockname()[1])))
            for redirecting in REDIRECTING_VARIABLES if kind == "postgresql" else ():
                stack.enter_context(replaced_variable(redirecting, None))
        stop_receiver, stop_sender = map(stack.enter_context, socket.socketpair())
        thread = threading.Thread(target=_reject_all, args=[listeners, stop_receiver, contacted], daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop_sender.shutdown, socket.SHUT_WR)  # Closing is not enough while a fork has a copy.
        yield contacted


def _url(variable: str, kind: str, port: int) -> str:
    if kind == "redis":
        return f"redis://{HOST}:{port}"
    # SQLAlchemy imports the driver that the scheme names, even before it connects.
    return f"{scheme_of(variable, kind)}://graft_sim@{HOST}:{port}/graft_sim"


def _reject_all(listeners: dict[socket.socket, str], stop: socket.socket, contacted: set[str]) -> None:
    while is_ready([stop, *listeners], None) and not is_ready([stop]):
        for listener, variable in listeners.items():
            with suppress(BlockingIOError, ConnectionAbortedError), listener.accept()[0]:
                contacted.add(variable)
