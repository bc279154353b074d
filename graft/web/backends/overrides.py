"""Replacement of a few methods of a service."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast


def with_overrides[T](service: T, **methods: Callable[..., Any]) -> T:
    """Return a proxy that has `methods`, and delegates everything else to `service`."""
    proxy = _Proxy(service)
    vars(proxy).update(methods)
    return cast("T", proxy)


class _Proxy:
    def __init__(self, target: object) -> None:
        self._target = target

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)
