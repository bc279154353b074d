"""The notices of `graft retry` about a flow that was edited after its run started."""

from __future__ import annotations

import ast
import os
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from shlex import quote

import trio
from attrs import frozen

from graft.api.bundles import split_base
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import GraftError
from graft.plan import plan_hash
from graft.plan.actions import PythonAction
from graft.plan.apps import split_app_base
from graft.plan.calls import is_async
from graft.plan.migration import align_plan
from graft.plan.placement import with_executor
from graft.platform.files import read_file
from graft.reasons import parse_reason
from graft.use_cases.explanations.outline import walk_nodes
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.flows.pinning import project_modules
from graft.use_cases.repairs.changes import MAX_FLOWS, bundled_files, changed_flow
from graft.use_cases.repairs.exclusions import as_selected
from graft.usercode.by_value.files import is_by_value
from graft.usercode.importer import source_of
from graft.worker.cache.imported_modules import target_modules
from graft_dsl.grammar.names import flow_name


@frozen
class FlowNotice:
    """The lines that say why a retry does not use the current flow, and the command that does, if there is one."""

    lines: tuple[str, ...]
    command: str = ""


def _edit_notice(run: RunView, file: str, flow: str, fixed: str = "plan") -> FlowNotice:
    """Report that a retry ignores the edit to `file`, and suggest an upgrade to `flow`."""
    command = f"graft upgrade {run.run_id} --to {quote(flow)}"
    problem = f"  {file} has changed, but a retry uses the run's existing {fixed}"
    return FlowNotice((problem, f"    to use the current file: {command}"), command)


def describe_file_changes(run: RunView) -> FlowNotice | None:
    """Return a notice if the run's flow file no longer matches its plan."""
    file = changed_flow(run)
    return None if file is None else _edit_notice(run, os.path.relpath(file), os.path.relpath(file))


async def describe_python_changes(source: RunReader, run: RunView) -> FlowNotice | None:
    """Return a notice if a retry would not use the current flow. A bundle is compared with the working directory."""
    if split_app_base(run.flow_base) is not None:
        return None  # A retry moves the run of an app to the current release.
    actions = (node.action for _, node, _ in walk_nodes(run.plan, run.plan.root))
    targets = {action.target for action in actions if isinstance(action, PythonAction)}
    if any(map(is_by_value, targets)):
        lines = (
            "  its tasks were sent from a script or notebook, and a retry uses those copies",
            f"    to upgrade it to edited tasks, call `graft.get_run({run.run_id!r}, FLOW).retry()` there",
        )
        return FlowNotice(lines)
    if split_base(run.flow_base) is None and any(map(is_async, run.plan.blocks)):
        return await _describe_pinned(source, run)
    below = run.flow_base.partition("/")[2] or "."
    bundled = {os.path.relpath(file.path, below): file.sha256 for file in await bundled_files(source, run)}  # noqa: ASYNC240
    with suppress(OSError):
        if not trio.lowlevel.in_trio_run():  # `--plan` reads a data directory without an event loop
            return _describe(run, targets, bundled)
        return await trio.to_thread.run_sync(_describe, run, targets, bundled)
    return None


async def _describe_pinned(source: RunReader, run: RunView) -> FlowNotice | None:
    """Report a module that was edited since the run was started or last upgraded, which is when it was pinned."""
    pinned_at = run.started_at
    if run.upgrades:
        events = await source.events(run.run_id)
        pinned_at = max((event.at for event in events if parse_reason(event.reason).kind == "upgraded"), default=0)
    return _describe_edited(run, pinned_at)


def _describe_edited(run: RunView, pinned_at: int) -> FlowNotice | None:
    base, function = Path(run.flow_base), run.plan.root.nodes[-1].action
    with suppress(OSError):
        modules = project_modules(run.plan, base)
        if edited := [module for module in modules if module.stat().st_ctime * 1000 > pinned_at]:
            flow = function.target if is_async(run.plan.root) and isinstance(function, PythonAction) else "FLOW"
            if (file := source_of(flow, base)) is not None and file.parent == base:
                flow = f"{os.path.relpath(file)}:{flow.partition(':')[2]}"
            return _edit_notice(run, os.path.relpath(edited[0]), flow, "code")
    return None


def _describe(run: RunView, targets: set[str], bundled: dict[str, str]) -> FlowNotice | None:
    base = Path.cwd() if split_base(run.flow_base) else Path(run.flow_base)
    task_files = {file for target in targets if (file := source_of(target, base)) and file.is_relative_to(base)}
    files = task_files.union(sorted(base.glob("*.py"))[:MAX_FLOWS])
    matches = [(file, name) for file in files for name in _flows_in(file, run.name)]
    if len(matches := [match for match in matches if match[0] in task_files] or matches) != 1:
        return None
    file, name = matches[0]
    target = f"{'.'.join(file.relative_to(base).with_suffix('').parts)}:{name}"
    flow = f"{os.path.relpath(file)}:{name}" if file.parent == base else target
    modules = target_modules(target, base)
    if split_base(run.flow_base):
        digests = {os.path.relpath(module, base): sha256(read_file(module)).hexdigest() for module in modules}
        edited = [path for path, digest in digests.items() if bundled.get(path, digest) != digest]
        return _edit_notice(run, edited[0], flow, "plan and files") if edited else None
    edited = [os.path.relpath(module) for module in modules if module.stat().st_ctime * 1000 > run.started_at]
    # Any other file may be a script that runs the flow when it is imported.
    if not edited or (file in task_files and _has_same_plan(run, flow)):
        return None
    return _edit_notice(run, edited[0], flow)


def _flows_in(file: Path, name: str) -> Iterator[str]:
    """Yield the functions in `file` that define a flow called `name`."""
    with suppress(OSError, SyntaxError, ValueError, RecursionError):
        for node in ast.parse(read_file(file)).body:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                for decorator in map(ast.unparse, node.decorator_list):
                    is_named = flow_name(node.name) == name or f"name={name!r}" in decorator
                    if is_named and decorator.partition("(")[0].endswith("flow"):
                        yield node.name


def _has_same_plan(run: RunView, flow: str) -> bool:
    try:
        plan = with_executor(as_selected(run, compile_flow(flow, allow_outside=True).plan), run.plan.executor)
        return plan_hash(run.plan) in (plan_hash(plan), plan_hash(align_plan(run.plan, plan)))
    except GraftError:
        return False
