"""The choice of the signals and requests that the simulator sends to cooperating runs.

A lone run gets whatever it waits for. Among several runs, that would invent the messages that they send each other,
and an account would get deposits from nowhere. So a signal is invented only as a last resort: when no run can proceed
without one. The sender of a signal is not known until it sends it, so that choice can still be wrong. `mistakes` then
has the signal, and the simulation starts again without inventing it.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Container, Iterator, Set
from typing import Final

from graft.engine.records import Step
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.actions import WaitAction
from graft.sim.flow.cooperation.calls import CallObserver, Mailbox
from graft.sim.flow.cooperation.waits import WaitGraph
from graft.statuses import REQUEST_PREFIX

MAX_SKIPS: Final = 10
"""The number of other runs' timers that a wait outlasts before it gets its signal anyway."""


class OutsideSignals:
    """The signals from outside in one simulation. `known` has the mailboxes that runs have used in earlier ones.

    Attributes:
        offered: The waits that have been passed to the operators.
        invented: The number of signals that they have been asked for, by mailbox.
    """

    def __init__(self, calls: CallObserver, known: Set[Mailbox], main_ids: Container[str]) -> None:
        self._calls = calls
        self._known = known
        self._main_ids = main_ids
        self.offered = set[StepKey]()
        self.invented = Counter[Mailbox]()
        self._skips = Counter[StepKey]()

    @property
    def mistakes(self) -> frozenset[Mailbox]:
        """The mailboxes that have had messages both from the simulator and from a run."""
        return frozenset(self._calls.mailboxes.intersection(self.invented))

    def mailbox(self, state: State, step: Step) -> Mailbox | None:
        """Return the mailbox that a waiting step reads, or None for an approval."""
        action = state.node_of(step).action
        assert isinstance(action, WaitAction), f"{step} is not a wait"
        run = state.run_of(step)
        if not action.signal:
            return None
        return Mailbox("" if run.id in self._main_ids else run.name, action.signal)

    def is_internal(self, mailbox: Mailbox | None) -> bool:
        """Return whether runs are known to send to a mailbox."""
        return mailbox in self._known or mailbox in self._calls.mailboxes

    def waits(self, state: State) -> Iterator[tuple[StepKey, Mailbox]]:
        """Yield the steps that wait for a signal or a request."""
        for key, step in sorted(state.steps.items()):
            if step.awaits_answer and (mailbox := self.mailbox(state, step)) is not None:
                yield key, mailbox

    def choose(self, state: State, graph: WaitGraph, blocked: Set[int]) -> StepKey | None:
        """Return the wait whose signal is most likely to come from outside, and to help the `blocked` runs."""
        waits = list(self.waits(state))
        awaited = set(blocked).union(*map(graph.awaited_by, blocked))
        # Any run may send the signal that one of those waits for, but hardly a run that only serves the others.
        needs_signal = any(key[0] in awaited for key, _ in waits)
        servers = {key[0] for key, box in waits if self.is_internal(box) or box.signal.startswith(REQUEST_PREFIX)}
        candidates = []
        for key, mailbox in waits:
            run = key[0]
            is_needed = run in awaited or (needs_signal and run not in servers)
            if not is_needed or key in self.offered or self.is_internal(mailbox):
                continue
            self._skips[key] += 1
            if self._skips[key] > MAX_SKIPS or not _may_get_signal_in_time(graph, run):
                candidates.append((run in servers, self.invented[mailbox], -run, key))
        return min(candidates)[-1] if candidates else None


def _may_get_signal_in_time(graph: WaitGraph, run: int) -> bool:
    """Return whether another run wakes up before a run's own timeout. The timer of a waiter is only its timeout."""
    limit_ms = graph.timers.get(run, math.inf)
    return any(due_ms < limit_ms and run not in graph.awaited_by(other) for other, due_ms in graph.timers.items())
