"""The namespace of a call, which travels in the `graft-namespace` metadata.

An older server would ignore the metadata and act on the default namespace. Graft's client therefore also adds a suffix
to the method's name, which such a server rejects as unknown. Other clients may omit it.
"""

from __future__ import annotations

from typing import Final

from graft.namespaces import DEFAULT_NAMESPACE
from graft.transport.headers import PACKAGE, Headers

HEADER: Final = "graft-namespace"
SUFFIX: Final = "InNamespace"


def add_namespace(headers: Headers, namespace: str) -> Headers:
    """Return the request headers for a call in `namespace`. Only the `Workflows` service has namespaces."""
    if namespace == DEFAULT_NAMESPACE or not dict(headers)[":path"].startswith(f"/{PACKAGE}.Workflows/"):
        return headers
    return [*((name, value + SUFFIX if name == ":path" else value) for name, value in headers), (HEADER, namespace)]


def remove_suffix(headers: Headers) -> Headers:
    """Return the request headers with the plain name of the method."""
    return [(name, value.removesuffix(SUFFIX) if name == ":path" else value) for name, value in headers]
