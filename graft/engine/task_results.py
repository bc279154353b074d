"""The end of a task's run (`graft.plan.task_runs`) in the entry that records its result.

The outputs of such a run only repeat the result of its step, so the engine can supply the decision for which it would
otherwise wait a further log entry. The leader still decides when the entry lacks the result, as after a check, and when
the outputs have to be spilled or refused.
"""

from __future__ import annotations

from graft.engine import scopes
from graft.engine.commands import Decision
from graft.engine.records import NONE, Step
from graft.engine.replay_rules import TASK_RESULT_RULES
from graft.engine.state import State
from graft.plan.nesting import MAX_JSON_DEPTH, nests_deeper
from graft.plan.spilled import INLINE_BYTES


def conclude(s: State, step: Step, value: bytes | None) -> None:
    """Conclude the run of a step that has just settled with `value`, if that is all that it waits for."""
    if step.scope or step.status != "succeeded" or value is None or s.meta.rules < TASK_RESULT_RULES:
        return
    run = s.run_of(step)
    block = s.plans[run.plan].plan.root
    if not block.is_task or run.paused:
        return
    if block.outputs != ("dict", (("const", "result"), ("var", f"{s.node_of(step).name}.out"))):
        return
    outputs = b'{"result":%b}' % value
    if len(outputs) <= INLINE_BYTES and not nests_deeper(outputs, MAX_JSON_DEPTH):
        scopes.run_agenda(s)
        scopes.conclude(s, s.scope_of(step), Decision(0, NONE, "outputs", data=outputs))
