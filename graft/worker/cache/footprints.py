"""The *footprint* of a step: the digests of the files that it is known to have read and written.

A worker records it with the step's outcome (`footprint_recorder`), the engine stores it as opaque bytes, and a command
that is about to reuse the result compares it with the current files (`graft.use_cases.repairs.changed_files`).

==========  =====================================================================================================
kind        meaning
==========  =====================================================================================================
`read`      The step found this content in the file.
`script`    Likewise, and it ran the file.
`name`      The step only listed the file, with a plain `ls`. The digest serves only to explain a cache miss.
`write`     The step left this content in the file.
`alter`     The step appended to the file or removed it. This only accounts for a change, and is never checked.
`listing`   The name or pattern matched no files but those that the footprint lists.
`outputs`   The `output_path` matched the step's own files, and any that were there before.
`tree`      One digest for a name or pattern with too many files to list. It is empty if they are too large to hash.
`names`     Likewise for a plain `ls`. The digest covers only the names.
`function`  The code of a Python task: the module `name`, the target `pattern`, and the project modules it imports.
`project`   A cached step had a gap in its observation, so it may have read any file of the project.
`observed`  Any other dependency of a cached function. For its name, see `graft.worker.cache.dependencies`.
==========  =====================================================================================================
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from graft.worker.cache.file_references import FileReference, Role, normalize
from graft.worker.cache.values import digest_of

MISSING: Final = digest_of(False)
"""The digest of a file that does not exist."""

UNSTABLE: Final = b"?"
"""The digest of an input that changed while the step ran. It matches no content."""

OWN_LOG: Final = b"log"
"""The digest in an `alter` entry for a log of the command that ran the step, which later commands cannot recognize."""


class FileUse(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An entry of a footprint. Its path is relative to the directory of the step's flow, if it is inside that.

    `is_guess` marks the `write` of a file that another process may have changed instead, and any other entry for a file
    that the step may not have read.
    """

    kind: str
    encoded_name: bytes  # A file name need not be UTF-8.
    digest: bytes = b""
    pattern: bytes = b""
    includes_directories: bool = True
    is_named: bool = True  # False if a command was only seen to use the file.
    is_guess: bool = False

    @property
    def name(self) -> str:
        return os.fsdecode(self.encoded_name)

    @property
    def is_written(self) -> bool:
        return self.kind in ("write", "alter")

    def path(self, directory: Path) -> str:
        return normalize(os.path.join(directory, self.name))

    def reference(self, directory: Path, role: Role = "input") -> FileReference:
        """Return what a `listing` or a `tree` refers to."""
        return FileReference(Path(self.path(directory)), role, os.fsdecode(self.pattern), self.includes_directories)


Footprint = tuple[FileUse, ...]

_decode: Final = msgspec.msgpack.Decoder(Footprint).decode


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The footprint of the step `path`, which ran between two wall times, possibly in an earlier run."""

    path: str
    footprint: bytes
    started_at: int
    ended_at: int


class Inheritance(msgspec.Struct, frozen=True, array_like=True):
    """The content of `Start.inherited`. `definitions` has the digests of the root nodes that computed the results."""

    records: tuple[Record, ...]
    definitions: dict[str, bytes]


def encode_footprint(uses: Iterable[FileUse]) -> bytes:
    """Encode a footprint. Even an empty one has a byte, which tells it from one that was not recorded."""
    return msgspec.msgpack.encode(tuple(uses))


def decode_footprint(data: bytes) -> Footprint | None:
    """Return a footprint, or None if none was recorded. A step can forge its own, so an invalid one counts as none."""
    try:
        return _decode(data)
    except msgspec.DecodeError:
        return None
