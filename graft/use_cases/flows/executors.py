"""The choice of an executor for a whole run, and checks of the executors and cluster pools that a flow names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from graft.errors import InvalidConfig, NoQuorum, RunConflict, UnknownRun, UsageError
from graft.plan import Node, Plan
from graft.plan.placement import EXECUTOR_NAME, external_executors, with_executor
from graft.plan.pools import CLUSTER_PREFIX, describe_undeclared_pool, has_prefix

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.api.runs import RunView

EXECUTOR_VARIABLE: Final = "GRAFT_EXECUTOR"


def choose_executor(plan: Plan, executor: object) -> Plan:
    """Apply the value of `--executor`, if any. Raises UsageError."""
    if executor is None or executor == "":
        return plan
    if isinstance(executor, str) and EXECUTOR_NAME.fullmatch(executor):
        return with_executor(plan, executor)
    from graft.config.executors import DASK_ADDRESS

    if isinstance(executor, str) and DASK_ADDRESS.fullmatch(executor):
        return with_executor(plan, executor)
    # The value is not shown, because an address may contain a password.
    raise UsageError(
        "invalid executor: expected a name or dask://HOST:PORT",
        hint="for any other address, define `[executors.NAME]` in graft.toml",
    )


async def with_run_executor(service: Service, run_id: str, plan: Plan) -> Plan:
    """Give `plan` the executor of the run with this id, if there is one. Raises RunConflict if it has another."""
    try:
        run = await service.get(run_id, brief=True)
    except NoQuorum, UnknownRun:
        return plan
    check_same_executor(run, plan)
    return with_executor(plan, run.plan.executor)


def check_same_executor(run: RunView, plan: Plan) -> None:
    """Raise RunConflict if a repeated start requests another executor than the run has."""
    if plan.executor not in ("", run.plan.executor):
        raise RunConflict(
            f"run {run.run_id} already exists, and was not started on the executor {plan.executor}",
            hint=f"choose another id, or use `graft upgrade {run.run_id} --to FLOW --executor {plan.executor}`",
        )


def executor_warnings(plan: Plan, project: Path) -> Iterator[str]:
    """Describe the executors that the project does not define correctly. A cluster may still define them."""
    for name, node in external_executors(plan).items():
        from graft.executors.definitions import find_executor

        try:
            find_executor(name, project=project)
        except InvalidConfig as error:
            yield f"`{node}` cannot run from this project: {error}"


def diagnose_executors(project: Path) -> dict[str, str]:
    """Map each executor of the project to its problem, or to "". Raises InvalidConfig if a file is unreadable."""
    from graft.executors.definitions import find_executor, project_executors

    problems = dict.fromkeys(project_executors(project), "")
    for name in problems:
        try:
            find_executor(name, project=project).check()
        except InvalidConfig as error:
            problems[name] = str(error)
    return problems


async def undeclared_pool_warnings(service: Service, plan: Plan) -> list[str]:
    """Return a warning for each pool that would be unlimited. Only a plan that uses cluster pools costs a request."""
    nodes = [node for block in plan.blocks for node in (*block.nodes, *block.finals)]
    used = sorted(set(_cluster_pools((*nodes, *plan.hooks))))
    if not used:
        return []
    declared = [view.name for view in await service.resources() if view.kind == "pool"]
    return list(filter(None, (describe_undeclared_pool(f"the flow {plan.name}", pool, declared) for pool in used)))


def _cluster_pools(nodes: Iterable[Node | None]) -> Iterator[str]:
    for node in filter(None, nodes):
        yield from (name for name, _ in node.uses if has_prefix(name, CLUSTER_PREFIX))
        yield from _cluster_pools((node.check, node.undo))
