"""Uploads of large params and given results, which travel like a bundle whose files are named by their hashes."""

from __future__ import annotations

import tempfile
from pathlib import Path

import trio
from attrs import evolve

from graft.api.bundle_contents import BundleContents
from graft.api.bundles import BundledFile
from graft.api.membership import ClusterStatus
from graft.api.spilled_values import spill_start
from graft.api.starts import Start
from graft.api.validation import validate_params
from graft.api.wire import unpack
from graft.blobs import BlobDirectory
from graft.blobs.payloads import BlobPayloads
from graft.client.bundles import send
from graft.client.calls import ClientCalls
from graft.errors import too_old
from graft.plan.spilled import SPILLING_SINCE
from graft.transport.proto import graft_pb2 as pb


async def upload_values(calls: ClientCalls, directory: Path) -> None:
    """Upload the blobs in a directory, and wait until they are durable. Raises Rejected if the cluster is too old."""
    version = unpack(ClusterStatus, await calls("Cluster", "Status", pb.StatusRequest())).cluster_version
    if version < SPILLING_SINCE:
        raise too_old(version, SPILLING_SINCE)
    paths = {sha256: directory / sha256 for sha256 in BlobDirectory(directory).hashes()}
    files = [BundledFile(sha256, path.stat().st_size, sha256) for sha256, path in paths.items()]
    contents = BundleContents(files, paths, "", (), (), ())
    await calls.link.retry(lambda channel, _: send(contents, channel), streams=True)


async def upload_start(calls: ClientCalls, start: Start) -> Start:
    """Upload the largest values of a start, and return it with references in their place. Raises InvalidParams."""
    start = evolve(start, params=await trio.to_thread.run_sync(validate_params, start.plan, start.params))
    with tempfile.TemporaryDirectory(prefix="graft-values-") as directory:
        start = await trio.to_thread.run_sync(spill_start, start, BlobPayloads(BlobDirectory(Path(directory))).write)
        await upload_values(calls, Path(directory))
    return start
