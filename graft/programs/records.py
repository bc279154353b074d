"""The record of a compiled flow that is ready to start."""

from __future__ import annotations

import pickle
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import astuple, frozen

from graft.plan.apps import split_app_base

if TYPE_CHECKING:
    from graft.plan import Plan
    from graft.plan.deployment import RunRetention


@frozen
class Program:
    """The parts of a compiled flow that are needed to start it.

    The receiver gets the same object for the same content, because the service caches the hash of a plan by identity.
    """

    plan: Plan
    base: Path
    path: Path | None
    retention: RunRetention | None
    is_object: bool  # it comes from a flow object, and not from a file
    is_deployed: bool = False  # the service already has `base`
    schedules: tuple[str, ...] = ()  # the names of those that it declares

    @property
    def is_app(self) -> bool:
        """Whether the flow belongs to an app, whose workers have its code."""
        return split_app_base(str(self.base)) is not None

    def __reduce__(self) -> tuple[Any, ...]:
        return _load_program, (self._pickled,)

    @cached_property
    def _pickled(self) -> bytes:
        return pickle.dumps(astuple(self, recurse=False))


@lru_cache(16)
def _load_program(data: bytes) -> Program:
    return Program(*pickle.loads(data))
