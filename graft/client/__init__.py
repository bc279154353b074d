"""The Python client for a cluster, or for the process that owns a data directory.

It sends the requests of `api` over gRPC to a `service` that is already running. Unlike `sdk` and `use_cases`, which
build on it, it never starts an engine.

Importing the package itself does not load Trio or gRPC, which the library's starts do without.
"""

from typing import TYPE_CHECKING

from graft.api.starts import Message, Start
from graft.platform.windows import importing_posix_code
from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.client.client import Client
    from graft.client.starts import Started

__all__ = ["Client", "Message", "Start", "Started"]
_export = lazy_exports(__name__, {"client": ["Client"], "starts": ["Started"]})

if not TYPE_CHECKING:  # A type checker that sees `__getattr__` accepts any misspelled name.

    def __getattr__(name: str) -> object:
        with importing_posix_code():
            return _export(name)
