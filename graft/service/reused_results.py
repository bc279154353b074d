"""The check that a retry or an upgrade keeps no reused result that another run has undone."""

from collections.abc import Iterable
from contextlib import aclosing, suppress

import trio

from graft.api.run_query import RunQuery
from graft.api.undone_results import ReuseCheck
from graft.engine.graph import BlockGraph
from graft.errors import RunConflict, UnknownRun
from graft.service.queries.history import RunReader
from graft.statuses import FINAL, REUSED


async def check_reused_results(runs: RunReader, run_id: str, root: BlockGraph, rerun: Iterable[str]) -> None:
    """Raise RunConflict if the run would keep an undone result. `rerun` has the paths that run again anyway."""
    if not root.undoable:
        return
    view, paths = runs.run_view(run_id), set(rerun)
    if view.status in FINAL:
        paths.update(step.path for step in view.steps if step.status != "succeeded" and not step.children)
    followers = root.descendants({root.ordinals[path] for path in paths if path in root.ordinals})
    paths.update(root.nodes[ordinal].name for ordinal in followers)
    retained = (step for top in view.steps if top.path not in paths for step in (top, *top.children))
    check = ReuseCheck(view, (step for step in retained if step.reason == REUSED and step.path not in paths))
    if not check.is_needed:
        return
    async with aclosing(runs.search(RunQuery(name=view.name), now=0)) as candidates:
        async for _, other in candidates:
            await trio.lowlevel.checkpoint()
            with suppress(UnknownRun):  # removed meanwhile
                if not (other and check.concerns(other)):
                    continue
                if shared := check.shared_with(runs.run_view(other.run_id, brief=True)):
                    check.read(runs.events(other.run_id), shared)
    for path, undoer in check.undone():
        raise RunConflict(
            f"run {run_id} reuses the result of {path}, but {path} was undone in run {undoer}",
            hint=f"run it again with `graft retry {run_id} --from {path.partition('[')[0]}`, or start a new run",
        )
