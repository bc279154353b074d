"""Spilled values in the leader's decisions.

A decision is first evaluated on the event loop, without any I/O. If it turns out to need the blob store, it is
abandoned and evaluated again in a thread (`graft.engine.driver.large_decisions`).
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from graft.engine.commands import Decision
from graft.engine.driver.state.map_items import spill_items
from graft.errors import ExpressionError
from graft.expressions import ProgramCache, Tree
from graft.expressions.budget import Strictness
from graft.expressions.conditions import holds
from graft.plan.quantities import render_size
from graft.plan.spilled import INLINE_BYTES, MARK, MAX_EVALUATED_BYTES, spill, spill_fields
from graft.plan.tags import view
from graft.worker.spilled_inputs import InputLoader

Variables = Callable[[str], Any]


class NeedsThread(Exception):
    """A decision involves values that are too large for the event loop."""


class DecisionBlobs(Protocol):
    """Blocking access to the cluster's blob store. Raises StorageError."""

    def read(self, sha256: str) -> bytes: ...

    def write(self, data: bytes) -> str: ...


class LoadingPrograms:
    """The expressions of one decision, which load the spilled values that they inspect.

    Without `blobs`, anything that takes long raises NeedsThread, provided that the member `may_spill`.
    """

    def __init__(
        self,
        programs: ProgramCache,
        blobs: DecisionBlobs | None,
        *,
        may_spill: bool,
        redacts: bool,
        strictness: Strictness,
    ) -> None:
        self.compiled, self._blobs, self._may_spill, self._redacts = programs, blobs, may_spill, redacts
        self.strictness = strictness

    def __getitem__(self, tree: Tree) -> Callable[[Variables], Any]:
        return lambda lookup: self._evaluate(tree, lookup, forwards=False)

    def holds(self, condition: Tree, lookup: Variables) -> bool:
        """Return whether a condition is true."""
        return holds(self.strictness, view(self._evaluate(condition, lookup, forwards=False)), condition)

    def allowing_null(self) -> LoadingPrograms:
        """Return the same expressions for a field in `Action.allows_null`."""
        programs = copy(self)
        programs.strictness &= ~Strictness.NULL
        return programs

    def forward(self, tree: Tree, lookup: Variables) -> Any:
        """Evaluate an expression for storage. What it only passes on stays a reference, unless it must be redacted."""
        return self._evaluate(tree, lookup, forwards=not self._redacts)

    def load(self, value: Any) -> Any:
        """See `InputLoader.load`."""
        return self._loader().load(value)

    def open(self, value: Any) -> Any:
        """See `InputLoader.open`."""
        return self._loader().open(value)

    def _evaluate(self, tree: Tree, lookup: Variables, *, forwards: bool) -> Any:
        return self._loader().evaluate(
            self.compiled[tree], lookup, forwards=forwards, on_large=self._leave_loop, strictness=self.strictness
        )

    def _leave_loop(self) -> None:
        if self._may_spill:
            require_thread(self._blobs)

    def _loader(self) -> InputLoader:
        total = 0

        def charge(size: int) -> DecisionBlobs:
            nonlocal total
            total += size
            if total > MAX_EVALUATED_BYTES:
                raise ExpressionError(
                    f"an expression outside a task can read at most {render_size(MAX_EVALUATED_BYTES)} of results",
                    hint="pass the value to a task, and let that return the count, flag or list that is needed here",
                )
            return require_thread(self._blobs)

        def read(sha256: str, size: int) -> bytes:
            return charge(size).read(sha256)

        return InputLoader(read, gradually=True, owner=self.compiled, on_shared=charge)


def require_thread(blobs: DecisionBlobs | None) -> DecisionBlobs:
    """Return `blobs`, or raise NeedsThread on the event loop, which has none."""
    if blobs is None:
        raise NeedsThread
    return blobs


def spill_decision(decision: Decision, blobs: DecisionBlobs | None) -> Decision:
    """Spill the data of a decision if it exceeds the inline limit. Sub-flow params are spilled as they are encoded."""
    data = decision.data
    if data is None or len(data) <= INLINE_BYTES or decision.kind in ("params", "wait"):
        return decision
    write = require_thread(blobs).write
    if decision.kind == "items":
        return replace(decision, data=spill_items(data, write))
    if decision.kind == "outputs" and data.startswith(b"{") and not data.startswith(MARK):
        fields = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
        data = msgspec.json.encode(spill_fields(fields, INLINE_BYTES, write))  # small outputs stay visible
    return replace(decision, data=data if len(data) <= INLINE_BYTES else spill(data, write))
