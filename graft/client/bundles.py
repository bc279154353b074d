"""Bundle uploads, which skip the files that the cluster already has."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

from graft.api.bundle_contents import BundleContents, collect_files, read_error
from graft.api.bundles import MIN_CLUSTER_VERSION, bundle_base, encode_manifest
from graft.api.membership import ClusterStatus
from graft.api.wire import unpack
from graft.client.calls import ClientCalls
from graft.errors import Denied, GraftError, UsageError, too_old
from graft.plan import Plan
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb

CHUNK_BYTES: Final = 256 << 10  # bytes


@frozen
class SentBundle:
    """The result of an upload.

    Attributes:
        base: The value to pass as `base` for runs and schedules.
        count: The number of files in the bundle. `size` is their total size in bytes.
        sent: The number of files that had to be uploaded.
        secrets: Files that were skipped because they may contain secrets.
        links: Symbolic links that were skipped.
        outside: Files that the flow mentions but that are outside its directory.
    """

    base: str
    count: int
    size: int
    sent: int
    secrets: Sequence[str] = ()
    links: Sequence[str] = ()
    outside: Sequence[str] = ()


async def send_bundle(calls: ClientCalls, plan: Plan, directory: Path) -> SentBundle:
    """Upload a flow directory. Raises Rejected if the cluster version does not support bundles."""
    contents = await trio.to_thread.run_sync(collect_files, directory, plan)
    try:
        return await calls.link.retry(lambda channel, _: send(contents, channel), streams=True)
    except GraftError as error:
        if type(error) not in (GraftError, Denied):
            raise
        problem = error
    status = unpack(ClusterStatus, await calls("Cluster", "Status", pb.StatusRequest()))
    version = status.cluster_version  # older members do not implement SendBundle
    raise too_old(version, MIN_CLUSTER_VERSION) if version < MIN_CLUSTER_VERSION else problem


async def send(contents: BundleContents, channel: Channel) -> SentBundle:
    """Make one upload attempt. Files that an earlier attempt delivered are not sent again."""
    requests = _Upload(contents)
    bundle, sent = "", 0
    async with channel.stream("Workflows", "SendBundle", requests) as replies:
        async for reply in replies:
            if reply.bundle:
                bundle = reply.bundle
            else:
                sent = len(reply.lacking)
                requests.request_files(reply.lacking)
    size = sum(file.size for file in contents.files)
    base = bundle_base(bundle, contents.subdirectory)
    skipped = contents.secrets, contents.links, contents.outside
    return SentBundle(base, len(contents.files), size, sent, *skipped)


class _Upload:
    """The request stream of an upload: the manifest, and then the files that the member requests.

    This is not a generator, because a broken stream abandons it without closing it.
    """

    def __init__(self, contents: BundleContents) -> None:
        self._contents = contents
        self._is_manifest_sent, self._requested = False, trio.Event()
        self._chunks: Iterator[pb.BundlePiece] = iter(())

    def request_files(self, missing: Sequence[str]) -> None:
        self._chunks = _read_chunks(self._contents.paths, list(missing))
        self._requested.set()

    def __aiter__(self) -> _Upload:
        return self

    async def __anext__(self) -> pb.BundlePiece:
        if not self._is_manifest_sent:
            self._is_manifest_sent = True
            return pb.BundlePiece(files=encode_manifest(self._contents.files))
        await self._requested.wait()
        chunk = await trio.to_thread.run_sync(next, self._chunks, None)
        if chunk is None:
            raise StopAsyncIteration
        return chunk


def _read_chunks(paths: Mapping[str, Path], missing: Sequence[str]) -> Iterator[pb.BundlePiece]:
    """Read the missing files in chunks. Runs in a worker thread."""
    for sha256 in missing:
        if sha256 not in paths:
            raise UsageError("the cluster requested a file that is not in the bundle")
        try:
            with open(paths[sha256], "rb") as file:
                while data := file.read(CHUNK_BYTES):
                    yield pb.BundlePiece(data=data)
        except OSError as error:
            raise read_error(paths[sha256], error) from None
        yield pb.BundlePiece(ends=True)
