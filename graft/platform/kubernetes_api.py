"""Access to a Kubernetes API server, shared by peer discovery and the Kubernetes executor."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

import httpx2

from graft.platform.sockets import join_host_port

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CONNECT_TIMEOUT_SECONDS = 10.0
CONNECTION_ERRORS = (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError)


def in_cluster_server(environ: Mapping[str, str]) -> str:
    """Return the API server's URL inside a Pod, and an empty string elsewhere."""
    host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "443")
    return f"https://{join_host_port(host, int(port))}" if host and port.isdecimal() else ""


def error_message(body: bytes) -> str:
    """Return the message of a Status object, or the start of any other response."""
    try:
        return str(json.loads(body)["message"])
    except ValueError, KeyError, TypeError, RecursionError:
        return body[:200].decode("utf-8", "replace")
