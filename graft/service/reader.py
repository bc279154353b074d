"""The reads that `LocalService` and `StoredRuns` share. This module must not import Trio."""

from __future__ import annotations

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any, cast

import msgspec
from attrs import evolve

from graft.api.interaction import MAX_WAIT_SECONDS, REACTION_SECONDS, PublishedView, ReplyView, StreamPage
from graft.api.run_query import RunPage, RunQuery
from graft.api.runs import AWAITS_WORKER
from graft.api.spilled_values import load_run, load_step, load_value
from graft.api.starts import TOKEN_PREFIX
from graft.engine.operations.interaction import request_number
from graft.engine.records import STATE_TOPIC, STREAM_TOPIC
from graft.errors import RunConflict
from graft.namespaces import DEFAULT_NAMESPACE, belongs_to, stored_name
from graft.plan.peers import ALIAS_PREFIX
from graft.service.confinement import localize
from graft.statuses import FINAL, INTERRUPTED, REQUEST_PREFIX

if TYPE_CHECKING:
    from graft.api.access import AuditPage, TokenView
    from graft.api.deployments import (
        AppView,
        DeploymentSummary,
        DeploymentView,
        ScheduleQuery,
        ScheduleView,
        WorkerView,
    )
    from graft.api.inspection import Inspection, ReplayOutline, TrialInput
    from graft.api.membership import MemberView
    from graft.api.resources import CachedView, NamedQueueView, QueueView, ResourceView
    from graft.api.runs import ArtifactView, EventView, InboxItem, MapView, RunSummary, RunView, StepResult
    from graft.service.queries.history import RunReader

SEARCH_PAGE_SECONDS = 2.0  # a slow search returns a partial page after this long
REACTION_POLL_SECONDS = 0.02


class StateReader(ABC):
    """The methods of `RunReader` that need only the replicated state. `now` returns Unix time in milliseconds.

    It is confined to `namespace`: every name in a request must pass through `_stored` or `_stored_run`.
    """

    def __init__(self, history: RunReader, now: Callable[[], int], namespace: str = DEFAULT_NAMESPACE) -> None:
        self._history, self._now = history, now
        self.namespace = namespace

    def _stored(self, name: str) -> str:
        return stored_name(self.namespace, name)

    def _stored_run(self, run: str, answer_id: str = "") -> str:
        """Return the stored id of the run that an id, an `@NAME` or an `@@TOKEN` addresses."""
        if run.startswith(TOKEN_PREFIX):
            return self._history.resolve_token(self._stored(run.removeprefix(TOKEN_PREFIX)))
        if run.startswith(ALIAS_PREFIX):
            return self._history.resolve_alias(self._stored(run.removeprefix(ALIAS_PREFIX)), answer_id)
        return self._stored(run)

    def _local[T](self, response: T) -> T:
        return localize(self.namespace, response)

    def _stopped_at(self) -> int | None:
        """Return when the engine stopped, or None while it is running.

        Call this before reading a run: an engine that stops in between has recorded everything by then.
        """
        return None

    async def list(
        self, limit: int | None = None, *, prefix: str = "", name: str = "", hooks: bool = False
    ) -> Sequence[RunSummary]:
        stopped_at = self._stopped_at()
        prefix, name = self._stored(prefix), self._stored(name)
        runs = self._history.runs(limit, prefix=prefix, name=name, hooks=hooks, namespace=self.namespace)
        return [_mark(stopped_at, run) for run in self._local(runs)]

    async def find(self, query: RunQuery, limit: int | None = None) -> AsyncGenerator[RunSummary]:
        remaining = sys.maxsize if limit is None else limit
        async with aclosing(self.scan(query)) as candidates:
            while remaining > 0 and (candidate := await anext(candidates, None)):
                if (run := candidate[1]) is not None:
                    yield run  # noqa: ASYNC119 - closed by its caller
                    remaining -= 1

    async def find_page(self, query: RunQuery, limit: int, below: int | None = None) -> RunPage:
        runs, params, deadline = [], {}, time.monotonic() + SEARCH_PAGE_SECONDS
        async with aclosing(self.scan(query, below)) as candidates:
            async for cursor, run in candidates:
                if run is not None:
                    runs.append(run)
                    if query.with_params:
                        params[run.run_id] = self._history.listed_params(self._stored(run.run_id))
                if len(runs) >= limit or (query.is_search and time.monotonic() > deadline):
                    return RunPage(runs, cursor if cursor > 1 else None, params)
        return RunPage(runs, None, params)

    def scan(self, query: RunQuery, below: int | None = None) -> AsyncGenerator[tuple[int, RunSummary | None]]:
        """Yield the number of each examined run, with its summary if it matches. Numbers are cursors for `below`."""
        stopped_at = self._stopped_at()
        query = evolve(query, prefix=self._stored(query.prefix), name=self._stored(query.name))
        return self._history.search(
            query, self._now(), below, lambda run: _mark(stopped_at, self._local(run)), self.namespace
        )

    async def live(self) -> Sequence[RunSummary]:
        stopped_at = self._stopped_at()
        return [_mark(stopped_at, run) for run in self._local(self._history.live_runs(self.namespace))]

    async def resolve_alias(self, alias: str, answer_id: str = "") -> str:
        return self._local(self._stored_run(ALIAS_PREFIX + alias, answer_id))

    async def summary(self, run_id: str) -> RunSummary:
        return _mark(self._stopped_at(), self._local(self._history.summary(self._stored_run(run_id))))

    def is_finished(self, run_id: str) -> bool:
        return self._history.status(self._stored_run(run_id)) in FINAL

    async def get(self, run_id: str, *, around: str = "", brief: bool = False, summarize: bool = False) -> RunView:
        return await load_run(self.stored_run(run_id, around, brief=brief), None if summarize else self.file)

    def stored_run(self, run_id: str, around: str = "", *, brief: bool = False) -> RunView:
        """Like `get`, with references in place of spilled values."""
        return _mark(
            self._stopped_at(), self._local(self._history.run_view(self._stored_run(run_id), around, brief=brief))
        )

    async def inspect[T](self, query: Inspection[T]) -> T:
        from graft.api.inspection import AssessmentQuery, OutlineQuery

        if isinstance(query, AssessmentQuery):
            now = self._now() if self._stopped_at() is None else None
            return cast("T", await self._history.assess(self._stored_run(query.run_id), now))
        stored = evolve(cast("Any", query), run_id=self._stored_run(query.run_id))
        stopped_at, result = self._stopped_at(), self._local(await self._history.inspect(stored))
        if isinstance(query, OutlineQuery):
            view = _mark(stopped_at, result.view) if query.at is None else result.view
            result = evolve(result, view=await load_run(view, None))
        return cast("T", result)

    async def step(self, run_id: str, path: str, *, summarize: bool = False) -> StepResult:
        return await load_step(
            self._history.step_result(self._stored_run(run_id), path), None if summarize else self.file
        )

    async def output(self, run_id: str, path: str) -> Any:
        return await load_value(self._history.stored_output(self._stored_run(run_id), path), self.file)

    async def stored_result(self, run_id: str, path: str = "") -> bytes:
        from graft.api.inspection import OutlineQuery

        if path:
            return self._history.step_result(self._stored_run(run_id), path).out or b"null"
        return msgspec.json.encode((await self._history.inspect(OutlineQuery(self._stored_run(run_id)))).view.outputs)

    @abstractmethod
    def file(self, sha256: str, offset: int = 0) -> AsyncGenerator[bytes]:
        """Yield the contents of a stored file from `offset` on."""

    async def published(self, run_id: str, after: int = 0, wait_seconds: float = 0.0) -> PublishedView:
        run_id = self._local(self._stored_run(run_id))
        await self._wait_beyond(run_id, STATE_TOPIC, after, wait_seconds)
        messages = self._history.interaction.unseen_messages(self._stored_run(run_id))
        if not after and not wait_seconds:
            await self._wait_for_reaction(run_id, messages)
        return self._history.interaction.published(self._stored_run(run_id), messages)

    async def _wait_for_reaction(self, run_id: str, messages: set[int]) -> None:
        """Give a run's flows a limited time to react to their start and to `messages`.

        Later messages do not count, or a busy run would always be behind. Only a reaction that publishes is announced,
        so this polls for the others.
        """
        deadline = self._now() + REACTION_SECONDS * 1000

        def is_ready() -> bool:
            return not self._history.interaction.is_reacting(self._stored_run(run_id), messages)

        with suppress(RunConflict):  # no process is running it
            while not is_ready() and self._now() < deadline:
                await self._wait_until(run_id, STATE_TOPIC, is_ready, REACTION_POLL_SECONDS)

    async def reply(self, run_id: str, id: str, wait_seconds: float = 0.0) -> ReplyView:
        interaction = self._history.interaction
        addressed = interaction.run(self._stored_run(run_id, REQUEST_PREFIX + id))
        run = interaction.recipient(addressed, id)

        def has_news() -> bool:
            # The poll also ends if the request has passed to another run, so that the next one waits there.
            return interaction.recipient(run, id).no != run.no or interaction.reply(run.id, id).status != "pending"

        await self._wait_for(self._local(run.id), request_number(REQUEST_PREFIX + id), has_news, wait_seconds)
        return interaction.reply(run.id, id)

    async def stream_page(self, run_id: str, after: int = 0, wait_seconds: float = 0.0) -> StreamPage:
        run_id = self._local(self._stored_run(run_id))
        await self._wait_beyond(run_id, STREAM_TOPIC, after, wait_seconds)
        return self._history.interaction.stream_page(self._stored_run(run_id), after)

    async def _wait_beyond(self, run_id: str, topic: int, after: int, seconds: float) -> None:
        """Wait until the version of a run's state or the end of its stream exceeds `after`, or the run finishes."""
        stored_id = self._stored_run(run_id)

        def position() -> tuple[int, bool]:
            run = self._history.interaction.run(stored_id)
            return run.published if topic == STATE_TOPIC else run.streamed, run.status in FINAL

        if position()[0] < after:
            await self._catch_up()
            if (latest := position()[0]) < after:  # waiting would skip what comes in between
                noun = "version" if topic == STATE_TOPIC else "offset"
                hint = "it may be from another run with this id, or from before a restore; read again from 0"
                raise RunConflict(f"run {run_id} has not reached {noun} {after}, but only {latest}", hint=hint)
        await self._wait_for(run_id, topic, lambda: position() != (after, False), seconds)

    async def _wait_for(self, run_id: str, topic: int, is_ready: Callable[[], bool], seconds: float) -> None:
        if seconds > 0 and not is_ready():
            await self._wait_until(run_id, topic, is_ready, min(seconds, MAX_WAIT_SECONDS))

    @abstractmethod
    async def _wait_until(self, run_id: str, topic: int, is_ready: Callable[[], bool], seconds: float) -> None:
        """Wait up to `seconds` for a condition that only news on a topic, or the end of the run, can make true."""

    @abstractmethod
    async def _catch_up(self) -> None:
        """Wait until recent writes are visible."""

    async def map_items(self, run_id: str, path: str) -> MapView | None:
        return self._history.map_items(self._stored_run(run_id), path)

    async def events(self, run_id: str, after: int = 0, *, step: str = "") -> Iterable[EventView]:
        if step:
            events = self._history.step_events(self._stored_run(run_id), step)
            return [self._local(event) for event in events if event.seq > after]
        return map(self._local, self._history.events(self._stored_run(run_id), after))

    async def event_pages(self, run_id: str) -> AsyncGenerator[Iterable[EventView]]:
        yield await self.events(run_id)

    async def artifacts(self, run_id: str) -> Sequence[ArtifactView]:
        return self._history.artifacts(self._stored_run(run_id))

    async def inbox(self, run_id: str = "") -> Sequence[InboxItem]:
        return self._local(self._history.inbox(self._now(), self.namespace, run_id=run_id and self._stored_run(run_id)))

    async def replay_outline(self, run_id: str) -> ReplayOutline:
        return self._history.replays.outline(self._stored_run(run_id))

    async def trial_input(
        self, run_id: str, scope: int, start: int, step: str = "", as_recorded: bool = False
    ) -> TrialInput:
        return self._history.replays.trial_input(self._stored_run(run_id), scope, start, step, as_recorded)

    async def queues(self) -> Sequence[QueueView]:
        return self._local(self._history.queues(self._now(), self.namespace))

    @abstractmethod
    async def workers(self) -> Sequence[WorkerView]:
        """List the connected workers of the apps."""

    async def named_queues(self) -> Sequence[NamedQueueView]:
        from graft.api.resources import with_workers

        queues = self._local(self._history.named_queues(self.namespace))
        return with_workers(queues, await self.workers() if queues else ())

    async def resources(self) -> Sequence[ResourceView]:
        return self._local(self._history.resources(self.namespace))

    async def tokens(self) -> Sequence[TokenView]:
        return self._history.tokens(self._now())

    async def audit_page(self, chain: str, start: int = 0) -> AuditPage:
        return self._history.audit_page(chain, start)

    async def schedules(self, flow: str = "", query: ScheduleQuery | None = None) -> Sequence[ScheduleView]:
        stored_flow = flow and self._stored(flow)
        return self._local(await self._history.schedules(self._now(), self.namespace, stored_flow, query))

    async def deployments(self) -> Sequence[DeploymentSummary]:
        return [self._local(flow) for flow in self._history.deployments() if belongs_to(self.namespace, flow.name)]

    async def deployment(self, name: str, version: int = 0) -> DeploymentView:
        return self._local(self._history.deployment(self._stored(name), version))

    async def apps(self) -> Sequence[AppView]:
        return self._local(self._history.app_views(self.namespace))

    async def cached(self, node: str = "") -> Sequence[CachedView]:
        return self._local(self._history.cached(self._stored(node), namespace=self.namespace))

    async def topology(self) -> tuple[str, Sequence[MemberView]]:
        return "", ()


def _mark[R: ("RunSummary", "RunView")](stopped_at: int | None, run: R) -> R:
    """Mark an unfinished run as interrupted if the engine has stopped, which a killed process cannot record."""
    if stopped_at is None or run.status in FINAL:
        return run
    if run.app:  # It continues when a worker connects, which starts an engine.
        return run if run.paused or run.waiting else evolve(run, waiting=AWAITS_WORKER)
    if run.paused:
        return evolve(run, is_left=True)
    return evolve(run, paused=INTERRUPTED, idle=(*run.idle, (max(stopped_at, run.started_at), 0)))
