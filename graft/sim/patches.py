"""Temporary patching of module and class attributes."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import Any

Replacement = tuple[Any, str, Any]
"""The owner, the name of its attribute, and the new value."""


@contextmanager
def patched(replacements: Iterable[Replacement]) -> Generator[None]:
    """Apply the replacements for the duration of the block."""
    originals: list[Replacement] = []
    try:
        for owner, name, value in replacements:
            originals.append((owner, name, getattr(owner, name)))
            setattr(owner, name, value)
        yield
    finally:
        for owner, name, value in reversed(originals):
            setattr(owner, name, value)
