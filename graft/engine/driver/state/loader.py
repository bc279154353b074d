"""Loading of stored records into the engine: live runs at start-up, and others when a command needs them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from graft.engine import Applied, Engine
from graft.engine.commands import Command
from graft.engine.driver.state.view import StateView, missing_error
from graft.engine.engine import HASH_KEY
from graft.engine.operations import handover
from graft.engine.records import RESULTS, Gate, alias_key, run_key
from graft.interfaces import Reader

MAX_RANGE: Final = 1000  # runs


def consecutive_ranges(runs: Iterable[int]) -> list[tuple[int, int]]:
    """Group consecutive run numbers into inclusive ranges, each of which is read in one scan."""
    ranges: list[tuple[int, int]] = []
    for run in runs:
        if ranges and run == ranges[-1][1] + 1 and run - ranges[-1][0] < MAX_RANGE:
            ranges[-1] = (ranges[-1][0], run)
        else:
            ranges.append((run, run))
    return ranges


class Loader:
    """A record loader for one engine. `view` must include changes that are not yet stored."""

    def __init__(self, engine: Engine, view: StateView) -> None:
        self._engine, self._view = engine, view
        engine.state.shelf.source = self

    def load(self, store: Reader) -> None:
        """Load all live records, except those of shelved runs."""
        engine = self._engine
        engine.load(("members", data) for _, data in store.scan("members"))
        meta_rows = (*store.scan("meta", stop=RESULTS[0]), *store.scan("meta", RESULTS[1]))
        engine.load(("meta", data) for key, data in meta_rows if key != HASH_KEY)
        for first, last in consecutive_ranges(self._view.resident_runs()):
            self._load_runs(first, last)
        engine.load_removed(self._view.removed_runs())
        stored = store.get("meta", HASH_KEY)
        engine.restore(store.bounds().applied, 0 if stored is None else int.from_bytes(stored, "big"))

    def load_copy(self, run: int) -> None:
        """Load a finished or parked run into an empty engine, to try an operation without affecting the real one."""
        self._engine.load(("meta", data) for data in [self._view.get("meta", b"engine")] if data is not None)
        self._load_runs(run, run)
        gates = {Gate(step.concurrency_key).key() for step in self._engine.state.steps_of_run(run) if step.gate_line}
        self._engine.load(("meta", data) for key in gates if (data := self._view.get("meta", key)) is not None)

    def apply(self, index: int, command: Command) -> Applied:
        """Load the records that `command` needs, and apply it."""
        requests = self._engine.wants(command)
        if requests:  # earlier entries of this batch may have removed them
            self._view.stage(*self._engine.preview())
        for request in requests:
            self._LOADERS[request.what](self, request.key)
        return self._engine.apply(index, command)

    # The `graft.engine.backlog.shelf.Source` of the engine

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._view.get(table, key)

    def index(self, prefix: bytes, start: bytes) -> Iterator[bytes]:
        return self._view.index(prefix, start)

    def load_run(self, run: int) -> None:
        self._load_runs(run, run)

    # Loads

    def _load_runs(self, first: int, last: int) -> None:
        """Load the records and plans of a range of runs."""
        state = self._engine.state
        for table in ("runs", "scopes", "steps"):
            if first == last:
                # Unlike `scan`, this skips the pending changes of other runs.
                rows = self._view.scan_run(table, first)
            else:
                rows = self._view.scan(table, run_key(first), run_key(last + 1))
            self._engine.load((table, data) for _, data in rows)
        for run in range(first, last + 1):
            record = state.runs.get(run)
            if record is None:
                raise missing_error(f"the record of run {run}")
            for number in range(len(record.previous_plans) + 1):
                if record.plan_at(number) not in state.plans:
                    self._engine.load_plan(self._view.plan_of(record, number))
            for scope in state.scopes_of_run(run):
                if (scope.added or scope.template) and scope.no not in state.added.get(run, ()):
                    self._engine.load_added(scope, self._view.added_plan(run, scope.no))
                if scope.history is not None and scope.no not in state.journals.get(run, ()):
                    self._engine.load_journal(scope, self._view.read_journal(scope))

    def _load_id(self, key: bytes) -> None:
        data = self._view.get("keys", key)
        self._engine.load_id(key, 0 if data is None else int.from_bytes(data, "big"))

    def _load_recipient(self, key: bytes) -> None:
        self._load_id(key)
        if run := self._engine.state.known_ids[key]:
            self._engine.load_recipient(run, self._view.get("runs", run_key(run)))

    def _load_messages(self, run: int) -> None:
        rows = ((key, self._view.get("values", key)) for key in handover.row_keys(self._engine.state, run))
        self._engine.load_rows([("values", key, data) for key, data in rows if data is not None])

    def _load_plan(self, plan_hash: str) -> None:
        """Load a plan only if it is in the replicated state. The local cache may still hold a dropped one."""
        if self._view.get("plans", bytes.fromhex(plan_hash)) is not None:
            plan = self._view.plan(plan_hash)
            assert plan is not None, "the plan disappeared from the store"
            self._engine.load_plan(plan)

    def _load_run(self, run: int) -> None:
        if self._view.run(run) is not None:
            self._load_runs(run, run)

    def _load_record(self, run: int) -> None:
        self._view.stage(self._engine.drain())
        if (data := self._view.get("runs", run_key(run))) is not None:
            self._engine.load([("runs", data)])
        if (record := self._engine.state.runs.get(run)) is not None and record.alias:
            self._load_id(alias_key(record.alias))

    def _load_rows(self, key: tuple[int, int]) -> None:
        self._view.stage(self._engine.drain())
        self._engine.load_rows(list(islice(self._view.unswept_rows(key[0]), key[1])))

    def _load_results(self, keys: tuple[bytes, ...]) -> None:
        self._view.stage(self._engine.drain())
        rows = ((key, self._view.get("meta", key)) for key in keys)
        self._engine.load_rows([("meta", key, data) for key, data in rows if data is not None])

    _LOADERS: Final[dict[str, Callable[[Loader, Any], None]]] = {
        "id": _load_id,
        "messages": _load_messages,
        "plan": _load_plan,
        "recipient": _load_recipient,
        "record": _load_record,
        "results": _load_results,
        "rows": _load_rows,
        "run": _load_run,
    }
