"""Faults that threaten the quorum (`graft.engine.scheduler.quorum`): a step that kills its members, and a full stop."""

from __future__ import annotations

from collections import Counter
from typing import Final

from graft.engine import Applied
from graft.engine.commands import Command, SetVoters
from graft.engine.effects import StartAttempt
from graft.engine.scheduler import quorum
from graft.ids import StepKey
from graft.sim.rng import stream
from tests.simulators.engine.trial import MAX_MS, Trial
from tests.simulators.engine.world import EngineWorld

VOTERS: Final = ("a", "b", "c")
DRAIN_MS: Final = 1_000


class OutageWorld(EngineWorld):
    """A world of three voters, in which some steps kill their first members, and all members may stop at once."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self._draws = stream(trial.seed, "outages")
        self._kills = Counter[StepKey]()
        self._suspects: dict[StepKey, tuple[int, int]] = {}  # the next token, and the engine time of the loss
        self._previous_kill: dict[StepKey, int] = {}  # the token of the latest attempt that killed its member
        for member in VOTERS:
            self.register(member)
        self.apply(SetVoters(VOTERS, **self.stamp()))
        if self._draws.chance(500):
            self.call_later(self._draws.below(MAX_MS // 4), self._stop_all)

    def apply(self, command: Command) -> Applied:
        applied = super().apply(command)
        for effect in applied.effects:
            if isinstance(effect, StartAttempt):
                self._check_start(effect)
                if self._is_lethal(effect.key):
                    self.call_later(0, self._kill, effect)
        return applied

    # A step that kills its member

    def _is_lethal(self, key: StepKey) -> bool:
        return not self.is_healed and self._kills[key] < 4 and stream(self.trial.seed, f"lethal {key}").chance(300)

    def _kill(self, attempt: StartAttempt) -> None:
        if self.attempts.get(attempt.key) != attempt:
            return
        self._kills[attempt.key] += 1
        has_voters = any(member.is_voter for member in self.engine.state.members.values())
        if has_voters and self._previous_kill.get(attempt.key) == attempt.token - 1:
            self._suspects[attempt.key] = (attempt.token + 1, self.now)
        self._previous_kill[attempt.key] = attempt.token
        self.down(attempt.member)
        self.call_later(self._draws.choice((50, 500, 2 * quorum.WAIT_MS)), self._restart, attempt.member)

    def _restart(self, member: str) -> None:
        if member not in self.incarnations:
            self.register(member)

    def _check_start(self, attempt: StartAttempt) -> None:
        """Check that a step which has killed two members in a row endangers no quorum until its wait is over."""
        s = self.engine.state
        token, lost_at = self._suspects.pop(attempt.key, (0, 0))
        if token != attempt.token:
            return
        self.fired["suspect_started"] += 1
        is_degraded = any(member.is_voter and not member.live for member in s.members.values())
        has_deadline = s.node_of(s.steps[attempt.key]).queue_timeout_ms is not None or any(
            scope.deadline or step.deadline for scope, step in s.enclosing(s.steps[attempt.key])
        )
        if is_degraded and s.members[attempt.member].is_voter and not has_deadline:
            assert self.now - lost_at >= quorum.WAIT_MS, f"{attempt} may kill a second voter"

    # A stop of all members

    def _stop_all(self) -> None:
        self.fired["stop_all"] += 1
        for member, incarnation in sorted(self.incarnations.items()):
            self.drain_member(member, incarnation=incarnation)
            self.call_later(self._draws.below(20), self._try_exit, member, incarnation, self.elapsed_ms + DRAIN_MS)

    def _try_exit(self, member: str, incarnation: int, deadline_ms: int) -> None:
        """Exit as a stopping member does, and check that this takes the quorum from no step that may still drain."""
        s = self.engine.state
        if self.incarnations.get(member) != incarnation or not s.members[member].stopping:
            return
        is_needed = any(other.stopping for other in quorum.dependents(s, member, VOTERS))
        if self.elapsed_ms < deadline_ms and (s.attempts.get(member) or is_needed):
            self.fired["kept_quorum"] += is_needed
            self.call_later(50, self._try_exit, member, incarnation, deadline_ms)
            return
        self.down(member)
        self.call_later(DRAIN_MS, self._restart, member)
        has_quorum = sum(voter in self.incarnations for voter in VOTERS) > len(VOTERS) // 2
        if member in VOTERS and not has_quorum and self.elapsed_ms < deadline_ms:
            draining = [attempt for attempt in self.attempts.values() if s.members[attempt.member].stopping]
            assert not draining, f"{member} took the quorum from {draining}"
