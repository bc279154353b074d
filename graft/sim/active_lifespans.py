"""The lifespans that a simulation is entering or leaving. It stands in for the workers that they would start."""

from __future__ import annotations

from typing import Final

lifespans: Final[list[str]] = []
