"""A worker's connection to a member. `docs/internals/apps.md` describes the protocol."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from attrs import frozen

from graft.api.deployments import Deploy
from graft.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from graft.client.client import Client
    from graft.worker.worker import Worker


@frozen
class ReleaseOffer:
    """The release that a worker runs. The base of each of its `flows` is the app base."""

    app: str
    release: str
    flows: tuple[Deploy, ...]
    max_steps: int


class Attachment:
    """The link between a `Worker` and the cluster, over one member at a time.

    Args:
        offer: The release to register.
        connect: Opens a client. It is called again for every reconnection.
        directory: A private, temporary directory for scratch files and copies of stored files.
    """

    def __init__(
        self, offer: ReleaseOffer, connect: Callable[[], AbstractAsyncContextManager[Client]], directory: Path
    ) -> None:
        self._offer = offer
        self._connect = connect
        self._directory = directory

    def worker_settings(self) -> WorkerSettings:
        """Return the settings with which the worker must be opened."""
        return WorkerSettings(file_dir=self._directory / "files")

    async def run(self, worker: Worker, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve members until cancelled, and report the start once the release is registered.

        Raises GraftError if a member refuses the worker.
        """
        raise NotImplementedError

    async def drain(self, seconds: float) -> None:
        """Accept no more attempts, wait up to `seconds` for those that are running, and cancel the rest."""
        raise NotImplementedError
