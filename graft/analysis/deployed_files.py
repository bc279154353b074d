"""Reading the files of a deployed version."""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

from attrs import frozen

from graft.api.bundles import BundledFile, decode_manifest, split_base
from graft.api.deployments import DeploymentView
from graft.api.protocol import RunReader
from graft.errors import UnknownFlow

MAX_SOURCE_BYTES: Final = 1 << 20


@frozen
class FlowSource:
    """A file of a deployed version.

    Attributes:
        text: Its contents, or null if it is binary or larger than 1 MiB.
        files: The paths of all files of that version.
    """

    version: int
    path: str
    size: int
    text: str | None
    files: tuple[str, ...]


async def read_file(reader: RunReader, sha256: str) -> bytes:
    async with aclosing(reader.file(sha256)) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def read_manifest(reader: RunReader, reference: str) -> dict[str, BundledFile]:
    """Return the files, by path, of the bundle that a base or a source refers to. An ordinary directory has none."""
    parts = split_base(reference)
    return {} if parts is None else {file.path: file for file in decode_manifest(await read_file(reader, parts[0]))}


async def read_source(reader: RunReader, deployment: DeploymentView, path: str = "") -> FlowSource:
    """Return a file of a version, by default its flow file. Raises UnknownFlow."""
    content = deployment.content
    manifest = await read_manifest(reader, content.source or content.base)
    files = {name: file for name, file in manifest.items() if not file.is_directory}
    file = files.get(path or content.source.partition("/")[2])
    if file is None:
        missing = f"file {path[:80]}" if path else "stored flow file"
        raise UnknownFlow(f"version {deployment.number} of {content.plan.name} has no {missing}")
    text = _decode_text(await read_file(reader, file.sha256)) if file.size <= MAX_SOURCE_BYTES else None
    return FlowSource(deployment.number, file.path, file.size, text, tuple(files))


def _decode_text(data: bytes) -> str | None:
    try:
        return None if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return None
