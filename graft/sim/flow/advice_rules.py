"""The rules that turn a sweep's symptoms into ranked advice. They need no `[sim]` settings."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from attrs import evolve

from graft.expressions.trees import node_text
from graft.plan.actions import TASK_KINDS, WaitAction
from graft.sim.flow.advice import Advice
from graft.sim.flow.approval_gates import may_write
from graft.sim.flow.deadlines import untested_deadlines
from graft.sim.flow.ignored_waits import ignored_waits
from graft.sim.flow.invariants import has_lasting_effect
from graft.sim.flow.sweep import FlowSimulator, FlowSweep
from graft.sim.flow.symptoms import Symptom
from graft.sim.flow.world import FlowResult, FlowTrial, Scenario
from graft.sim.shrinking import Shrinker

MAX_SUGGESTIONS: Final = 2  # per rule; warnings are not limited

RerunCommand = Callable[[FlowResult], str]


def rank_advice(simulator: FlowSimulator, sweep: FlowSweep, rerun: RerunCommand) -> list[Advice]:
    """Return advice in order of harm, and within a rule by the number of affected runs."""
    scenario, ranked = simulator.scenario, list(_unapproved(simulator, sweep, rerun))
    waits = list(ignored_waits(scenario.planned))
    ranked += (advice for advice in waits if advice.is_warning)
    for suggestions in (
        (advice for advice in waits if not advice.is_warning),
        untested_deadlines(scenario, simulator.baseline),
        _repeated_effects(scenario, sweep),
        _missing_retries(scenario, sweep),
    ):
        ranked += islice(suggestions, MAX_SUGGESTIONS)
    return [evolve(advice, rank=rank) for rank, advice in enumerate(ranked, 1)]


def _symptoms(sweep: FlowSweep, kind: str) -> list[tuple[Symptom, int]]:
    """Return the symptoms of a kind with their run counts, most frequent first."""
    counts = [(symptom, runs) for symptom, runs in sweep.symptoms.items() if symptom.kind == kind]
    return sorted(counts, key=lambda entry: (-entry[1], entry[0]))


def _unapproved(simulator: FlowSimulator, sweep: FlowSweep, rerun: RerunCommand) -> Iterator[Advice]:
    """Report steps that run with or without approval. One that runs only without it is a fallback."""
    planned, observed = simulator.scenario.planned, {*sweep.symptoms, *simulator.baseline.symptoms}
    bypasses = {
        symptom: runs for symptom, runs in _symptoms(sweep, "expired") if symptom._replace(kind="approved") in observed
    }
    for symptom, runs in bypasses.items():
        node, approval = planned[symptom.step].node, planned[symptom.approval].node
        prefix = symptom.step.removesuffix(node.name)
        if any(symptom._replace(step=prefix + need) in bypasses for need in node.needs):
            continue  # fix its dependency first
        assert isinstance(approval.action, WaitAction)
        verdict = f"{node_text(approval.name)}.out.approved"
        if approval.action.on_timeout != "value" or approval.when is not None:
            verdict = f"default({verdict}, false)"
        is_visible = symptom.step.startswith(symptom.approval.removesuffix(approval.name)) and not approval.layers
        guard = f'add when = "{verdict}"' if is_visible else "add a `when` that tests `approved`"
        if node.when is not None:
            guard = f"make its `when` also require `{verdict if is_visible else 'approved'}`"
        yield Advice(
            "unapproved",
            symptom.step,
            f"`{symptom.step}` runs although the approval `{symptom.approval}` timed out",
            f"{guard}; if silence means consent, set approved = true in the `on_timeout` value",
            runs,
            "needs",
            is_warning=True,
            command=rerun(_shrink(simulator, sweep.first_with[symptom], symptom)),
        )


def _shrink(simulator: FlowSimulator, trial: FlowTrial, symptom: Symptom) -> FlowResult:
    shrinker = Shrinker(simulator.replay(trial), simulator.replay, lambda run: symptom in run.symptoms)
    shrinker.remove_faults(lambda best: best.struck, lambda best, names: evolve(best.trial, only=frozenset(names)))
    return shrinker.best


def _repeated_effects(scenario: Scenario, sweep: FlowSweep) -> Iterator[Advice]:
    """Report repeated commands and functions. The built-in invariants cover steps with certain side effects."""
    for name, runs in sorted(sweep.repeated.items(), key=lambda entry: (-entry[1], entry[0])):
        if (step := scenario.planned.get(name)) is None or name in sweep.coverage.retried:  # its repeat was tested
            continue
        node = step.node
        if may_write(node) and not has_lasting_effect(node) and node.kind != "http" and node.cache is None:
            message = f"any side effect of `{name}` can repeat: it took effect twice in {runs} of {sweep.seeds} runs"
            fix = (
                'set effect = "idempotent" or "pure" if that is harmless; otherwise use effect = "once" with a `check`'
            )
            yield Advice("may_repeat", name, message, fix, runs)


def _missing_retries(scenario: Scenario, sweep: FlowSweep) -> Iterator[Advice]:
    for (_, name, _), runs in _symptoms(sweep, "transient"):
        if (step := scenario.planned.get(name)) is None:
            continue
        node = step.node
        if node.kind in TASK_KINDS and node.retry is None and node.effect != "once":
            is_safe = name in scenario.simulation.declared or not may_write(node)
            message = f"`{name}` has no retry, and a single error in it failed {runs} of {sweep.seeds} runs"
            fix = f"add retry = {{ attempts = 3 }}{'' if is_safe else ', provided that the step is idempotent'}"
            yield Advice("missing_retry", name, message, fix, runs)
