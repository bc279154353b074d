"""A check that a reused result does not hide a `Decimal` from an expression that the edited flow adds.

The worker checks a result against the expressions of the plan that it runs (`graft.worker.python.result_checks`).
`--from`, `--only` and `graft upgrade` pass the stored result to another plan, when its Python type is no longer known.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import UsageError
from graft.expressions.dataflow import NO_DATAFLOW, PlanDataflow, StepDataflow
from graft.plan import Plan
from graft.plan.actions import PythonAction
from graft.plan.signature import Signature
from graft.use_cases.explanations.outline import plan_path, walk_nodes
from graft.usercode.forked_resolver import ForkedResolver
from graft.worker.python.result_checks import hidden_decimal_use, uses_in_tasks, with_decimals


async def check_reused_types(
    source: RunReader, run: RunView, plan: Plan, base: Path | None, reused: Collection[str], override: str
) -> None:
    """Raise UsageError if `plan` may misread a result in the `reused` nodes. The option `override` accepts it.

    Without a `base`, no user code is imported, and every result counts as unannotated.
    """
    unchecked = _added_uses(run.plan, plan)
    with ForkedResolver() as apart:
        signature = partial(apart, base=str(base)) if base else _unannotated
        for step in walk_steps(run.steps) if unchecked else ():
            path = plan_path(step.path)
            node = next((node for node in reused if f"{path}/".startswith(f"{node}/")), None)
            if node is None or path not in unchecked or step.status != "succeeded" or step.children:
                continue
            stored, (target, added) = await source.output(run.run_id, step.path), unchecked[path]
            if with_decimals(stored) == stored:
                continue
            with suppress(LookupError):  # the module cannot be imported here
                uses = (*added.result_uses, *uses_in_tasks(added.handoffs, signature))
                if use := hidden_decimal_use(stored, signature(target).python_returns, uses):
                    raise UsageError(
                        f"the result of {step.path} in run {run.run_id} may hold a Decimal, "
                        f"which `{use.expression}` would read as a string",
                        hint=f"annotate the result of {target}; or, if it is a string: {override.format(node=node)}",
                    )


def _unannotated(target: str) -> Signature:
    return Signature((), None)


def _added_uses(old: Plan, new: Plan) -> dict[str, tuple[str, StepDataflow]]:
    """Return the target and the new uses of each Python node that has some, by its path."""
    before, after = PlanDataflow(old), PlanDataflow(new)
    checked = {path: before.of(node.action) for path, node, _ in walk_nodes(old, old.root)}
    added = {}
    for path, node, _ in walk_nodes(new, new.root):
        now, earlier = after.of(node.action), checked.get(path, NO_DATAFLOW)
        known = {(use.path, use.operation) for use in earlier.result_uses}
        uses = tuple(use for use in now.result_uses if (use.path, use.operation) not in known)
        handoffs = tuple(handoff for handoff in now.handoffs if handoff not in earlier.handoffs)
        if isinstance(node.action, PythonAction) and (uses or handoffs):
            added[path] = node.action.target, StepDataflow(uses, handoffs=handoffs)
    return added
