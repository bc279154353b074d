"""The route that describes the API."""

from __future__ import annotations

from functools import cache
from typing import Any

from graft.web.openapi import build_document
from graft.web.routing import PUBLIC, Route

_document = cache(build_document)


async def get_openapi() -> dict[str, Any]:
    """Return the OpenAPI document of this API."""
    return _document()


ROUTES = (Route("GET", "/openapi.json", get_openapi, PUBLIC),)
