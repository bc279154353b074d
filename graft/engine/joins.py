"""The evaluation of a step's join rule, from the edges that have ended (`graft.plan.joins`, `graft.plan.blocking`).

Only the steps of a strict run have `Step.blockers`. In an older run, every skip merges.
"""

from __future__ import annotations

from graft.engine.graph import AFTER, CATCH, BlockGraph
from graft.engine.records import Step
from graft.engine.scheduler import ranking
from graft.plan.blocking import NO_BLOCKERS, UNHANDLED, Blockers, is_approval, of_expired_wait
from graft.plan.joins import DEFAULT_JOIN, READY, RULES
from graft.statuses import ITEM_EXPIRED, NEED_FAILED, NEED_UNANSWERED, NO_ANSWER


def count_edge(graph: BlockGraph, target: Step, ended: Step, kind: int) -> None:
    """Count the edge from a finished step. A map of approvals with an expired item succeeds only for its readers."""
    if kind == AFTER:
        target.afters += 1
    elif kind == CATCH:
        target.catches += 1
    elif ended.reason == ITEM_EXPIRED and not _reads_wait(graph, target, ended):
        target.skipped += 1
    elif ended.status == "succeeded":
        if ended.output_bytes or target.input_bytes:  # a retry or an upgrade counts the edges again from zero
            target.input_bytes = ranking.combine(target.input_bytes if target.ok else None, ended.output_bytes)
        target.ok += 1
    elif ended.status == "skipped" or ended.neutral:
        target.skipped += 1
    else:
        target.bad += 1


def pass_blockers(graph: BlockGraph, target: Step, ended: Step, handler: int | None) -> None:
    """Give a pending step the blockers of a finished one before it. `handler` has caught the failure of that."""
    passed = ended.blockers or NO_BLOCKERS
    if graph.catches[target.ordinal]:  # Nothing blocks a `catch` target, but it may follow another.
        passed = passed.after_start()
    elif (ended.status == "skipped" and ended.reason == NO_ANSWER) or ended.reason == ITEM_EXPIRED:
        is_read = _reads_wait(graph, target, ended)
        expiry = of_expired_wait(ended.ordinal, is_read=is_read, is_approval=is_approval(graph.nodes[ended.ordinal]))
        passed = passed.merged(expiry)
    elif ended.status not in ("succeeded", "skipped"):
        # The loser of a race may have been cancelled before its own join rule was decided.
        passed = passed.after_start()
        if not ended.neutral:
            passed = passed.merged(Blockers(direct=(UNHANDLED if handler is None else handler,)))
    if passed != NO_BLOCKERS:
        target.blockers = passed.merged(target.blockers or NO_BLOCKERS)


def _reads_wait(graph: BlockGraph, reader: Step, wait: Step) -> bool:
    return wait.ordinal in graph.read_waits.get(reader.ordinal, ())


def start_handler(graph: BlockGraph, handler: Step) -> None:
    """Record that a `catch` target lifts the failures that lead to it."""
    read_waits = graph.read_waits.get(handler.ordinal, ())
    handler.blockers = (handler.blockers or NO_BLOCKERS).after_start(read_waits, handler.ordinal)


def decide(graph: BlockGraph, step: Step, *, is_strict: bool) -> str | None:
    """Return READY, the reason for skipping a pending step, or None. A verdict also fixes what the step passes on."""
    join = graph.nodes[step.ordinal].join
    needs = graph.needs[step.ordinal]
    verdict = RULES[join].decide(needs, step.ok, step.bad, step.skipped)
    if not is_strict:
        return verdict

    blockers = step.blockers or NO_BLOCKERS
    read_waits = graph.read_waits.get(step.ordinal, ())
    if verdict == READY and not (blockers.active(read_waits) and join == DEFAULT_JOIN):
        passed = blockers.after_start(read_waits)
    elif verdict is None or not (blockers.is_final or step.ok + step.bad + step.skipped == needs):
        # A dependency that is still live may yet fail, which the steps behind this one have to know.
        return None
    elif join == "any_failed":  # It would have been skipped without the blockers too.
        passed = blockers.after_start()
    else:
        passed = blockers.after_skip()
        if unlifted := passed.active():
            verdict = NEED_UNANSWERED if max(unlifted) < UNHANDLED else NEED_FAILED
    step.blockers = None if passed == NO_BLOCKERS else passed
    return verdict
