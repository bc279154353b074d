"""Graft in a Django project: an app that knows Django's connections and transactions, and a `django.tasks` backend.

This package is also a Django application, whose migration creates the outbox table.
"""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING

if find_spec("django") is None:
    raise ModuleNotFoundError("graft.django needs Django: pip install django", name="django")

from graft.django.app import App

if TYPE_CHECKING:
    from graft.django.backend import Backend as Backend

__all__ = ["App"]


def __getattr__(name: str) -> object:
    """Import the backend when it is used, since Django 5 has no tasks framework."""
    if name == "Backend":
        from graft.django.backend import Backend

        return Backend
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
