"""The service protocol: everything that a front end can do with runs and schedules.

==================================  ===========  ================================================================
implementation                      protocol     backed by
==================================  ===========  ================================================================
`graft.service.local.LocalService`  `Service`    the engine in this process; all validation happens here
`graft.Client`                      `Service`    the `LocalService` of another process, over gRPC
`StoredRuns` in `graft.use_cases`   `RunReader`  a data directory; never suspends, so it needs no event loop
==================================  ===========  ================================================================

`graft.Client` documents each method; a docstring here adds what differs between the implementations.
`tests/contracts/test_service.py` runs against all three.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from attrs import evolve

from graft.api.operations import Operation, answer_id
from graft.plan.peers import ALIAS_PREFIX

if TYPE_CHECKING:
    from graft.api.access import AuditPage, IssuedToken, Receipt, TokenView
    from graft.api.bundle_contents import BundleContents, SentBundle
    from graft.api.deployments import (
        AppView,
        Deploy,
        DeploymentSummary,
        DeploymentView,
        ScheduleQuery,
        ScheduleView,
        WorkerView,
    )
    from graft.api.inspection import Inspection, LogQuery, LogSlice, ReplayOutline, RunCheck, TrialInput
    from graft.api.interaction import PublishedView, ReplyView, StreamPage
    from graft.api.logs import LogLine
    from graft.api.membership import MemberCapacity, MemberView
    from graft.api.resources import CachedView, NamedQueueView, QueueView, QuotaView, ResourceView
    from graft.api.run_query import RunPage, RunQuery
    from graft.api.runs import (
        ArtifactView,
        EventView,
        InboxItem,
        MapView,
        RunOutcome,
        RunSummary,
        RunView,
        StepProgress,
        StepResult,
    )
    from graft.api.starts import Start, StartOutcome
    from graft.plan import Plan
    from graft.plan.deployment import DeclaredSchedule, RunRetention

MAX_SUGGESTION_RUNS = 200  # recent runs to search for a suggestion


OnMemberLost = Callable[[str, str], None]
"""A callback that receives the name of a member whose logs are unavailable, and the reason."""


def ignore_lost(member: str, reason: str) -> None:
    """Accept incomplete logs silently."""


class RunReader(Protocol):
    """The read-only part of `Service`. Methods that take a run id raise UnknownRun if it does not exist.

    `@NAME` in place of a run id is resolved on each call. Use `run_id_of` first to stay with one run.
    """

    async def list(
        self, limit: int | None = None, *, prefix: str = "", name: str = "", hooks: bool = False
    ) -> Sequence[RunSummary]: ...
    def find(self, query: RunQuery, limit: int | None = None) -> AsyncGenerator[RunSummary]: ...
    async def find_page(self, query: RunQuery, limit: int, below: int | None = None) -> RunPage: ...
    async def live(self) -> Sequence[RunSummary]: ...
    async def resolve_alias(self, alias: str, answer_id: str = "") -> str: ...
    async def summary(self, run_id: str) -> RunSummary: ...
    async def get(self, run_id: str, *, around: str = "", brief: bool = False, summarize: bool = False) -> RunView: ...
    async def step(self, run_id: str, path: str, *, summarize: bool = False) -> StepResult: ...
    async def output(self, run_id: str, path: str) -> Any: ...
    async def stored_result(self, run_id: str, path: str = "") -> bytes: ...
    async def map_items(self, run_id: str, path: str) -> MapView | None: ...
    async def progress(self, run_id: str) -> Sequence[StepProgress]: ...
    async def reply(self, run_id: str, id: str, wait_seconds: float = 0.0) -> ReplyView: ...
    async def published(self, run_id: str, after: int = 0, wait_seconds: float = 0.0) -> PublishedView: ...

    async def stream_page(self, run_id: str, after: int = 0, wait_seconds: float = 0.0) -> StreamPage:
        """Return items of a run's stream. Like `published`, it raises RunConflict rather than wait for no process."""

    async def events(self, run_id: str, after: int = 0, *, step: str = "") -> Iterable[EventView]:
        """Return the history of a run or a step, oldest first. The result may be a lazy iterator."""

    def event_pages(self, run_id: str) -> AsyncGenerator[Iterable[EventView]]:
        """Yield the history of a run, reading at most one page ahead."""

    def watch(self, run_id: str, after: int = 0, *, brief: bool = False) -> AsyncGenerator[EventView]:
        """Yield events as they happen, until the run finishes or no process is running it."""

    def logs(
        self, run_id: str, path: str | None = None, *, follow: bool = False, lost: OnMemberLost = ignore_lost
    ) -> AsyncGenerator[LogLine]: ...

    async def inspect[R](self, query: Inspection[R]) -> R:
        """Return a bounded part of a run: its outline, or a page of items or events. Large values are summarized."""

    async def log_slices(self, query: LogQuery) -> Sequence[LogSlice]: ...
    async def artifacts(self, run_id: str) -> Sequence[ArtifactView]: ...
    async def final_files(self, run_id: str, *, with_withheld: bool = False) -> Sequence[ArtifactView]: ...
    async def read_final_file(self, run_id: str, sha256: str, offset: int = 0) -> bytes: ...
    def file(self, sha256: str, offset: int = 0) -> AsyncGenerator[bytes]: ...

    async def inbox(self, run_id: str = "") -> Sequence[InboxItem]:
        """Return what waits for a user, optionally in one run. An unknown id has no items."""

    async def queues(self) -> Sequence[QueueView]: ...
    async def named_queues(self) -> Sequence[NamedQueueView]: ...

    async def resources(self) -> Sequence[ResourceView]: ...

    async def audit_page(self, chain: str, start: int = 0) -> AuditPage:
        """Return entries of the audit log, which cover all namespaces."""

    async def tokens(self) -> Sequence[TokenView]: ...
    async def schedules(self, flow: str = "", query: ScheduleQuery | None = None) -> Sequence[ScheduleView]: ...
    async def deployments(self) -> Sequence[DeploymentSummary]: ...
    async def deployment(self, name: str, version: int = 0) -> DeploymentView: ...
    async def apps(self) -> Sequence[AppView]: ...
    async def workers(self) -> Sequence[WorkerView]: ...
    async def cached(self, node: str = "") -> Sequence[CachedView]: ...
    async def replay_outline(self, run_id: str) -> ReplayOutline: ...
    async def trial_input(
        self, run_id: str, scope: int, start: int, step: str = "", as_recorded: bool = False
    ) -> TrialInput: ...

    async def topology(self) -> tuple[str, Sequence[MemberView]]:
        """Return the leader and the members. Both are empty when no server is involved."""


class Service(RunReader, Protocol):
    """The complete service.

    Attributes:
        is_remote: True if runs execute in another process, and so outlive this one.
    """

    is_remote: bool

    async def capacities(self) -> Sequence[MemberCapacity]:
        """Return the labels and machine resources of each live member."""

    async def start_run(self, start: Start) -> str: ...
    async def submit_start(self, start: Start) -> StartOutcome: ...

    async def send_values(self, directory: Path | dict[str, bytes]) -> None:
        """Store the blobs in a local directory or a dict, which the params of the next start refer to."""

    async def submit(self, operation: Operation) -> None: ...
    async def check_run(self, run_id: str, plan: Plan | None = None, base: str = "") -> RunCheck: ...
    async def wait_many(
        self, run_ids: Sequence[str], wait_seconds: float = 0.0, *, log_run_ids: Sequence[str] = ()
    ) -> Sequence[RunOutcome]: ...
    async def remove(self, run_ids: Sequence[str], reason: str = "") -> Sequence[str]: ...
    async def quota(self) -> QuotaView: ...
    async def create_token(self, name: str, roles: Sequence[str], lifetime_seconds: float) -> IssuedToken: ...
    async def revoke_tokens(self, ids: Sequence[str]) -> None: ...
    async def resume_tokens(self, ids: Sequence[str]) -> None: ...
    async def save_receipt(self, key: str, receipt: Receipt, *, release: bool = False) -> Receipt: ...
    async def uncache(self, node: str = "") -> int: ...

    async def send_files(self, contents: BundleContents) -> SentBundle:
        """Store local files as a bundle."""

    async def deploy(self, request: Deploy, reason: str = "") -> int: ...
    async def activate_version(self, name: str, version: int, reason: str = "") -> None: ...
    async def choose_release(self, app: str, release: str, reason: str = "") -> None: ...
    async def ramp_release(self, app: str, release: str, percent: int) -> None: ...
    async def remove_deployment(self, name: str) -> None: ...
    async def set_schedules(
        self,
        plan: Plan,
        schedules: Iterable[DeclaredSchedule],
        *,
        base: Path | str = "",
        retention: RunRetention | None = None,
    ) -> Sequence[str]: ...
    async def put_schedule(self, schedule: DeclaredSchedule, app_base: str = "") -> None: ...
    async def remove_schedules(self, names: Sequence[str]) -> Sequence[str]: ...
    async def pause_schedule(self, name: str, reason: str = "", *, undo: bool = False) -> None: ...
    async def backfill_schedule(
        self, name: str, times: Sequence[int], parallel: int = 1, no_triggers: bool = False
    ) -> Sequence[str]: ...
    async def trigger_schedule(self, name: str, run_id: str | None = None) -> str: ...

    async def pause_queue(self, name: str, reason: str = "", *, app: str = "", force: bool = False) -> str: ...
    async def resume_queue(self, name: str, reason: str = "", *, app: str = "") -> str: ...


async def last_event(reader: RunReader, run_id: str) -> int:
    """Return the `seq` of the run's latest event. Any view read afterwards includes it."""
    return max((event.seq for event in await reader.events(run_id)), default=0)


async def run_id_of(reader: RunReader, run: str, answer_id: str = "") -> str:
    """Return the id of the run that an id or an `@NAME` addresses. For `answer_id`, see `Client.resolve_alias`."""
    if run.startswith(ALIAS_PREFIX):
        return await reader.resolve_alias(run.removeprefix(ALIAS_PREFIX), answer_id)
    return run


async def with_run_id[OperationT: Operation](reader: RunReader, operation: OperationT) -> OperationT:
    """Resolve the `@NAME` of an operation. A repeated signal or request goes to the run that already has it."""
    return evolve(operation, run_id=await run_id_of(reader, operation.run_id, answer_id(operation)))
