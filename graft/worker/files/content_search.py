"""The search for some strings in the output of a step. It blocks."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress

from graft.worker.files.access import AbandonFlag, read_chunks


class ContentSearch:
    """A search for some non-empty `values`. `found` has those that have occurred so far."""

    def __init__(self, values: Iterable[str]) -> None:
        self.found: set[str] = set()
        self._values = set(filter(None, values))
        self._spellings = {
            os.fsencode(spelling): value
            for value in self._values
            for spelling in (value, json.dumps(value)[1:-1], json.dumps(value, ensure_ascii=False)[1:-1])
        }

    def watch(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Search the chunks of one file while passing them on."""
        overlap = max(map(len, self._spellings), default=1)
        text = b""
        for chunk in chunks:
            text = text[-overlap:] + chunk
            self.read(text)
            yield chunk

    def read(self, text: bytes) -> set[str]:
        """Search a text, and return `found`."""
        self.found.update(value for spelling, value in self._spellings.items() if spelling in text)
        return self.found

    def read_files(self, files: Iterable[str], abandoned: AbandonFlag) -> None:
        """Search the regular files and the links among `files`, which are not iterated if there is nothing to find."""
        for file in files if self._values else ():
            with suppress(OSError):  # The step has removed it.
                if os.path.islink(file):
                    self.read(os.readlink(os.fsencode(file)))
                elif os.path.isfile(file):
                    for _ in self.watch(read_chunks(file, abandoned)):
                        if self.found == self._values:
                            return
