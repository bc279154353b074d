"""Replay checks: a *trial* activation of each async flow of a run, before an upgrade or for `graft check --live`.

A trial takes the same path to a worker as any attempt, so it has the run's user, environment and secret params. Its
outcome is not recorded, and its output is discarded. The journal of a finished run is first rewound as for a retry.

The check is advice that comes early, and safety does not depend on it. If the run advances under the old code in the
meantime and the new code disagrees with that, the real replay parks it.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from graft.engine.commands import UpgradeRun
from graft.engine.driver.activations import JournalReader, page_variable
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import BlockGraph, plan_graph
from graft.engine.journal import Entry, Journal
from graft.engine.operations.plan_change import ChangedNodes, incompatible_ordinals
from graft.engine.operations.rewind import Cause, is_result_held, rewind
from graft.engine.records import NONE, UNDO, History, Scope, Step
from graft.engine.replay_rules import REWIND_RULES
from graft.plan import ErrorRecord, Param, Plan
from graft.plan.apps import split_app_base
from graft.plan.calls import HISTORY_VERSION, JOURNAL, JournalPage
from graft.plan.parts import Selection
from graft.plan.spilled import decode_stored
from graft.statuses import FINAL
from graft.worker.page_requests import follow_pages

if TYPE_CHECKING:
    from graft.engine.driver.host import Host
    from graft.worker.assignment import Outcome


class Replay(NamedTuple):
    """An async flow that would continue, in the state that its function would start from."""

    # The flow's scope, as it is stored.
    scope: Scope
    # Its block in the new plan.
    graph: BlockGraph
    # A private copy of its journal, which is rewound if the run has finished.
    journal: Journal
    # The history that goes with that journal.
    history: History


class _NewParams(NamedTuple):
    """The params that an upgrade gives to a run."""

    # Their declarations in the new plan.
    declared: tuple[Param, ...]
    # Their values, as a stored table.
    values: bytes


async def find_conflict(host: Host, plan: Plan, command: UpgradeRun) -> ErrorRecord | None:
    """Return the error of the first async flow that could not replay its history after an upgrade."""
    base = command.base or host.values.run(command.run).base
    # An app's run may also move by itself, so only what would park it counts.
    is_upgrade = split_app_base(base) is None
    # The search ends before the first await, because the run may advance during a trial.
    replays = list(ContinuingScopes(host, plan, command).replays())
    for replay in replays:
        outcome = await try_replay(host, replay, plan, base, command.params, is_upgrade=is_upgrade)
        if error := trial_error(outcome):
            return error
    return None


def trial_error(outcome: Outcome) -> ErrorRecord | None:
    """Return why a trial could not replay its history, or None if it could."""
    if outcome.adds is not None:
        # A function that has replayed reports an activation, even if it then fails.
        return None
    return outcome.error or ErrorRecord(outcome.status, "the replay was interrupted")


def trial_token(generation: int) -> int:
    """Return a fencing token of a run's next generation, which is so large that no real attempt has it."""
    return generation << 32 | 1 << 31 | secrets.randbits(31)


async def try_replay(
    host: Host,
    replay: Replay,
    plan: Plan,
    base: str,
    params: bytes | None = None,
    *,
    is_upgrade: bool = False,
    is_rehearsal: bool = False,
) -> Outcome:
    """Run the trial of one flow on this member, with the code of `plan` and `base`, and the run's new `params`."""
    scope = replay.scope
    token = trial_token(host.values.run(scope.run).generation)
    new_params = None
    if params is not None and scope.parent_scope == NONE:
        new_params = _NewParams(plan.root.params, params)

    async def activate(start: int) -> Outcome:
        page = trial_page(host.values, host.view, replay, start, f"trial/{token}", is_upgrade=is_upgrade)
        page.is_rehearsal = is_rehearsal
        lookup = TrialLookup(host.values, replay, page, new_params)
        assignment = host.orchestrator.assigner.trial(scope, replay.graph.block, plan, base, lookup, token)
        return await host.try_attempt(assignment)

    return await follow_pages(activate)


def trial_page(
    values: Values, view: StateView, replay: Replay, start: int, identity: str, *, is_upgrade: bool = False
) -> JournalPage:
    """Return the page of a trial's journal that begins at the index `start`."""
    reader = JournalReader(values, view, replay.scope, is_trial=True)
    page = reader.page(replay.journal, replay.history, start, is_requested=start > 0)
    page.identity = identity
    page.is_trial = True
    page.is_upgrade = is_upgrade
    return page


def unfinished_flows(values: Values, run: int) -> list[Scope]:
    """Return the scopes of an unfinished run whose async functions have not ended, outermost first."""
    root = values.scope(run, 0)
    if root.history is None and values.graph(root).is_async:
        # The run waits for its concurrency key.
        return [root]
    scopes = []
    for scope in sorted(values.async_scopes(run), key=lambda scope: scope.no):
        function = values.step(run, scope.no, values.graph(scope).body[-1])
        if function is None or function.status not in FINAL:
            scopes.append(scope)
    return scopes


def current_replay(values: Values, scope: Scope, *, as_recorded: bool = False) -> Replay:
    """Return the replay of a flow as it is now. One that has not started gets the history that it would start with."""
    graph = values.graph(scope).static
    journal = values.journal(scope)
    if journal is not None and scope.history is not None:
        if as_recorded:
            return Replay(scope, graph, journal.copy(), scope.history)
        return _unfinished_replay(values, scope, graph, journal, scope.history)
    first = len(graph.nodes)
    journal = Journal(first)
    journal.append(Entry("start", HISTORY_VERSION, values.run(scope.run).started_wall))
    return Replay(scope, graph, journal, History(first=first, end=first, swept=first))


def _unfinished_replay(values: Values, scope: Scope, graph: BlockGraph, journal: Journal, history: History) -> Replay:
    """Return the replay of a flow that continues. It is rewound if an exception has parked or failed it."""
    function = values.step(scope.run, scope.no, graph.body[-1])
    if scope.parking is None and (function is None or function.status != "failed"):
        return Replay(scope, graph, journal.copy(), history)
    steps = (values.step(scope.run, scope.no, ordinal) for ordinal in journal.order())
    calls = {step.ordinal: step for step in steps if step is not None}
    cause = Cause(history.failed_at if scope.parking is None else scope.parking.position, parking=scope.parking)
    rewound = rewind(journal, calls, cause, lambda step: step.child != NONE, values.clock, values.rules)
    history = history._replace(seen=min(history.seen, rewound.seen), is_rewound=True)
    return Replay(scope, graph, journal.copy(rewound.entries), history)


class TrialLookup(Lookup):
    """The variables of a trial."""

    def __init__(self, values: Values, replay: Replay, page: JournalPage, params: _NewParams | None = None) -> None:
        super().__init__(values, replay.scope.run, replay.scope.no, replay.graph.body[-1])
        # The value of `JOURNAL`.
        self._page_variable = page_variable(page)
        # This is None unless an upgrade replaces the stored params, which it never does for a sub-flow.
        self._new_params = params

    def __call__(self, name: str) -> Any:
        if name == JOURNAL:
            return self._page_variable
        return super().__call__(name)

    def stored_params(self, selection: Selection = None) -> tuple[tuple[Param, ...], dict[str, Any]]:
        if self._new_params is None:
            return super().stored_params()
        return self._new_params.declared, decode_stored(self._new_params.values)


class _PendingScope(NamedTuple):
    """A scope that continues, and that the search has yet to visit."""

    # The scope, as it is stored.
    scope: Scope
    # The graph of its block after the upgrade.
    graph: BlockGraph
    # The index of that block in its plan.
    block: int


class ContinuingScopes:
    """A search for the async scopes that keep their history. It mirrors `graft.engine.operations.upgrade`."""

    def __init__(self, host: Host, plan: Plan, command: UpgradeRun) -> None:
        self._values = host.values
        self._run = host.values.run(command.run)
        # The graphs of the new plan's blocks.
        self._blocks = plan_graph(plan, "").blocks
        # The nodes that the upgrade changes.
        self._change = ChangedNodes(command.rerun, command.inside)
        # The upgrade of a finished run is also a retry.
        self._is_finished = self._run.status in FINAL
        # The run's steps, by scope and ordinal.
        self._steps: dict[int, dict[int, Step]] = {}
        # By scope, the ordinals of the steps that start afresh, because they were undone or the user named them.
        self._undone: dict[int, set[int]] = {}
        # By scope, the ordinals of those steps and of the steps that contain one.
        self._touched: dict[int, set[int]] = {}
        # By scope, the ordinal of the step that the user named, or of the step that contains it.
        self._named: dict[int, int] = {}
        # True once the search has met an async flow whose shape the engine would not let the upgrade change.
        self.is_rejected = False

        for step in host.view.steps_of(command.run):
            self._steps.setdefault(step.scope, {})[step.ordinal] = step
        for steps in self._steps.values() if self._is_finished else ():
            for step in steps.values():
                # Note that a step starts afresh if it was undone, or that the step does which it has undone.
                scope = self._scope(step.scope)
                if step.is_undone:
                    self._note_restart(step.scope, step.ordinal, is_undone=True)
                elif scope.of != NONE and step.status == "succeeded" and step.child == NONE:
                    origin = self._values.graph(scope).origin(scope.kind, step.ordinal)
                    self._note_restart(scope.of, origin, is_undone=True)
        if command.from_step is not None:
            self._named = self._note_restart(*command.from_step)

    def _scope(self, no: int) -> Scope:
        return self._values.scope(self._run.no, no)

    def _note_restart(self, no: int, ordinal: int, *, is_undone: bool = False) -> dict[int, int]:
        """Note that a step starts afresh. Return its ordinal and those of its ancestors, by scope."""
        self._undone.setdefault(no, set()).add(ordinal)
        lineage: dict[int, int] = {}
        while no != NONE:
            lineage[no] = ordinal
            self._touched.setdefault(no, set()).add(ordinal)
            scope = self._scope(no)
            step = self._steps.get(no, {}).get(ordinal)
            is_unused = step is not None and scope.is_call(ordinal) and not is_result_held(step)
            if is_undone and is_unused and self._values.rules >= REWIND_RULES:
                break
            no = scope.parent_scope
            ordinal = scope.parent_ordinal
        return lineage

    def replays(self) -> Iterator[Replay]:
        """Yield the async flows that continue and have calls to replay, outermost first."""
        # The list grows during the loop, by the scopes inside each that continue too.
        pending = [_PendingScope(self._scope(0), self._blocks[0], 0)]
        for scope, new, block in pending:
            old = self._values.graph(scope)
            if old.is_async != new.is_async or (old.is_async and len(old.static.nodes) != len(new.nodes)):
                self.is_rejected = True
                continue

            if scope.history is None or old.journal is None:
                continuing = self._continuing_in_dag(scope, old, new, block)
            else:
                if self._is_finished:
                    replay, continuing = self._rewound_replay(scope, new, old.journal, scope.history)
                else:
                    replay, continuing = self._live_replay(scope, new, old.journal, scope.history)
                if replay is not None and replay.journal.order():
                    yield replay

            for ordinal in continuing:
                child = self._child(scope, new, block, self._steps[scope.no][ordinal])
                if child is not None:
                    pending.append(child)

    def _child(self, scope: Scope, graph: BlockGraph, block: int, step: Step) -> _PendingScope | None:
        """Return the scope of a step with its block after the upgrade, or None if the new node opens no block."""
        child = self._scope(step.child)
        if child.source:
            # The scope has a plan other than the run's, which the upgrade does not change.
            return _PendingScope(child, self._values.graph(child).static, child.block)
        if child.node != NONE:
            # A map or a loop runs a node of its parent's block.
            return _PendingScope(child, self._blocks[block], block)

        ordinal = step.ordinal
        if scope.node != NONE:
            # The step is an item or an iteration, and all of those share one node.
            ordinal = scope.node
        inner = graph.nodes[ordinal].action.opens()
        if inner is None:
            return None
        return _PendingScope(child, self._blocks[inner], inner)

    def _can_continue(self, step: Step) -> bool:
        """Return whether a step's scope is live, or would be reopened."""
        if step.ordinal == UNDO or step.child == NONE:
            return False
        if self._values.graph(self._scope(step.child)).role != "body":
            return False
        if not self._is_finished:
            return step.status not in FINAL
        if step.ordinal in self._undone.get(step.scope, ()):
            return False
        return step.status not in ("succeeded", "skipped") or step.ordinal in self._touched.get(step.scope, ())

    def _continuing_in_dag(self, scope: Scope, old: BlockGraph, new: BlockGraph, block: int) -> list[int]:
        """Return the ordinals of a DAG's steps whose scopes continue. Those that follow a change start afresh."""
        steps = self._steps.get(scope.no, {})
        reset: set[int] = set()
        if scope.node == NONE:
            changed = set(self._touched.get(scope.no, ()))
            if not scope.source:
                reset.update(self._change.changed_in_block(block))
                reset.update(incompatible_ordinals(scope, old, new))
                changed.update(reset)
                changed.update(ordinal for ordinal in steps if self._change.node_contains_changes(block, ordinal))
            reset.update(new.descendants(changed & set(new.body)))
        return [ordinal for ordinal, step in steps.items() if ordinal not in reset and self._can_continue(step)]

    def _calls(self, scope: Scope) -> dict[int, Step]:
        """Return the steps of an async flow's calls, by ordinal."""
        steps = self._steps.get(scope.no, {})
        return {ordinal: step for ordinal, step in steps.items() if scope.is_call(ordinal)}

    def _live_replay(
        self, scope: Scope, graph: BlockGraph, journal: Journal, history: History
    ) -> tuple[Replay | None, list[int]]:
        """Return the replay of a flow in an unfinished run, unless its function has ended, and its continuing calls."""
        continuing = [ordinal for ordinal, step in self._calls(scope).items() if self._can_continue(step)]
        function = self._steps.get(scope.no, {}).get(graph.body[-1])
        if function is None or function.status in FINAL:
            return None, continuing
        return _unfinished_replay(self._values, scope, graph, journal, history), continuing

    def _rewound_replay(
        self, scope: Scope, graph: BlockGraph, journal: Journal, history: History
    ) -> tuple[Replay | None, list[int]]:
        """Return the replay of a flow in a finished run, rewound as for a retry, and the calls that are reopened."""
        calls = self._calls(scope)
        named = {self._named[scope.no]} if scope.no in self._named else set()
        undone = self._touched.get(scope.no, set())
        cause = Cause(history.failed_at, named, undone, is_from_start=not named <= calls.keys())
        rewound = rewind(journal, calls, cause, self._can_continue, self._values.clock, self._values.rules)
        history = history._replace(seen=min(history.seen, rewound.seen), is_rewound=True)
        return Replay(scope, graph, journal.copy(rewound.entries), history), sorted(rewound.reopened)
