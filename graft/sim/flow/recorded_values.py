"""Lookup of the results and durations that mocks take from a recorded run."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import TypeVar
from zlib import crc32

from graft.plan.sim_settings import Mock
from graft.sim.rng import SplitMix

T = TypeVar("T")


def recorded_value(samples: Mapping[str, T], path: str) -> T:
    """Return a step's sample. An item that was not recorded borrows that of another item, the same in every seed."""
    if path in samples:
        return samples[path]
    return next(islice(samples.values(), crc32(path.encode()) % len(samples), None))


def mocked_latency_us(mock: Mock, path: str, rng: SplitMix) -> int | None:
    """Draw the explicit latency ±50%, or else the recorded one ±20%. Return None if there is neither."""
    if mock.latency_ms is not None:
        return mock.latency_ms * rng.between(500, 1500)
    if mock.recorded_ms:
        return max(1, recorded_value(mock.recorded_ms, path)) * rng.between(800, 1200)
    return None
