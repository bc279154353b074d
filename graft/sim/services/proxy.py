"""The proxy between real tasks and the servers of `[sim.services]`.

Observing the wire protocol works with every driver, including those written in C, and patches none of them. Each
simulating process has one proxy, which outlives the runs because pools and modules keep their connections. It listens
on a loopback port for each variable, since not every driver can parse the URL of a Unix socket.

The module `protocol` of each kind of service has a function `open_protocol(link, database)`. See `links`.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress
from contextvars import Context
from importlib import import_module
from typing import Final

from graft.plan.sim_settings import Services
from graft.sim.full.protection import allow_connections
from graft.sim.services.links import Activity, Link, Traffic, is_ready
from graft.sim.services.servers import open_database, provided_services, replaced_variable, with_driver
from graft.sim.services.state import Address, Database

HOST: Final = "127.0.0.1"
RECHECK_SECONDS: Final = 0.05  # a client can disconnect before it is accepted, which notifies nobody


class Proxy(ExitStack):
    """The proxy of one process. It sets the declared variables until it is closed. Raises `UsageError`.

    Attributes:
        databases: The database behind each variable.
        addresses: The addresses on which it listens.
        connection_count: The number of connections that it has accepted.
        error: The first unexpected error in one of its threads.
        has_imported_tasks: Whether the modules of the flow's tasks were imported in this process.
    """

    def __init__(self, services: Services) -> None:
        super().__init__()
        self.traffic = Traffic()
        self.databases: dict[str, Database] = {}
        self.addresses: set[tuple[str, int]] = set()
        self.connection_count = 0
        self.error: Exception | None = None
        self.has_imported_tasks = False
        self._kinds = dict(services)
        self._listeners: dict[socket.socket, str] = {}
        with ExitStack() as stack:
            for variable, kind in services:
                self.databases[variable] = stack.enter_context(closing(open_database(variable, kind)))
                listener = stack.enter_context(socket.create_server((HOST, 0)))
                listener.setblocking(False)
                address = listener.getsockname()
                allow_connections(address)
                self.addresses.add(address)
                self._listeners[listener] = variable
                url = with_driver(variable, self.databases[variable].url(*address))
                stack.enter_context(replaced_variable(variable, url))
            self.push(stack.pop_all())
        stop_receiver, stop_sender = socket.socketpair()
        acceptor = threading.Thread(target=self._accept_all, args=[stop_receiver], name="graft proxy", daemon=True)
        acceptor.start()
        self.callback(self._cut_all)
        self.callback(acceptor.join)
        self.callback(stop_sender.close)

    def settle(self) -> None:
        """Wait until every request so far has been answered, or is waiting for virtual time."""
        with self.traffic.changed:
            while is_ready(self._listeners) or not all(link.is_settled for link in self.traffic.links):
                self.traffic.changed.wait(RECHECK_SECONDS)

    def connected_variables(self, kind: str) -> list[str]:
        """Return the variables of one kind of service to which a client is connected."""
        with self.traffic.changed:
            self.settle()
            return sorted({link.variable for link in self.traffic.links if self._kinds[link.variable] == kind})

    def release(self, links: Iterable[Link]) -> None:
        """End the transactions of some links, and release their locks."""
        with self.traffic.changed:
            self.settle()
            for link in list(links):
                if link in self.traffic.links and link.activity is not Activity.PARKED:
                    try:
                        link.protocol.release()
                    except EOFError, OSError:
                        link.cut()
            self.settle()

    def _cut_all(self) -> None:
        with self.traffic.changed:
            for link in self.traffic.links:
                link.cut()

    def _accept_all(self, stop: socket.socket) -> None:
        for database in self.databases.values():
            allow_connections(database.upstream, this_thread=True)
        with stop:
            while is_ready([stop, *self._listeners], None) and not is_ready([stop]):
                with self.traffic.changed:
                    for listener, variable in self._listeners.items():
                        self._accept(listener, variable)
                    self.traffic.changed.notify_all()

    def _accept(self, listener: socket.socket, variable: str) -> None:
        database = self.databases[variable]
        try:
            with ExitStack() as stack:
                client = stack.enter_context(listener.accept()[0])
                client.setblocking(True)
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                link = Link(self.traffic, variable, client, stack.enter_context(_connect(database.upstream)))
                module = import_module(f"{__package__}.{self._kinds[variable]}.protocol")
                link.protocol = module.open_protocol(link, database)
                threading.Thread(target=self._serve, args=[link], name="graft link", daemon=True).start()
                self.traffic.links.append(link)
                self.connection_count += 1
                stack.pop_all()
        except BlockingIOError, ConnectionAbortedError:
            pass
        except Exception as error:
            self.error = self.error or error

    def _serve(self, link: Link) -> None:
        try:
            with suppress(EOFError, OSError):
                link.protocol.serve()
        except Exception as error:
            self.error = self.error or error
        finally:
            with self.traffic.changed:
                self.traffic.links.remove(link)
                link.client.close()
                link.upstream.close()
                self.traffic.changed.notify_all()


def _connect(address: Address) -> socket.socket:
    if isinstance(address, tuple):
        connection = socket.create_connection(address, timeout=None)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection
    with ExitStack() as stack:
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        connection.setblocking(True)
        connection.connect(address)
        stack.pop_all()
    return connection


_proxies: Final[dict[int, Proxy]] = {}  # by process id, because a forked child lacks the threads


def current_proxy() -> Proxy | None:
    """Return the proxy of this process, if it has one."""
    return _proxies.get(os.getpid())


def start_proxy() -> Proxy | None:
    """Return the proxy of this process, starting it if servers are provided. Raises `UsageError`."""
    if current_proxy() is None and (services := provided_services()):
        _proxies[os.getpid()] = Context().run(Proxy, services)  # outside any sandbox
    return current_proxy()


def stop_proxy() -> None:
    """Close the proxy of this process, if it has one, and restore the variables."""
    if (proxy := _proxies.pop(os.getpid(), None)) is not None:
        proxy.close()


def is_proxy(address: object) -> bool:
    """Return whether a socket address is one of the proxy's."""
    proxy = current_proxy()
    return proxy is not None and isinstance(address, tuple) and address[:2] in proxy.addresses
