"""The member's side of continuations (`graft.worker.continuations`): making offers, and checking what comes back.

The member keeps no state for them. An offer travels with its call's assignment, and a valid continuation becomes the
`Prediction` of that call's `AttemptSettled`, which the engine checks again (`graft.engine.operations.predictions`).
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine import Engine
from graft.engine.calls import function_of
from graft.engine.commands import Prediction
from graft.engine.driver.assignments import Assigner
from graft.engine.driver.engine_time import EngineTime
from graft.engine.records import Step, attempt_marker
from graft.engine.steps import key_of
from graft.statuses import DEADLINE
from graft.worker.assignment import Assignment, Continuation, ContinuationOffer
from graft.worker.page_requests import requested_page

OFFER_MS: Final = 60_000
"""How long an offer lasts. A slower call gains nothing from it, and the two clocks would drift apart."""
DISTANT_MS: Final = 1000
"""How far off the flow's deadlines must be. One that fires first costs a replay."""
MAX_LEAD_MS: Final = 20
"""How far the time of an event may be ahead of the member's clock."""
MAX_LAG_MS: Final = 2000
"""How far it may be behind, for the time that the call and its result were in transit."""
MAX_LIVE_STEPS: Final = 16
"""A flow with more live steps gets no offers, so that a fan-out does not examine them for each call."""

_encode: Final = msgspec.json.Encoder().encode


class Offers:
    """The offers of one member."""

    def __init__(self, member: str, engine: Engine, assigner: Assigner, time: EngineTime) -> None:
        self._member = member
        self._engine = engine
        self._assigner = assigner
        self._time = time

    def make(self, call: Assignment) -> ContinuationOffer | None:
        """Return the offer for an awaited call that is starting, or None if that would not pay or not be safe."""
        step = self._engine.state.steps[call.key]
        # If a continuation has crashed its worker, the repeated call must get its result recorded.
        if call.node.effect == "once" or step.lost or step.is_reclaimed:
            return None
        function = self.waiting_function(call)
        if function is None or (duration_ms := self._undisturbed_ms(call, function)) <= 0:
            return None
        key = key_of(function)
        path, page = self._assigner.next_page(key)
        if not page.start or page.start + len(page.entries) < page.length or page.has_removed:
            return None
        now = self._time.clock()
        return ContinuationOffer(
            key=key,
            path=path,
            token=function.token,
            attempt=function.attempt,
            marker=attempt_marker(*call.key, call.token),
            epoch=page.epoch,
            length=page.length,
            page=_encode(page),
            time=now,
            expires_at=now + duration_ms,
        )

    def waiting_function(self, call: Assignment) -> Step | None:
        """Return the function that awaits a running call, if this member could get its next activation too."""
        state = self._engine.state
        step = state.steps.get(call.key)
        member = state.members.get(self._member)
        if step is None or (step.status, step.token) != ("running", call.token):
            return None
        if member is None or member.draining or member.stopping:
            return None
        scope = state.scope_of(step)
        function = function_of(state, scope)
        if function is None or not function.is_suspended or function.ran_on != self._member:
            return None
        run = state.run_of(scope)
        is_same_release = step.release == function.release == state.release_name(run)
        return function if is_same_release and scope.status == "running" and not run.paused else None

    def _undisturbed_ms(self, call: Assignment, function: Step) -> int:
        """Return the time for which no other step is expected to add an event to the journal."""
        state = self._engine.state
        run, scope, own = call.key
        live = state.children[run, scope]
        if len(live) > MAX_LIVE_STEPS:
            return 0
        duration_ms = OFFER_MS
        for ordinal in live:
            if ordinal not in (own, function.ordinal):
                other = state.steps[run, scope, ordinal]
                if other.reason != DEADLINE:
                    return 0
                duration_ms = min(duration_ms, other.wake - self._time.stamp()["wall"] - DISTANT_MS)
        return duration_ms

    def accept(self, call: Assignment, continuation: Continuation) -> Prediction | None:
        """Return the valid part of a continuation. An ordinary activation makes up for what is dropped."""
        offer = call.offer
        now = self._time.clock()
        if offer is None or not max(offer.time, now - MAX_LAG_MS) <= continuation.time <= now + MAX_LEAD_MS:
            return None
        assumed = offer.epoch, offer.length, offer.token, continuation.time
        outcome = continuation.outcome
        if outcome is None or requested_page(outcome) is not None:
            return Prediction(*assumed)
        outcome = self._assigner.with_plan(call.offered_function(), outcome, 1)
        if outcome.adds is None:
            return Prediction(*assumed)
        return Prediction(*assumed, outcome.status, outcome.value, outcome.error, outcome.source, outcome.adds)
