"""Starts whose values do not fit in a log entry."""

from __future__ import annotations

from attrs import evolve

from graft.api.spilled_values import spill_start
from graft.api.starts import Start
from graft.api.validation import validate_params
from graft.storage.blobs.buffers import BlobBuffers
from graft.storage.blobs.payloads import BlobPayloads


def spill_oversized(start: Start) -> tuple[Start, dict[str, bytes]]:
    """Return a start with references in place of its largest values, and their blobs. Raises InvalidParams."""
    blobs: dict[str, bytes] = {}
    start = evolve(start, params=validate_params(start.plan, start.params))
    return spill_start(start, BlobPayloads(BlobBuffers(blobs)).write), blobs
