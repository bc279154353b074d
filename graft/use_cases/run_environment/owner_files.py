"""The check that the owner of a data directory sees a flow's files as its caller does. Importing this loads gRPC.

Steps run where the owner does. If that is another container, the flow's path may name another checkout there, and one
CI job would pass on the files of another. Replicas of one image have different directories too, but equal files, so
they only get a warning. Process ids and /proc are of no use, since containers do not share them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from graft.api.bundles import is_directory_base, reads_files
from graft.api.file_identities import FileIdentity, identify_files
from graft.client.calls import ClientCalls
from graft.errors import Denied, UsageError
from graft.plan import Plan
from graft.storage.lock import LOCK, read_lock_owner
from graft.transport.proto import graft_pb2 as pb
from graft.usercode.environments.flow_base import base_directory

HASH_SECONDS = 120.0  # for the owner to read as much as a bundle can hold


class OwnerFiles:
    """The comparisons of one client. It compares each directory once with each owner."""

    def __init__(self, data: str, notify: Callable[[str], None]) -> None:
        self._data = data
        self._notify = notify
        self._accepted: set[tuple[object, str]] = set()  # owners and directories
        self._lock = trio.Lock()

    async def check(self, calls: ClientCalls, base: str, plan: Plan | None) -> None:
        """Raise UsageError if steps would find other files than this process, and warn if they might."""
        directory = base_directory(base)
        if not (directory and is_directory_base(directory)) or (plan is not None and not reads_files(plan)):
            return
        key = (read_lock_owner(Path(self._data, LOCK)), directory)
        if key in self._accepted:
            return
        async with self._lock:
            if key not in self._accepted:
                await self._compare(calls, Path(os.path.abspath(directory)), plan)  # noqa: ASYNC240
                self._accepted.add(key)

    async def check_schedule(self, calls: ClientCalls, name: str) -> None:
        """Like `check`, for a run of a schedule."""
        reply = await _request(calls, pb.IdentifyFilesRequest(schedule=name))
        await self.check(calls, reply.schedule_base, None)

    async def _compare(self, calls: ClientCalls, directory: Path, plan: Plan | None) -> None:
        # A caller that lacks the directory, such as an operator's container, has no files that it could mean.
        [own] = identify_files([directory])
        if not own.inode or await _identify_at_owner(calls, [directory]) in ([], [own]):
            return
        from graft.api.bundle_contents import shipped_files

        paths = await trio.to_thread.run_sync(shipped_files, directory, plan)
        ours = await trio.to_thread.run_sync(identify_files, paths)
        theirs = await _identify_at_owner(calls, paths)
        changed = [path for path, our, their in zip(paths, ours, theirs, strict=False) if our.differs_from(their)]
        problem = f"the process that owns {self._data} sees another directory at {directory}"
        if changed:
            raise UsageError(
                f"{problem}, in which {os.path.relpath(min(changed), directory)} differs",  # noqa: ASYNC240
                hint="steps would run on its files: wait for it to exit, or name another directory with --data",
            )
        self._notify(f"warning: {problem}; steps run in that process's container, on its files")


async def _identify_at_owner(calls: ClientCalls, paths: Sequence[Path]) -> list[FileIdentity]:
    reply = await _request(calls, pb.IdentifyFilesRequest(paths=map(os.fsencode, paths)))
    return [FileIdentity(file.inode, file.sha256) for file in reply.files]


async def _request(calls: ClientCalls, request: pb.IdentifyFilesRequest) -> pb.IdentifyFilesReply:
    """Return the owner's reply, which is empty if it would not take this process's environment."""
    try:
        reply: pb.IdentifyFilesReply = await calls("Workflows", "IdentifyFiles", request, HASH_SECONDS)
    except Denied:
        return pb.IdentifyFilesReply()
    return reply
