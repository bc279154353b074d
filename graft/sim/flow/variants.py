"""Variants: alternative mock values that steer a run down another branch, or change the size of a map."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import field, frozen

from graft.sim.flow.runs import RunStart


@frozen
class Variant:
    """A set of replacements for generated mock values.

    Attributes:
        name: Its name in `--only`, such as `v2`.
        text: A description of the replacements.
        values: The replacements, by step name or `params.NAME`.
        first_values: Replacements for only the first result of a step, which make a loop repeat and then finish.
        starts: The runs to start, with the replaced params.
        fails: True if the run fails on purpose, at a `fail` node.
    """

    name: str
    text: str
    values: Mapping[str, Any] = field(hash=False)
    first_values: Mapping[str, Any] = field(hash=False)
    starts: tuple[RunStart, ...] = field(eq=False)
    fails: bool = False


class VariedResults:
    """The results that a variant assigns during one simulation."""

    def __init__(self, variant: Variant | None = None) -> None:
        self._variant = variant
        self._first_keys: dict[str, str] = {}

    def get(self, name: str, key: str, default: Any) -> Any:
        """Return the result of a step. `key` is its idempotency key, or "" for a wait."""
        if self._variant is None:
            return default
        if name in self._variant.first_values and (name not in self._first_keys or self._first_keys[name] == key != ""):
            self._first_keys[name] = key
            return self._variant.first_values[name]
        return self._variant.values.get(name, default)
