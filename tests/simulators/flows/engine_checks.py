"""The checks of the engines in a simulated run: their invariants, equal states for equal logs, and fencing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from attrs import evolve

from graft.engine import Applied, Happened
from graft.engine.commands import AttemptSettled, Command, SucceedAttempts
from graft.ids import StepKey
from graft.sim.flow.cluster import FlowCluster, HeapTier
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.world import FlowResult, FlowWorld
from graft.sim.flow.world.simulation import _internal_error
from graft.sim.patches import patched
from graft.worker.assignment import Assignment
from tests.simulators.engine import invariants

COMPARED_ENTRIES: Final = 64  # The members' states are compared after each of these first ones.
CATCH_UP_EVENTS: Final = 200


def accepted_results(command: Command, applied: Applied) -> list[AttemptSettled]:
    """Return the attempt results that the engine accepted from a command."""
    if isinstance(command, SucceedAttempts):
        pairs = zip(command.successes, command.settlements(), strict=True)
        return [settled for success, settled in pairs if success.id not in applied.result]
    return [command] if isinstance(command, AttemptSettled) and applied.refused is None else []


class EngineChecks:
    """The checks of one run. A violation raises `AssertionError`."""

    def __init__(self, cluster: FlowCluster) -> None:
        self._cluster = cluster
        self._states: dict[int, int] = {}  # state hash by applied index
        self._tokens: dict[StepKey, int] = {}  # the newest fencing token of each step

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Enclose the run."""
        cluster = self._cluster
        run_changed = cluster.run_changed
        applied = cluster.applied
        forget_after = cluster.forget_after
        start = cluster.worker.start

        def compare_state(process: FlowMember, report: Happened) -> None:
            # A hash encodes the whole state, so later ones are spaced out: four each time that the log doubles.
            index = process.applied
            if index < COMPARED_ENTRIES or index % (1 << index.bit_length() - 3) == 0:
                self._compare_state(process)
            run_changed(process, report)

        def record_token(process: FlowMember, assignment: Assignment) -> None:
            self._tokens[assignment.key] = max(assignment.token, self._tokens.get(assignment.key, 0))
            start(process, assignment)

        def check_fencing(index: int, command: Command, result: Applied) -> None:
            for settled in accepted_results(command, result) if index > cluster.applied_index else ():
                newest = self._tokens.get((settled.run, settled.scope, settled.ordinal), 0)
                assert settled.token >= newest, f"accepted the result of attempt {settled.token} after {newest} started"
            applied(index, command, result)

        def forget_states(index: int) -> None:
            """Forget the states that a forced failover lost. Its fencing tokens must still be exceeded."""
            self._states = {known: state for known, state in self._states.items() if known <= index}
            forget_after(index)

        with patched(
            [
                (cluster, "run_changed", compare_state),
                (cluster, "applied", check_fencing),
                (cluster, "forget_after", forget_states),
                (cluster.worker, "start", record_token),
            ]
        ):
            yield
        for process in cluster.processes.values():
            invariants.check(process.orchestrator.engine.state)

    def compare_final_states(self) -> None:
        """Compare the members after a long log. Followers lag, so this continues the simulation briefly."""
        cluster = self._cluster
        if cluster.applied_index < COMPARED_ENTRIES:
            return
        members = [process for process in cluster.processes.values() if process.alive]
        for _ in range(CATCH_UP_EVENTS if isinstance(cluster.tier, HeapTier) else 0):
            if len({process.applied for process in members}) <= 1:
                break
            cluster.heap.step()
        for process in members:
            self._compare_state(process)

    def _compare_state(self, process: FlowMember) -> None:
        """Check that a member has the state that the others had after the same entry."""
        if len(self._cluster.processes) > 1 and process.alive:
            state = process.orchestrator.engine.state_hash()
            known = self._states.setdefault(process.applied, state)
            assert known == state, f"the state of {process.id} diverged after entry {process.applied}"


def checking_engines() -> AbstractContextManager[None]:
    """Make a violation an `internal` finding of any run that this process simulates within the block."""
    simulate = FlowWorld._simulate

    def simulate_and_check(world: FlowWorld) -> FlowResult:
        checks = EngineChecks(world.cluster)
        supervise = world.cluster.tier.supervise

        @contextmanager
        def supervise_and_check(world: FlowWorld) -> Iterator[None]:
            with checks.watching(), supervise(world):
                yield

        with patched([(world.cluster.tier, "supervise", supervise_and_check)]):
            result = simulate(world)
        try:
            if world.is_finished and not world.is_abandoned:
                checks.compare_final_states()  # after the result, which its further events must not change
        except AssertionError as error:
            return evolve(result, findings=(*result.findings, _internal_error(error)))
        return result

    return patched([(FlowWorld, "_simulate", simulate_and_check)])
