"""The starts of `app.testing(record=True)`, which are checked and listed instead of being sent to an engine.

The library prepares each start as in production. The `Recorder` then makes the checks that the service would add, and
responds like a service whose app has no worker: every run exists, and none has begun.

A start in a transaction still writes its row to the outbox, since only the database knows whether that commits. Its
call is held here until the test's relay finds the row.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Hashable, Mapping
from copy import deepcopy
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import msgspec
from attrs import evolve, frozen

from graft.api.starts import StartOutcome
from graft.api.validation import check_app_executors, validate_params
from graft.errors import RunConflict
from graft.expressions.dataflow import uses_pickle
from graft.plan.deployment import BY_PROGRAM, DeclaredSchedule, encode_schedule
from graft.plan.spilled import is_spilled, load
from graft.platform.wall_clock import now_ms
from graft.programs.task_defaults import default_digests
from graft.use_cases.app_testing.enqueued_calls import EnqueuedCall
from graft.use_cases.flows.values import payload_store
from graft.values import Decoder

if TYPE_CHECKING:
    from graft.api.deployments import ScheduleView
    from graft.plan.queueing import Queueing
    from graft.programs.records import Program
    from graft.sdk.arguments import RunName
    from graft.storage.blobs.buffers import Blobs


@frozen
class PreparedStart:
    """A start as it would be sent to the service.

    Attributes:
        run_id: The id for the run, if one is created.
        params: The caller's own objects.
        values: The stored forms of those params.
        blobs: The payloads that `values` refers to.
        token: As in `Start`.
    """

    flow: object
    program: Program
    namespace: str
    run_id: str
    name: RunName
    queueing: Queueing
    params: Mapping[str, Any]
    values: dict[str, Any]
    blobs: Blobs
    token: str = ""


@frozen
class _Entry:
    """A valid start. `number` is its position among the calls, and `stored` the JSON of the params of its run."""

    number: int
    start: PreparedStart
    stored: bytes
    call: EnqueuedCall


class RecordedSchedules:
    """The dynamic schedules of one recording test, with the methods that a session has for them."""

    def __init__(self) -> None:
        self._views: dict[str, ScheduleView] = {}

    async def put_schedule(self, schedule: DeclaredSchedule, app_base: str) -> None:
        from graft.api.dynamic_schedules import describe_rule

        paused = BY_PROGRAM if schedule.paused else ""
        self._views[schedule.name] = describe_rule(encode_schedule(schedule), app_base, paused, now_ms(), now_ms())

    async def unschedule(self, name: str) -> bool:
        return self._views.pop(name, None) is not None

    async def schedules(self, flow: str) -> list[ScheduleView]:
        return [view for _, view in sorted(self._views.items()) if flow in ("", view.flow)]


class Recorder:
    """The starts of one recording test. Any thread may use it."""

    def __init__(self, app: str) -> None:
        self.schedules = RecordedSchedules()
        self._app = app
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._calls: dict[int, EnqueuedCall] = {}
        # The start that has created each run, by the id, alias or `coalesce` key with which another would find it.
        self._runs: dict[Hashable, _Entry] = {}
        # The starts that have a row in the outbox, by its token. One that was rolled back stays here.
        self._held: dict[str, _Entry] = {}

    @property
    def has_held_starts(self) -> bool:
        return bool(self._held)

    def calls(self) -> list[EnqueuedCall]:
        """Return the accepted calls in the order in which they were made."""
        with self._lock:
            return [self._calls[number] for number in sorted(self._calls)]

    def record(self, start: PreparedStart) -> StartOutcome:
        """List a start. Raises the error with which the service would refuse it."""
        return self._accept(self._entry_for(start))

    def hold(self, token: str, start: PreparedStart) -> None:
        """Remember the start of an outbox row."""
        self._held[token] = self._entry_for(start)

    def release(self, token: str) -> None:
        """List the start of a row that has been committed. Repeating this has no effect. Raises RunConflict."""
        if (entry := self._held.get(token)) is not None:
            self._accept(entry)
            self._held.pop(token, None)

    def _entry_for(self, start: PreparedStart) -> _Entry:
        plan = start.program.plan
        values = validate_params(plan, start.values)
        check_app_executors(plan, self._app)
        if plan.root.concurrency is not None:
            from graft.service.offline_starts import check_concurrency_key  # lazy: it imports the engine

            check_concurrency_key(plan, start.run_id, values)
        queueing = start.queueing
        delay = timedelta(milliseconds=queueing.delay_ms) if queueing.delay_ms else queueing.delay
        assert isinstance(delay, timedelta | datetime | None), "without a duration, it is a time"
        call = EnqueuedCall(
            plan.name,
            {name: _copy_param(start, name) for name in start.params},
            start.run_id,
            alias=start.name.alias,
            coalesce=start.name.coalesce,
            queue=queueing.queue or None,
            priority=queueing.priority,
            tenant=queueing.tenant or None,
            delay=delay,
        )
        return _Entry(next(self._numbers), start, msgspec.json.encode(values), call)

    def _accept(self, entry: _Entry) -> StartOutcome:
        with self._lock:
            first = self._runs.setdefault(_key_of(entry.start), entry)
            if first is not entry:
                _check_is_repeat(entry, first)
            run_id = first.call.run_id
            self._calls[entry.number] = evolve(entry.call, run_id=run_id)
        return StartOutcome(run_id, created=first is entry)


def _key_of(start: PreparedStart) -> Hashable:
    """Return what a later start must have in common with this one to find its run."""
    if start.name.coalesce is not None:
        return start.namespace, "coalesce", start.program.plan.name, start.name.coalesce
    if start.name.alias is not None:
        return start.namespace, "alias", start.name.alias
    return start.namespace, "id", start.run_id


def _check_is_repeat(entry: _Entry, first: _Entry) -> None:
    """Raise RunConflict unless a start is one that could have created the run that it has found."""
    from graft.service.offline_starts import has_same_params  # lazy: it imports the engine

    start = entry.start
    call = entry.call
    digests = default_digests(start.flow)
    is_coalesced = call.coalesce is not None
    if call.name == first.call.name and has_same_params(
        first.stored, start.program.plan, entry.stored, start.values, digests, is_coalesced=is_coalesced
    ):
        return
    option = next((option for option in ("coalesce", "alias") if getattr(call, option)), "id")
    raise RunConflict(
        f"run {first.call.run_id} already has this `{option}`, with a different flow or different params",
        hint=f"pass the same arguments, or choose another `{option}`; a recorded run never finishes",
        fields={"run_id" if option == "id" else option: "another run has it, with a different flow or other params"},
    )


def _copy_param(start: PreparedStart, name: str) -> Any:
    """Return a copy of an argument. If `deepcopy` refuses it, as it does a lock, decode its stored form."""
    try:
        return deepcopy(start.params[name])
    except Exception:
        stored = start.values[name]
    store = payload_store(start.blobs)
    if is_spilled(stored):
        stored = msgspec.json.decode(load(bytes(stored), store.read))
    return Decoder(store, pickle=uses_pickle(start.program.plan)).decode(stored)
