"""Decide whether an edit to a module affects the function that a finished step ran."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from graft.errors import GraftError
from graft.files import read_file
from graft.targets.importer import source_of
from graft.worker.cache.function_source import function_digest, is_self_contained
from graft.worker.cache.imported_modules import target_modules
from graft.worker.cache.source_history import SourceHistory

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.runs import StepView

CLOCK_SKEW_MS: Final = 100  # between engine time and a worker's clock; widening a step only adds versions


class FunctionChanges:
    """A comparison of functions with their earlier source. `bundled` has the digests of the run's bundle."""

    def __init__(self, source: RunReader, bundled: Mapping[str, str]) -> None:
        self._source, self._bundled = source, bundled
        self._history = cache(SourceHistory)
        self._downloaded: dict[str, bytes] = {}

    async def unaffected_module(self, target: str, directory: Path, run_id: str, step: StepView) -> Path | None:
        """Return the target's module if what the step used of it is known to be unchanged."""
        with suppress(OSError, GraftError):
            if (module := source_of(target, directory)) and is_self_contained(target_modules(target, directory)):
                digests = {function_digest(old, target) for old in await self._sources(str(module), run_id, step)}
                return module if digests == {function_digest(read_file(module), target)} else None
        return None

    async def _sources(self, file: str, run_id: str, step: StepView) -> list[bytes]:
        if (digest := self._bundled.get(os.path.normpath(file))) is not None:  # noqa: ASYNC240 - no I/O
            if digest not in self._downloaded:
                self._downloaded[digest] = b"".join([chunk async for chunk in self._source.file(digest)])
            return [self._downloaded[digest]]
        if step.started_at is None or step.ended_at is None:
            return []
        start = step.started_at - CLOCK_SKEW_MS if step.map_total is None and step.rounds is None else 0
        return self._history(file).sources(run_id, step.path, start, step.ended_at + CLOCK_SKEW_MS)
