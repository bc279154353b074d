"""The Python client for a cluster, or for the process that owns a data directory."""

from graft.platform.windows import importing_posix_code

with importing_posix_code():
    from graft.api.starts import Message, Start
    from graft.client.client import Client
    from graft.client.starts import Started

__all__ = ["Client", "Message", "Start", "Started"]
