"""The Python client for a cluster, or for the process that owns a data directory."""

from graft.api.starts import Message, Start
from graft.client.client import Client
from graft.client.starts import Started

__all__ = ["Client", "Message", "Start", "Started"]
