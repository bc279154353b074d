"""The warning that a run has changed a file of its bundle, whose copy is discarded with that change.

The check follows each successful step, so that the warning is in the run's summary. It compares only sizes and times,
because the member may have privileges that the run lacks, and so must not read files for it. New files are not
reported, since it is common for steps to pass those on.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from graft.api.bundles import BundledFile
from graft.formatting import join_names
from graft.plan.artifacts import files_in, is_stored
from graft.statuses import WARNING_PREFIX
from graft.worker import Outcome

MAX_NAMED: Final = 3
HINT: Final = "each run gets a new copy of the bundle, so keep such data in a database or on a shared disk"


def changed_files(copy: Path, files: Iterable[BundledFile], unpacked_ns: int) -> set[str]:
    """Return the paths of the bundled files that were written or deleted after they had been unpacked."""
    changed = set()
    for file in files:
        if file.is_directory:
            continue
        try:
            status = os.lstat(f"{copy}/{file.path}")
        except FileNotFoundError:
            changed.add(file.path)
        except OSError:
            continue
        else:
            if status.st_size != file.size or status.st_mtime_ns >= unpacked_ns:
                changed.add(file.path)
    return changed


def stored_outputs(outcome: Outcome, directory: str) -> set[str]:
    """Return the paths in the bundle of the files that a step has stored. `directory` is that of its flow."""
    records = (
        record
        for data in (outcome.artifacts, outcome.value)
        if data and b'"sha256"' in data
        for record in files_in(msgspec.json.decode(data))
        if is_stored(record)
    )
    return {os.path.normpath(os.path.join(directory, record["path"])) for record in records}


def with_warning(outcome: Outcome, paths: Iterable[str]) -> Outcome:
    """Add the warning about changed files to an outcome, after any other."""
    names = sorted(paths)
    if len(names) > MAX_NAMED:
        names = [*names[:MAX_NAMED], f"{len(names) - MAX_NAMED} more"]
    text = f"the run has changed {join_names(names)}, and that change is discarded: {HINT}"
    return replace(outcome, source=f"{outcome.source}; {text}" if outcome.source else WARNING_PREFIX + text)
