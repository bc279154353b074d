"""Selecting and downloading the artifacts of a run."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from fnmatch import fnmatchcase
from hashlib import file_digest, sha256
from itertools import count
from pathlib import Path, PurePosixPath
from typing import Final

from graft.api.protocol import RunReader
from graft.api.runs import ArtifactView, is_in_step
from graft.errors import Denied, StoreCorrupt, UsageError
from graft.formatting import counted
from graft.plan.artifacts import PERMISSIONS, below_scratch
from graft.platform.files import temporary_sibling

MAX_WITHHELD: Final = 10  # files that are named


async def list_final_files(source: RunReader, run_id: str, artifacts: Sequence[ArtifactView]) -> list[ArtifactView]:
    """Return the final files of a run that are not among its `artifacts`, if the caller may read them.

    They include those that are `withheld`.
    """
    try:
        files = await source.final_files(run_id, with_withheld=True)
    except Denied:
        return []
    listed = {(PurePosixPath(artifact.name).name, artifact.sha256) for artifact in artifacts}
    paths = {PurePosixPath(artifact.name) for artifact in artifacts}  # A withheld file has no hash to compare.
    files = [file for file in files if not (file.withheld and PurePosixPath(file.name) in paths)]
    return [file for file in files if (PurePosixPath(file.name).name, file.sha256) not in listed]


def describe_withheld(files: Sequence[ArtifactView]) -> list[str]:
    """Return a line for each of the first files that cannot be downloaded."""
    withheld = [file for file in files if file.withheld]
    lines = [f"cannot download {file.name}, which {file.withheld}" for file in withheld[:MAX_WITHHELD]]
    if rest := withheld[MAX_WITHHELD:]:
        lines.append(f"cannot download {counted(len(rest), 'more file')}")
    return lines


async def read_final_file(source: RunReader, run_id: str, file: ArtifactView) -> AsyncGenerator[bytes]:
    offset = 0
    while offset < file.size and (chunk := await source.read_final_file(run_id, file.sha256, offset)):
        offset += len(chunk)
        yield chunk


def artifact_matches(artifact: ArtifactView, path: str | None, name: str | None) -> bool:
    is_selected = is_in_step(artifact.path, path or "")
    names = (artifact.name, PurePosixPath(artifact.name).name)
    return is_selected and (name is None or name in names or any(fnmatchcase(node_name, name) for node_name in names))


def choose_destinations(artifacts: list[ArtifactView], *, by_step: bool) -> dict[ArtifactView, Path]:
    """Choose a relative path for each artifact, so that none replaces a different one."""
    preferred = {file: Path(file.path if by_step else "", local_name(file.name)) for file in artifacts}
    directories = {parent for path in preferred.values() for parent in path.parents}
    names = set(preferred.values())
    contents: dict[Path, str] = {}
    chosen = {}
    for artifact, path in preferred.items():
        if path in directories or contents.setdefault(path, artifact.sha256) != artifact.sha256:
            if not by_step:
                return choose_destinations(artifacts, by_step=True)
            numbered = (path.with_stem(f"{path.stem}-{number}") for number in count(2))
            chosen[artifact] = next(name for name in numbered if name not in names and name not in directories)
            names.add(chosen[artifact])
    return preferred | chosen


def local_name(name: str) -> str:
    """Return a relative path for an artifact that cannot escape the destination directory."""
    name = below_scratch(name) or name
    path = PurePosixPath(name)
    return path.name if path.is_absolute() or ".." in path.parts else name


async def download_artifact(
    content: AsyncGenerator[bytes], artifact: ArtifactView, destination: Path, *, keeps_copy: bool = False
) -> Path | None:
    """Download an artifact atomically. With `keeps_copy`, return the new name of a differing file that it replaces.

    Raises UsageError on a write failure, and StoreCorrupt on a checksum mismatch.
    """
    unfinished, digest = temporary_sibling(destination), sha256()
    try:
        destination.parent.mkdir(parents=True, exist_ok=True)
        with open(unfinished, "wb") as file:  # noqa: ASYNC230 - nothing else runs here
            if artifact.mode is not None:
                os.fchmod(file.fileno(), artifact.mode & PERMISSIONS)  # noqa: ASYNC232 - fileno() does not block
            async with aclosing(content) as chunks:
                async for chunk in chunks:
                    digest.update(chunk)
                    file.write(chunk)  # noqa: ASYNC232
        if digest.hexdigest() != artifact.sha256:
            raise StoreCorrupt(
                f"{artifact.name} of {artifact.path} does not match its checksum", hint="see `graft doctor`"
            )
        copy = _move_aside(destination, artifact.sha256) if keeps_copy else None
        os.replace(unfinished, destination)
        return copy
    except OSError as error:
        raise UsageError(f"{destination} cannot be written: {error.strerror or error}") from error
    finally:
        with suppress(OSError):
            unfinished.unlink()


def _move_aside(path: Path, expected_sha256: str) -> Path | None:
    """Rename a file that has other contents, as `cp --backup=numbered` does, and return its new name."""
    if not path.is_file():
        return None
    with path.open("rb") as file:
        if file_digest(file, "sha256").hexdigest() == expected_sha256:
            return None
    names = (path.with_name(f"{path.name}.~{number}~") for number in count(1))
    return path.rename(next(name for name in names if not os.path.lexists(name)))
