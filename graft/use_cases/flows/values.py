"""Typed values in the params and outputs of a run, as seen by the program that starts it.

Only that program has the user's classes, while another process may hold the connection. So conversion and transfer are
separate steps, with blobs in a directory or in memory between them.
"""

from __future__ import annotations

from contextlib import aclosing, closing
from typing import TYPE_CHECKING, Any

import msgspec

from graft.plan.spilled import is_spilled, load, spill, with_json_forms
from graft.plan.tags import has_tags, tags_in
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.buffers import BlobBuffers, Blobs, open_blobs
from graft.storage.blobs.payloads import BlobPayloads

if TYPE_CHECKING:
    from graft.api.protocol import RunReader


def payload_store(space: Blobs) -> BlobPayloads:
    """Return the store to pass to `graft.values.decode`."""
    return BlobPayloads(open_blobs(space))


def earlier_params(params: dict[str, Any], space: Blobs) -> dict[str, Any]:
    """Return params as an earlier release would have submitted them. Their values are added to `space`."""
    from graft.values.params import without_identities

    earlier = dict(params)
    spilled = {name: value for name, value in params.items() if is_spilled(value)}
    forms = with_json_forms(spilled)
    for name, stored in load_params(spilled, space).items():
        form = b"" if is_spilled(forms[name]) else msgspec.json.encode(forms[name])
        data = msgspec.json.encode(without_identities(stored))
        earlier[name] = msgspec.Raw(spill(data, payload_store(space).write, form))
    return earlier


def load_params(params: dict[str, Any], space: Blobs) -> dict[str, Any]:
    """Replace the references to spilled params with their values in stored form."""
    blobs = open_blobs(space)
    data = load(msgspec.json.encode(params), lambda sha256, _: b"".join(blobs.read(sha256)))
    return msgspec.json.decode(data, type=dict[str, Any])


async def download_payloads(source: RunReader, stored: Any, space: Blobs) -> None:
    """Copy the payloads of a stored value that `space` lacks. Raises StorageError."""
    blobs = open_blobs(space)
    for body in tags_in(stored) if has_tags(stored) else ():
        if "blob" in body and not blobs.has(sha256 := body["blob"]["sha256"]):
            await download_blob(source, sha256, blobs)


async def download_blob(source: RunReader, sha256: str, blobs: BlobDirectory | BlobBuffers) -> None:
    """Copy a stored file. Raises StorageError."""
    import trio

    with closing(blobs.create()) as writer:
        async with aclosing(source.file(sha256)) as chunks:
            async for chunk in chunks:
                await trio.to_thread.run_sync(writer.write, chunk)
        await trio.to_thread.run_sync(writer.commit, sha256)
