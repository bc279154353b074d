"""The digests of the files and the code that a footprint lists."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path

from graft.platform.files import read_file
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference
from graft.worker.cache.values import digest_of
from graft.worker.files.access import AbandonFlag


def content_digest(path: str, abandoned: AbandonFlag) -> bytes:
    """Return the digest of a file, or of whether anything else has its name. Blocks. Raises OSError."""
    if os.path.isfile(path):
        return digest_of(DIGESTS.digest(path, abandoned))
    return digest_of(os.path.exists(path))


def tree_digest(reference: FileReference, hashes: Mapping[str, str]) -> bytes:
    """Return one digest for the files of a reference, given their SHA-256 hashes."""
    prefix = f"{reference.path}/"
    return digest_of(sorted((ascii(file.removeprefix(prefix)), content) for file, content in hashes.items()))


def code_digest(target: str, modules: Sequence[Path], read: Callable[[Path], bytes] = read_file) -> bytes:
    """Return the digest of a function's code, given its `target_modules`. Blocks. Raises OSError."""
    from graft.usercode.by_value.files import is_by_value
    from graft.worker.cache.function_source import function_digest, is_self_contained

    hashes = [sha256(read(module)).hexdigest() for module in modules]
    if not is_by_value(target) and is_self_contained(modules):
        hashes[0] = function_digest(read(modules[0]), target)
    return digest_of(hashes)
