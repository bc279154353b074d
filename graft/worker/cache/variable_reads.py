"""Find the environment variables that source code reads by a literal name."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import Final

from graft.usercode.by_value.files import is_by_value, read_header
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference
from graft.worker.files.access import AbandonFlag

MAX_SOURCE_BYTES: Final = 1024 * 1024
LITERAL_READ: Final = re.compile(
    r"""(?:environ|getenv|\benv|\bENV)(?:\.get|\.fetch)?[\[({.]\s*\\?["']?([A-Za-z_]\w*)"""
)


def variables_read(references: Iterable[FileReference]) -> set[str]:
    """Return the names in `os.environ["X"]`, `getenv("X")`, `process.env.X` and the like. Blocks. Raises OSError."""
    files = (file for reference in references if reference.role == "code" for file in reference.files())
    return {name for file in files for name in _scan(file, DIGESTS.digest(file, AbandonFlag()))}


def target_variables(target: str, base: Path, modules: Iterable[Path]) -> set[str]:
    """Return the variables that a Python step reads, given its `target_modules`. Blocks. Raises OSError."""
    header = read_header(target, base) if is_by_value(target) else None
    return variables_read(FileReference(file, "code") for file in modules).union(header.variables if header else ())


@lru_cache(maxsize=1024)
def _scan(file: str, _digest: str) -> list[str]:
    with Path(file).open("rb") as source:
        return LITERAL_READ.findall(source.read(MAX_SOURCE_BYTES).decode(errors="replace"))
