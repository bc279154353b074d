"""Routes for the files that steps stored."""

from __future__ import annotations

from pathlib import PurePosixPath

import trio
from attrs import frozen

from graft.api.protocol import RunReader
from graft.api.runs import ArtifactView, is_in_step
from graft.use_cases.explanations.inspection.tree import read_shape
from graft.web.previews.converter import Blob
from graft.web.previews.files import HEAD_BYTES, ArtifactPreview, preview_file
from graft.web.problems import not_found
from graft.web.records import Cursor, Limit, paginate
from graft.web.responses import BINARY, Stream, download
from graft.web.routing import Route


@frozen
class ArtifactList:
    """A page of artifacts."""

    items: list[ArtifactView]
    next_cursor: str | None


async def list_artifacts(
    reader: RunReader, run_id: str, path: str = "", limit: Limit = 1000, cursor: Cursor = ""
) -> ArtifactList:
    """List the artifacts of a run, or of the step at `path`."""
    await read_shape(reader, run_id, path)  # raises UnknownRun
    artifacts = [artifact for artifact in await reader.artifacts(run_id) if is_in_step(artifact.path, path)]
    return ArtifactList(*paginate(artifacts, lambda artifact: (artifact.path, artifact.name), limit, cursor))


async def _find_artifact(reader: RunReader, run_id: str, sha256: str, name: str) -> ArtifactView:
    for artifact in await reader.artifacts(run_id):
        if artifact.sha256 == sha256 and name in ("", artifact.name):
            return artifact
    raise not_found(f"run {run_id} has no such artifact")


async def download_artifact(reader: RunReader, run_id: str, sha256: str, name: str = "") -> Stream:
    """Download an artifact. `name` selects the file name if several artifacts have the same content."""
    artifact = await _find_artifact(reader, run_id, sha256, name)
    return download(reader.file(sha256), PurePosixPath(artifact.name).name, artifact.size)


async def preview_artifact(reader: RunReader, run_id: str, sha256: str, name: str = "") -> ArtifactPreview:
    """Return the kind of an artifact, and its first rows or text. The extension of `name` selects the format."""
    artifact = await _find_artifact(reader, run_id, sha256, name)
    head = await Blob(reader, sha256).read(0, min(HEAD_BYTES, artifact.size))
    return await trio.to_thread.run_sync(preview_file, artifact.name, head, artifact.size)


ROUTES = (
    Route("GET", "/runs/{run_id}/artifacts", list_artifacts, "Workflows/Artifacts"),
    Route("GET", "/runs/{run_id}/artifacts/{sha256}", download_artifact, "Workflows/File", media_type=BINARY),
    Route("GET", "/runs/{run_id}/artifacts/{sha256}/preview", preview_artifact, "Workflows/File"),
)
