"""Verification of stored files against the state, for `graft doctor` and `graft restore --files`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from attrs import frozen

from graft.engine.driver.state.view import StateView
from graft.errors import StorageError, StoreCorrupt
from graft.plan.artifacts import stored_hashes
from graft.raft.driver.bootstrap import is_of_many
from graft.service.maintenance.blob_collector import read_roots
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES
from graft.storage.reader import open_reader
from graft.storage.walk import Damage

SHORT_HASH_LENGTH: Final = 12


@frozen
class FileReport:
    """The number of stored files and their problems by hash. In a cluster, other members have copies."""

    count: int
    problems: Mapping[str, str]
    is_replicated: bool

    @property
    def damages(self) -> tuple[Damage, ...]:
        return tuple(Damage(f"{FILES}/{name[:SHORT_HASH_LENGTH]}…", problem) for name, problem in self.problems.items())


def check_files(data: Path) -> FileReport:
    """Verify every stored file. Missing files are ignored in a cluster, which refetches them. Raises StorageError."""
    blobs = BlobDirectory(data / FILES)
    present = blobs.hashes()
    problems = {name: problem for name in present if (problem := _verify(blobs, name))}
    is_shared = False
    with suppress(StoreCorrupt):  # reported by the store check
        with closing(open_reader(data)) as store:
            is_shared = is_of_many(store)
        if not is_shared:
            problems |= {name: f"missing: referenced by {referrer}" for name, referrer in missing_files(data).items()}
    return FileReport(len(present), problems, is_shared)


def _verify(blobs: BlobDirectory, name: str) -> str:
    digest = sha256()
    try:
        for chunk in blobs.read(name):
            digest.update(chunk)
    except StorageError as error:
        return error.message
    return "" if digest.hexdigest() == name else "checksum mismatch"


def missing_files(data: Path) -> dict[str, str]:
    """Map each missing file's hash to a description of what references it."""
    blobs = BlobDirectory(data / FILES)
    with closing(open_reader(data)) as store:
        present = frozenset(blobs.hashes())
        view, runs = StateView(store), dict[str, int]()
        with suppress(StorageError):  # reported by the store check
            for run_no, value in read_roots(store, blobs):
                runs |= dict.fromkeys(stored_hashes(value), run_no)
        missing = {}
        for name in sorted(runs.keys() - present):
            run = view.run(runs[name])
            if run is not None:
                missing[name] = f"run {run.id}"
            elif not runs[name]:
                missing[name] = "a cached result"  # any others belong to removed runs
        return missing
