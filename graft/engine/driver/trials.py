"""The replay check of an upgrade: a *trial* activation of each async flow that would continue, with the new code.

A trial takes the same path to a worker as any attempt, so it has the run's user, environment and secret params. Its
outcome is not recorded, and its output is discarded. The journal of a finished run is first rewound as for a retry.

The check is advice that comes early, and safety does not depend on it. If the run advances under the old code in the
meantime and the new code disagrees with that, the real replay parks it.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from graft.engine.commands import UpgradeRun
from graft.engine.driver.activations import JournalReader, requested_page
from graft.engine.driver.host import Host
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.graph import BlockGraph, plan_graph
from graft.engine.journal import Journal
from graft.engine.operations.plan_change import ChangedNodes, incompatible_ordinals
from graft.engine.operations.rewind import rewind
from graft.engine.records import NONE, UNDO, History, Scope, Step
from graft.plan import ErrorRecord, Param, Plan
from graft.plan.calls import JOURNAL, JournalPage
from graft.plan.spilled import decode_stored
from graft.statuses import FINAL


class _Replay(NamedTuple):
    """A scope with its new block, and the journal and history that its function would start from."""

    scope: Scope
    graph: BlockGraph
    journal: Journal
    history: History


async def find_conflict(host: Host, plan: Plan, command: UpgradeRun) -> ErrorRecord | None:
    """Return the error of the first async flow that could not replay its history after an upgrade."""
    run = host.values.run(command.run)
    for replay in list(_ContinuingScopes(host, plan, command).replays()):
        token = run.generation << 32 | 1 << 31 | secrets.randbits(31)  # of the next generation, and of no real attempt
        scope, history, start = replay.scope, replay.history, 0
        params = (plan.root.params, command.params) if scope.parent_scope == NONE else None
        journal, reader = replay.journal, JournalReader(host.values, host.view, scope)
        length, identity = len(journal.entries), f"trial/{token}"
        while True:
            entries = reader.entries(journal, journal.entries, start, is_requested=start > 0)
            page = JournalPage(
                0,
                start,
                length,
                entries,
                history.seen,
                history.seed,
                history.is_rewound,
                identity,
                offers_details=True,
                is_trial=True,
            )
            lookup = _TrialLookup(host.values, scope, replay.graph.body[-1], page, params)
            block, base = replay.graph.block, command.base or run.base
            outcome = await host.try_attempt(host.orchestrator.assigner.trial(scope, block, plan, base, lookup, token))
            if outcome.adds is None:  # otherwise it has replayed, even if it then fails
                return outcome.error or ErrorRecord(outcome.status, "the replay was interrupted")
            if (requested := requested_page(outcome)) is None:
                break
            start = requested
    return None


class _TrialLookup(Lookup):
    """The variables of a trial. `params` has the declarations and the values that the upgrade gives to the run."""

    def __init__(
        self,
        values: Values,
        scope: Scope,
        ordinal: int,
        page: JournalPage,
        params: tuple[tuple[Param, ...], bytes] | None,
    ) -> None:
        super().__init__(values, scope.run, scope.no, ordinal)
        self._page, self._new_params = msgspec.to_builtins(page, builtin_types=(msgspec.Raw,)), params

    def __call__(self, name: str) -> Any:
        return self._page if name == JOURNAL else super().__call__(name)

    def stored_params(self) -> tuple[tuple[Param, ...], dict[str, Any]]:
        if self._new_params is None:
            return super().stored_params()
        return self._new_params[0], decode_stored(self._new_params[1])


class _ContinuingScopes:
    """A search for the async scopes that keep their history. It mirrors `graft.engine.operations.upgrade`."""

    def __init__(self, host: Host, plan: Plan, command: UpgradeRun) -> None:
        self._values, self._run = host.values, host.values.run(command.run)
        self._blocks, self._change = plan_graph(plan, "").blocks, ChangedNodes(command.rerun, command.inside)
        self._is_finished = self._run.status in FINAL
        self._steps: dict[int, dict[int, Step]] = {}  # by scope and ordinal
        self._undone: dict[int, set[int]] = {}  # by scope: the steps that were undone, or that the user named
        self._touched: dict[int, set[int]] = {}  # those, and the steps that contain one
        for step in host.view.steps_of(command.run):
            self._steps.setdefault(step.scope, {})[step.ordinal] = step
            if self._is_finished and step.status == "succeeded" and step.child == NONE:
                self._note_undo(self._scope(step.scope), step.ordinal)
        self._named = {} if command.from_step is None else self._note_restart(*command.from_step)

    def _scope(self, no: int) -> Scope:
        return self._values.scope(self._run.no, no)

    def _note_undo(self, scope: Scope, ordinal: int) -> None:
        if scope.of != NONE:
            self._note_restart(scope.of, self._values.graph(scope).origin(scope.kind, ordinal))

    def _note_restart(self, no: int, ordinal: int) -> dict[int, int]:
        """Note that a step starts afresh. Return its ordinal and those of its ancestors, by scope."""
        self._undone.setdefault(no, set()).add(ordinal)
        lineage = {}
        while no != NONE:
            lineage[no] = ordinal
            self._touched.setdefault(no, set()).add(ordinal)
            no, ordinal = self._scope(no).parent_scope, self._scope(no).parent_ordinal
        return lineage

    def replays(self) -> Iterator[_Replay]:
        pending = [(self._scope(0), self._blocks[0], 0)]
        for scope, graph, block in pending:
            old, steps = self._values.graph(scope), self._steps.get(scope.no, {})
            if old.is_async != graph.is_async or (old.is_async and len(old.static.nodes) != len(graph.nodes)):
                continue  # the engine rejects the upgrade
            if scope.history is not None and old.journal is not None:
                replay, continuing = self._replay(scope, graph, old.journal, scope.history)
                yield from [replay] if replay is not None and replay.journal.order() else ()
            else:
                continuing = self._continuing(scope, old, graph, block)
            for step in map(steps.__getitem__, continuing):
                child = self._scope(step.child)
                if child.source:  # its plan stays
                    pending.append((child, self._values.graph(child).static, child.block))
                    continue
                node = graph.nodes[step.ordinal if scope.node == NONE else scope.node]
                if (inner := block if child.node != NONE else node.action.opens()) is not None:
                    pending.append((child, self._blocks[inner], inner))

    def _can_continue(self, step: Step) -> bool:
        """Return whether a step's scope is live, or would be reopened."""
        if step.ordinal == UNDO or step.child == NONE or self._values.graph(self._scope(step.child)).role != "body":
            return False
        if not self._is_finished:
            return step.status not in FINAL
        is_reopened = step.status not in ("succeeded", "skipped") or step.ordinal in self._touched.get(step.scope, ())
        return is_reopened and step.ordinal not in self._undone.get(step.scope, ())

    def _continuing(self, scope: Scope, old: BlockGraph, new: BlockGraph, block: int) -> Sequence[int]:
        """Return the steps of a DAG whose scopes continue. Those that follow a change start afresh."""
        steps, reset = self._steps.get(scope.no, {}), set[int]()
        if scope.node == NONE:
            inside = set() if scope.source else {i for i in steps if self._change.node_contains_changes(block, i)}
            reset = (
                set() if scope.source else self._change.changed_in_block(block) | incompatible_ordinals(scope, old, new)
            )
            reset |= new.descendants((reset | inside | self._touched.get(scope.no, set())) & set(new.body))
        return [ordinal for ordinal, step in steps.items() if ordinal not in reset and self._can_continue(step)]

    def _replay(
        self, scope: Scope, graph: BlockGraph, journal: Journal, history: History
    ) -> tuple[_Replay | None, Sequence[int]]:
        """Return the replay of an async scope unless its function has ended for good, and its continuing calls."""
        steps = self._steps.get(scope.no, {})
        calls = {ordinal: step for ordinal, step in steps.items() if scope.is_call(ordinal)}
        if not self._is_finished:
            function = steps.get(graph.body[-1])
            replay = (
                _Replay(scope, graph, journal.copy(), history) if function and function.status not in FINAL else None
            )
            return replay, [ordinal for ordinal, step in calls.items() if self._can_continue(step)]
        touched = self._touched.get(scope.no, set()) & calls.keys()
        invalid = {
            ordinal for ordinal in touched if calls[ordinal].status == "succeeded" and not calls[ordinal].neutral
        }
        named = {self._named[scope.no]} if scope.no in self._named else set()
        failed_at = history.failed_at if named <= calls.keys() else 1
        rewound = rewind(journal, calls, failed_at, invalid | named, self._can_continue, self._values.clock)
        history = history._replace(seen=min(history.seen, rewound.seen), is_rewound=True)
        return _Replay(scope, graph, journal.copy(rewound.entries), history), sorted(rewound.reopened)
