"""Routes for the files that steps stored."""

from __future__ import annotations

from pathlib import PurePosixPath

from attrs import frozen

from graft.api.protocol import RunReader
from graft.api.runs import ArtifactView, is_in_step
from graft.app.analysis.inspection.tree import read_shape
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


async def download_artifact(reader: RunReader, run_id: str, sha256: str, name: str = "") -> Stream:
    """Download an artifact. `name` selects the file name if several artifacts have the same content."""
    for artifact in await reader.artifacts(run_id):
        if artifact.sha256 == sha256 and name in ("", artifact.name):
            return download(reader.file(sha256), PurePosixPath(artifact.name).name, artifact.size)
    raise not_found(f"run {run_id} has no such artifact")


ROUTES = (
    Route("GET", "/runs/{run_id}/artifacts", list_artifacts, "Workflows/Artifacts"),
    Route("GET", "/runs/{run_id}/artifacts/{sha256}", download_artifact, "Workflows/File", media_type=BINARY),
)
