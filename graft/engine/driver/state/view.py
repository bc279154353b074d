"""Read access to the workflow state, with pending changes layered over the store."""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import msgspec

from graft.engine.backlog import rows as backlog_rows
from graft.engine.driver.state.woken_runs import anticipate_run, anticipate_step
from graft.engine.effects import Change, Happened, HistoryEvent, LazyChange
from graft.engine.graph import PlanGraph, added_graph, plan_graph
from graft.engine.journal import TIMER, Journal, decode_call, read_rows, template_graph
from graft.engine.records import (
    ADDED,
    ARTIFACTS,
    CALL,
    DROPPED,
    ITEMS,
    LOG_CHUNK,
    NONE,
    OUT,
    PARAMS,
    QUESTION,
    REMOVED,
    RESULTS,
    REUSED_ITEMS,
    RUN_TABLES,
    App,
    DeployedVersion,
    Deployment,
    Lane,
    Member,
    Meta,
    Release,
    Run,
    Schedule,
    Scope,
    Step,
    Token,
    Trigger,
    alias_key,
    alias_message_key,
    answer_key,
    decode_record,
    events_key,
    id_key,
    run_key,
    scope_key,
    step_key,
    template_key,
    value_key,
)
from graft.engine.registries.cache import KEY_BYTES, CachedResult, decode_result
from graft.engine.replay_rules import HOLD_RULES
from graft.errors import REMOVED_EARLY_HINT, StoreCorrupt, UnknownRun
from graft.ids import HOOK_MARK, StepKey, hook_id, short_hash
from graft.interfaces import Reader
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan import decode
from graft.plan.apps import app_base
from graft.statuses import FINAL
from graft.utilities.caches import LruCache

if TYPE_CHECKING:
    from graft.raft.driver.overlay import LazyValue, Overlay

CACHED_PLANS: Final = 64
CACHED_QUEUES: Final = 10_000
FIRST_PAGE: Final = 16  # rows
MAX_PAGE: Final = 4096

_encode = msgspec.msgpack.Encoder().encode
_decode_events = msgspec.msgpack.Decoder(tuple[int, tuple[HistoryEvent, ...]]).decode
_decode_timestamp = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw]).decode  # leaves the events undecoded


class RunHead(msgspec.Struct, array_like=True):
    """The leading fields of a stored `Run`, which decode much faster than the whole record."""

    version: int
    no: int
    id: str
    name: str
    plan: str
    base: str
    status: str
    generation: int
    reason: str
    paused: str
    paused_at: int
    started_wall: int
    ended_wall: int


_decode_head = msgspec.msgpack.Decoder(RunHead).decode


def missing_error(what: str) -> StoreCorrupt:
    """Return the error for a dangling reference in the store."""
    return StoreCorrupt(f"{what} is not in the store", hint="restore the data directory from a backup")


class StateView:
    """A typed reader of the state. There is no overlay if another process owns the data directory.

    A shelved run that has missed a forced failover is shown as it will wake (`graft.engine.driver.state.woken_runs`).
    """

    def __init__(self, store: Reader, overlay: Overlay | None = None) -> None:
        self.store = store
        self._overlay = overlay
        self._plans = LruCache[str, PlanGraph](CACHED_PLANS)
        self._queues = LruCache[str, frozenset[str]](CACHED_QUEUES)  # by plan
        self._added = LruCache[tuple[int, int], PlanGraph](CACHED_PLANS)
        self.journals = LruCache[tuple[int, int, int], Journal](CACHED_PLANS)  # by run, scope and epoch

    def get(self, table: str, key: bytes) -> bytes | None:
        if self._overlay is not None:
            is_pending, value = self._overlay.get(table, key)
            if is_pending:
                return value
        return self.store.get(table, key)

    def stage(self, changes: Iterable[Change], lazy: Iterable[LazyChange] = ()) -> None:
        """Add pending changes to the overlay."""
        assert self._overlay is not None, "this view is read-only"
        self._overlay.take(changes, lazy)

    def scan(self, table: str, start: bytes = b"", stop: bytes | None = None) -> list[tuple[bytes, bytes]]:
        """Return the rows with start <= key < stop, in order."""
        rows = self.store.scan(table, start, stop)
        if self._overlay is None:
            return rows
        return list(_merge(rows, self._overlay.lazy_items(table), start, stop))

    def scan_run(self, table: str, run: int, start: bytes | None = None) -> list[tuple[bytes, bytes]]:
        """Return the rows of one run, optionally from the key `start`."""
        start, stop = start or run_key(run), run_key(run + 1)
        rows = self.store.scan(table, start, stop)
        if self._overlay is None:
            return rows
        return list(_merge(rows, self._overlay.lazy_items(table, run_key(run)), start, stop))

    def pages(
        self,
        table: str,
        start: bytes = b"",
        stop: bytes | None = None,
        *,
        group: bytes | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of `scan` lazily, one page at a time.

        Pages may come from different versions of the state. `group` is the keys' common eight-byte prefix, if any.
        """
        limit = FIRST_PAGE
        while True:
            rows = self.store.scan(table, start, stop, reverse=reverse, limit=limit)
            is_last = len(rows) < limit
            if reverse:
                rows.reverse()
                low, high = start if is_last else rows[0][0], stop
            else:
                low, high = start, stop if is_last else rows[-1][0] + b"\0"
            changes = {} if self._overlay is None else self._overlay.lazy_items(table, group)
            yield from _merge(rows, changes, low, high, reverse=reverse)
            if is_last:
                return
            start, stop = (start, low) if reverse else (high or b"", stop)
            limit = min(4 * limit, MAX_PAGE)

    def _pages_of(
        self, table: str, run: int, start: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of `scan_run` lazily."""
        return self.pages(table, start or run_key(run), run_key(run + 1), group=run_key(run), reverse=reverse)

    def _record(self, table: str, key: bytes) -> Any:
        data = self.get(table, key)
        return None if data is None else decode_record(table, data)

    def meta(self) -> Meta:
        meta: Meta | None = self._record("meta", b"engine")
        return Meta() if meta is None else meta

    def unknown_run(self, message: str) -> UnknownRun:
        """Return the error for a run that is not stored."""
        return UnknownRun(message, hint=REMOVED_EARLY_HINT if self.meta().early_cutoff else "see `graft runs`")

    def members(self) -> list[Member]:
        return [self._decoded("members", data) for _, data in self.scan("members")]

    def tokens(self) -> list[Token]:
        """Return all API tokens and sessions, oldest first."""
        tokens = [self._decoded("meta", data) for _, data in self.scan("meta", b"token:", b"token;")]
        return sorted(tokens, key=lambda token: (token.created_at, token.name))

    def token(self, id: str) -> Token | None:
        token: Token | None = self._record("meta", Token(name=id).key())
        return token

    def schedules(self) -> list[Schedule]:
        """Return all schedules, sorted by name."""
        schedules = [self._decoded("meta", data) for _, data in self.scan("meta", b"schedule:", b"schedule;")]
        return sorted(schedules, key=lambda schedule: str(schedule.name))

    def schedule(self, name: str) -> Schedule | None:
        schedule: Schedule | None = self._record("meta", Schedule(name=name).key())
        return schedule

    def triggers(self) -> list[Trigger]:
        return [self._decoded("meta", data) for _, data in self.scan("meta", b"trigger:", b"trigger;")]

    def deployments(self) -> list[Deployment]:
        """Return all deployments, sorted by name."""
        deployments = [self._decoded("meta", data) for _, data in self.scan("meta", b"deployment:", b"deployment;")]
        return sorted(deployments, key=lambda deployment: str(deployment.name))

    def deployment(self, name: str) -> Deployment | None:
        deployment: Deployment | None = self._record("meta", Deployment(name=name).key())
        return deployment

    def app(self, name: str) -> App | None:
        app: App | None = self._record("meta", App(name=name).key())
        return app

    def release(self, name: str) -> Release | None:
        release: Release | None = self._record("meta", Release(name=name).key())
        return release

    def candidate_version(self, flow: str) -> DeployedVersion | None:
        """Return a flow as the candidate of an app has it, if one does. It is not deployed, and so has no number."""
        name = unqualified(flow)
        for release in self.releases():
            has_flow = name in release.flow_names and belongs_to(namespace_of(flow), release.app)
            if has_flow and (app := self.app(release.app)) is not None and app.candidate == release.release:
                plan, _, _, retention = release.flows[release.flow_names.index(name)]
                base = app_base(unqualified(app.name), app.candidate)
                return DeployedVersion(plan, base, "", (), (), retention, 0, 0, release.registered_at, release.note)
        return None

    def releases(self) -> list[Release]:
        return [self._decoded("meta", data) for _, data in self.scan("meta", b"release:", b"release;")]

    def cached_result(self, key: bytes) -> CachedResult | None:
        data = self.get("meta", key)
        return None if data is None else decode_result(data)

    def cached_results(self, prefix: bytes = b"") -> Iterator[tuple[bytes, CachedResult]]:
        """Yield the storage keys and cached results under a key prefix."""
        start, stop = (prefix, prefix + b"\xff" * (KEY_BYTES + 1)) if prefix else RESULTS
        for key, data in self.pages("meta", start, stop):
            yield key, decode_result(data)

    def run(self, no: int) -> Run | None:
        data = self.get("runs", run_key(no))
        return None if data is None else self._decode_run(data)

    def _decode_run(self, data: bytes) -> Run:
        run: Run = self._decoded("runs", data)
        if run.shelved is not None:
            anticipate_run(self, self.meta(), run)
        return run

    def step_decoder(self, no: int) -> Callable[[bytes], Step]:
        """Return the function that decodes the rows of a run's steps."""
        is_shelved = self.get("keys", backlog_rows.SHELVED + run_key(no)) is not None
        meta = self.meta() if is_shelved else None
        run = self.run(no) if meta is not None and meta.backlog_failovers else None

        def decode_step(data: bytes) -> Step:
            step: Step = self._decoded("steps", data)
            if meta is not None and run is not None:
                anticipate_step(self, meta, run, step)
            return step

        return decode_step

    def run_no(self, run_id: str) -> int | None:
        return self._number_at(id_key(run_id))

    def _number_at(self, key: bytes) -> int | None:
        data = self.get("keys", key)
        return None if data is None else int.from_bytes(data, "big")

    def run_by_alias(self, alias: str, answer_id: str = "") -> Run | None:
        """Return the run that a stored alias names, or an earlier one with it that has received this answer."""
        recipient = self.recipient(alias, answer_id)
        if recipient is not None and not self.may_resend(recipient, answer_id):
            return recipient
        no = self._number_at(alias_key(alias))
        return None if no is None else self.run(no)

    def recipient(self, alias: str, answer_id: str) -> Run | None:
        """Return the run with a stored alias that has this answer, whether or not it has read it."""
        no = self._number_at(alias_message_key(alias, answer_id))
        return None if no is None else self.run(no)

    def may_resend(self, run: Run, answer_id: str) -> bool:
        """Return whether another run with the same alias would accept a message that this one has."""
        return run.has_left_unread(answer_id) and self.meta().rules >= HOLD_RULES

    def log_chunks(self, run: int) -> list[bytes]:
        """Return the records of a run's archived logs, oldest first."""
        rows = self.scan_run("values", run, value_key(run, NONE, 0, 0))
        return [record for key, record in rows if key[-1] == LOG_CHUNK]

    def run_by_id(self, run_id: str) -> Run | None:
        no = self.run_no(run_id)
        return None if no is None else self.run(no)

    def heads(self, below: int | None = None, low: int = 0) -> Iterator[RunHead]:
        """Yield the runs and hooks with low <= number < below, newest first."""
        stop = None if below is None else run_key(below)
        for _, data in self.pages("runs", run_key(low), stop, reverse=True):
            yield _decode_head(data)

    def heads_of(self, numbers: Iterable[int]) -> Iterator[RunHead]:
        """Yield those of the given runs that exist."""
        for number in numbers:
            if (data := self.get("runs", run_key(number))) is not None:
                yield _decode_head(data)

    def hooks_of(self, run: Run, limit: int) -> list[Run]:
        """Return the latest hook runs of `run` that still exist, oldest first."""
        numbers = range(max(1, run.hooks + 1 - limit), run.hooks + 1)
        return [hook for number in numbers if (hook := self.run_by_id(hook_id(run.id, number))) is not None]

    def runs(
        self, *, prefix: str = "", name: str = "", hooks: bool = False, namespace: str | None = None
    ) -> Iterator[Run]:
        """Yield the runs that match an id prefix and a flow name, newest first, optionally including hooks."""
        for _, data in self.pages("runs", reverse=True):
            head = _decode_head(data)
            if not head.id.startswith(prefix) or name not in ("", head.name) or (HOOK_MARK in head.id and not hooks):
                continue
            if belongs_to(namespace, head.id):
                yield self._decode_run(data)

    def index(
        self, prefix: bytes, start: bytes = b"", stop: bytes = backlog_rows.END, *, reverse: bool = False
    ) -> Iterator[bytes]:
        """Yield the rows of an index of shelved runs lazily, without its prefix (`graft.engine.backlog.rows`)."""
        for key, _ in self.pages("keys", prefix + start, prefix + stop, group=prefix[:8], reverse=reverse):
            yield key[len(prefix) :]

    def has_gates(self) -> bool:
        """Return whether anything waits at the gate of a key."""
        return any(self.pages("meta", b"gate:", b"gate;"))

    def lanes(self) -> list[Lane]:
        return [self._decoded("meta", data) for _, data in self.scan("meta", b"lane:", b"lane;")]

    def shelved_runs(self, lane: str = "", *, below: int | None = None, reverse: bool = False) -> Iterator[int]:
        """Yield the shelved runs with number < below lazily, oldest first: those of a lane, or all."""
        prefix = backlog_rows.by_age(lane) if lane else backlog_rows.SHELVED
        stop = backlog_rows.END if below is None else run_key(below)
        return map(backlog_rows.run_of, self.index(prefix, run_key(0), stop, reverse=reverse))

    def live_runs(self) -> list[int]:
        """Return all unfinished runs, oldest first, whether shelved or not. This reads a row for each."""
        return list(heapq.merge(self.resident_runs(), self.shelved_runs()))

    def resident_runs(self) -> list[int]:
        """Return the unfinished runs that are not shelved."""
        return [int.from_bytes(key, "big") for key, mark in self.scan("live") if mark != REMOVED]

    def removed_runs(self) -> list[int]:
        """Return the removed runs that still have rows to sweep."""
        return [int.from_bytes(key, "big") for key, mark in self.scan("live") if mark == REMOVED]

    def unswept_rows(self, run: int) -> Iterator[tuple[str, bytes, bytes]]:
        """Yield the remaining rows of a removed run, in sweep order."""
        for table in RUN_TABLES:
            for key, value in self.scan_run(table, run):
                yield table, key, value

    def _decoded(self, table: str, data: bytes) -> Any:
        return decode_record(table, data)

    def scope(self, run: int, scope: int) -> Scope | None:
        record: Scope | None = self._record("scopes", scope_key(run, scope))
        return record

    def step(self, run: int, scope: int, ordinal: int) -> Step | None:
        data = self.get("steps", step_key(run, scope, ordinal))
        return None if data is None else self.step_decoder(run)(data)

    def scopes_of(self, run: int) -> list[Scope]:
        rows = self.scan_run("scopes", run)
        return [self._decoded("scopes", data) for _, data in rows]

    def steps_of(self, run: int) -> list[Step]:
        """Return the steps of the current generation."""
        steps = map(self.step_decoder(run), (data for _, data in self.scan_run("steps", run)))
        return [step for step in steps if not step.earlier]

    def steps_in(self, run: int, scope: int) -> Iterator[Step]:
        """Yield a scope's steps in reverse, since a map's live items are near its end."""
        start, stop = scope_key(run, scope), scope_key(run, scope + 1)
        decode_step = self.step_decoder(run)
        for _, data in self.pages("steps", start, stop, group=run_key(run), reverse=True):
            yield decode_step(data)

    def live_steps(self, run: int) -> Iterator[Step]:
        """Yield the started, unfinished steps without descending into finished scopes."""
        scopes = [0]
        while scopes:
            no = scopes.pop()
            scope = self.scope(run, no)
            limit = 1 if scope is not None and scope.kind == "loop" else None  # only the last iteration is live
            steps = None if scope is None else self._unfinished_in_async_flow(scope)
            for step in islice(self.steps_in(run, no), limit) if steps is None else steps:
                if step.status in FINAL or step.status == "pending":
                    continue
                yield step
                if step.child != NONE:
                    scopes.append(step.child)

    def _unfinished_in_async_flow(self, scope: Scope) -> list[Step] | None:
        """Return the unfinished steps of a running async flow in reverse, or None if the caller has to scan for them.

        They are usually among its first and its last steps, so this reads from both ends until it has all of them.
        """
        if scope.history is None or scope.status != "running":
            return None
        start = scope_key(scope.run, scope.no)
        rows = self.pages("steps", start, scope_key(scope.run, scope.no + 1), group=run_key(scope.run))
        decode_step = self.step_decoder(scope.run)
        unfinished: dict[int, Step] = {}
        for (_, data), later in zip(rows, self.steps_in(scope.run, scope.no), strict=False):
            earlier = decode_step(data)
            for step in (earlier, later):
                if step.status not in FINAL and not step.earlier:
                    unfinished[step.ordinal] = step
            if len(unfinished) >= scope.open or earlier.ordinal >= later.ordinal:
                break
        latest = self.scope(scope.run, scope.no)
        if latest is None or (latest.open, latest.history) != (scope.open, scope.history):
            return None  # Another process has written to it in the meantime.
        return [unfinished[ordinal] for ordinal in sorted(unfinished, reverse=True)]

    def plan(self, hash: str) -> PlanGraph | None:
        """Return a plan from the cache or the store. A cached plan that no run uses may have been dropped."""
        graph = self._plans.get(hash)
        # A dynamic schedule has an empty hash, which is no valid key.
        if graph is None and hash and (data := self.get("plans", bytes.fromhex(hash))) is not None:
            graph = self._plans.put(hash, plan_graph(decode(data), hash))
        return graph

    def queues_of(self, hash: str) -> frozenset[str]:
        """Return the queues that the nodes of a release's plan name. An app may have more plans than `plan` caches."""
        queues = self._queues.get(hash)
        if queues is None:
            graph = self.plan(hash)
            assert graph is not None, "the plan of a release is never dropped"
            names = frozenset(node.queue for block in graph.blocks for node in block.nodes if node.queue)
            queues = self._queues.put(hash, names)
        return queues

    def plan_of(self, run: Run, number: int | None = None) -> PlanGraph:
        """Return a run's current plan, or an earlier one (`Run.plan_at`). Raises StoreCorrupt if it is missing."""
        hash = run.plan if number is None else run.plan_at(number)
        graph = self.plan(hash)
        if graph is None:
            raise missing_error(f"the plan {short_hash(hash)} of run {run.id}")
        return graph

    def added_plan(self, run: int, scope: int) -> PlanGraph:
        """Return the plan that a step added for `scope`. Raises StoreCorrupt if it is missing."""
        graph = self._added.get((run, scope))
        if graph is None and (record := self.scope(run, scope) or self.dropped_scope(run, scope)) and record.template:
            return template_graph(self._value(template_key(run, record.template)))
        if graph is None:
            data = self.get("values", value_key(run, scope, NONE, ADDED))
            if data is None:
                raise missing_error(f"a plan added by a step of run {run}")
            graph = self._added.put((run, scope), added_graph(data))
        return graph

    def journal(self, run: int, no: int) -> Journal | None:
        """Return the journal of an async flow's scope as it is now, or None if the flow has not started."""
        scope = self.scope(run, no) or self.dropped_scope(run, no)
        if scope is None or scope.history is None:
            return None
        key = (run, no, scope.history.epoch)
        return self.journals.put(key, self.read_journal(scope, self.journals.get(key)))

    def read_journal(self, scope: Scope, known: Journal | None = None) -> Journal:
        """Read a scope's journal, or the rows that a `known` part of it lacks."""
        assert scope.history is not None
        return read_rows(known or Journal(scope.history.first), self._value, scope.run, scope.no, scope.history)

    def call_name(self, run: int, scope: int, ordinal: int) -> str:
        """Return the name of a call's step, even if its flow has restarted since."""
        return decode_call(self._value(value_key(run, scope, ordinal, CALL))).name

    def call_template(self, run: int, scope: int, ordinal: int) -> PlanGraph:
        """Return the template of a call, even if its flow has restarted since."""
        digest = decode_call(self._value(value_key(run, scope, ordinal, CALL))).call.template
        return template_graph(self._value(template_key(run, digest))) if digest else TIMER

    def _value(self, key: bytes) -> bytes:
        if (data := self.get("values", key)) is None:
            raise missing_error(f"a part of the history of run {int.from_bytes(key[:8], 'big')}")
        return data

    def cache_plan(self, graph: PlanGraph) -> None:
        """Cache a locally compiled plan to avoid decoding it."""
        self._plans.put(graph.hash, graph)

    # Values are JSON

    def out(self, run: int, scope: int, ordinal: int) -> bytes | None:
        return self.get("values", value_key(run, scope, ordinal, OUT))

    def artifacts(self, run: int, scope: int, ordinal: int) -> bytes | None:
        """Return the artifacts of a step's latest attempt."""
        return self.get("values", value_key(run, scope, ordinal, ARTIFACTS))

    def answer(self, run: int, number: int) -> bytes | None:
        """Return the payload of an approval or a signal."""
        return self.get("values", answer_key(run, number))

    def question(self, run: int, scope: int, ordinal: int) -> bytes | None:
        """Return the prompt of an approval step."""
        return self.get("values", value_key(run, scope, ordinal, QUESTION))

    def params(self, run: int, scope: int) -> bytes | None:
        return self.get("values", value_key(run, scope, NONE, PARAMS))

    def items(self, run: int, scope: int) -> bytes | None:
        return self.get("values", value_key(run, scope, NONE, ITEMS))

    def dropped_scope(self, run: int, scope: int) -> Scope | None:
        """Return the final record of a scope that a retry dropped."""
        data = self.get("values", value_key(run, scope, NONE, DROPPED))
        return None if data is None else self._decoded("scopes", data)

    def reused_items(self, run: int, ordinal: int) -> bytes | None:
        """Return a root node's reused item results, as a table by key."""
        return self.get("values", value_key(run, 0, ordinal, REUSED_ITEMS))

    def outputs(self, run: int) -> bytes | None:
        return self.out(run, 0, NONE)

    def history(self, run: Run, after: int = 0) -> Iterator[Happened]:
        """Yield the event batches after log index `after`, oldest first."""
        for key, data in self._pages_of("events", run.no, events_key(run.no, after + 1)):
            yield _decode_batch(run, key, data)

    def history_before(self, run: Run, index: int) -> Iterator[Happened]:
        """Yield the event batches before a log index, newest first."""
        prefix = run_key(run.no)
        for key, data in self.pages("events", prefix, events_key(run.no, index), group=prefix, reverse=True):
            yield _decode_batch(run, key, data)

    def history_of(self, run: Run, step: StepKey, started_at: int, finished_at: int) -> Iterator[Happened]:
        """Yield the batches that mention a step within a time range (Unix ms; the end is 0 for a live step).

        Other batches are not decoded, which matters for wide maps.
        """
        marker = _encode(step[1:])[1:]  # an encoded event's prefix, without the array header
        for key, data in self._pages_of("events", run.no, events_key(run.no, self._index_before(run, started_at) + 1)):
            if finished_at and _decode_timestamp(data)[0] > finished_at:
                return
            if marker in data:
                yield _decode_batch(run, key, data)

    def _index_before(self, run: Run, timestamp: int) -> int:
        """Return the log index after which all of a run's events from `timestamp` (Unix ms) onwards lie.

        The binary search assumes that the clock was not set back during the run.
        """
        ends = [next(self._pages_of("events", run.no, reverse=reverse), None) for reverse in (False, True)]
        if ends[0] is None or ends[1] is None:
            return 0
        indexes = range(_index(ends[0][0]), _index(ends[1][0]) + 1)

        def timestamp_at(index: int) -> int:
            _, data = next(self._pages_of("events", run.no, events_key(run.no, index)))
            return _decode_timestamp(data)[0]

        return indexes.start + bisect_left(indexes, timestamp, key=timestamp_at) - 1


def _merge(
    rows: list[tuple[bytes, bytes]],
    changes: dict[bytes, LazyValue],
    start: bytes,
    stop: bytes | None,
    *,
    reverse: bool = False,
) -> Iterator[tuple[bytes, bytes]]:
    """Merge sorted rows with the changes in [start, stop), encoding each change only when it is consumed."""
    in_range = {key: value for key, value in changes.items() if start <= key and (stop is None or key < stop)}
    if not in_range:
        return reversed(rows) if reverse else iter(rows)
    merged = dict(rows) | in_range
    pairs = ((key, merged[key]) for key in sorted(merged, reverse=reverse))
    return ((key, data) for key, value in pairs if (data := value() if callable(value) else value) is not None)


def _decode_batch(run: Run, key: bytes, data: bytes) -> Happened:
    return Happened(run.no, run.id, _index(key), *_decode_events(data))


def _index(key: bytes) -> int:
    """Extract the log index from a key of the `events` table."""
    return int.from_bytes(key[8:], "big")
