"""The edits to a flow after its run has started, which a retry ignores.

A retry stops if they have changed a step that it is meant to repair. It reports any other edit.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from shlex import quote
from typing import Final, NoReturn

from attrs import evolve, frozen

from graft.api.bundles import split_base
from graft.api.inspection import RetryEffect
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import GraftError
from graft.formatting import join_names
from graft.plan import Plan, plan_hash
from graft.plan.actions import PythonAction
from graft.plan.apps import split_app_base
from graft.plan.calls import is_async
from graft.plan.codec import has_python_operations
from graft.plan.migration import align_plan, compare_plans
from graft.plan.placement import with_executor
from graft.platform.files import read_file
from graft.reasons import parse_reason
from graft.statuses import BAD, FINAL
from graft.use_cases.explanations.outline import plan_nodes, plan_path, walk_nodes
from graft.use_cases.flows.pinning import project_modules
from graft.use_cases.repairs.changes import bundled_files
from graft.use_cases.repairs.parked import parked_steps
from graft.use_cases.repairs.run_records import off_loop
from graft.use_cases.repairs.upgrade_preview import as_selected
from graft.usercode.by_value.files import is_by_value
from graft.usercode.importer import source_of
from graft.utilities.toml_parser import parse_toml
from graft.worker.cache.imported_modules import target_modules
from graft_dsl import compile_file
from graft_dsl.grammar.names import flow_name

MAX_FLOWS: Final = 50  # files to search for a run's flow

LoadFlow = Callable[[str], Plan]


@frozen
class FlowNotice:
    """The lines that say why a retry does not use the current flow, and the command that does, if there is one."""

    lines: tuple[str, ...]
    command: str = ""
    plan: Plan | None = None  # that of the current flow, if it is known


def _edit_notice(run: RunView, file: str, flow: str, fixed: str = "plan", plan: Plan | None = None) -> FlowNotice:
    """Report that a retry ignores the edit to `file`, and suggest an upgrade to `flow`."""
    command = f"graft upgrade {run.run_id} --to {quote(flow)}"
    problem = f"  {file} has changed, but a retry uses the run's existing {fixed}"
    return FlowNotice((problem, f"    to use the current file: {command}"), command, plan)


async def find_flow_edit(source: RunReader, run: RunView, load: LoadFlow | None) -> FlowNotice | None:
    """Return a notice if the flow of a DAG in a local directory no longer matches its plan."""
    if (file := _flow_file(run)) is None:
        return await describe_python_changes(source, run, load) if load else None
    name = os.path.relpath(file)  # noqa: ASYNC240
    try:
        plan = _compile_toml(run, file)
    except _NeedsImport:
        if load is None or not _is_newer(file, run):
            return None
        plan = await off_loop(lambda: _compile(run, name, load))
    return None if _is_same_plan(run, plan) else _edit_notice(run, name, name, plan=plan)


def refuse_old_definitions(run: RunView, path: str | None, effect: RetryEffect, edit: FlowNotice | None) -> RetryEffect:
    """Add a refusal to the plan of a retry if `edit` has changed a step that has failed, or the one at `path`."""
    if edit is None or edit.plan is None or effect.refusal:
        return effect
    repeated = {*effect.rerun, *effect.reopened}
    failed = (step for step in walk_steps(run.steps) if step.status in BAD and step.path in repeated)
    parked = (step for step in parked_steps(run) if path in (None, step.path))
    paths = {plan_path(step.path) for step in (*failed, *parked)} | {plan_path(path or "")}
    changed = {change.path for change in compare_plans(run.plan, edit.plan) if change.fate in ("changed", "gone")}
    # A setting that leaves a result valid, such as a timeout, may still be the fix of a task.
    current = plan_nodes(edit.plan)
    for name, node in plan_nodes(run.plan).items():
        if name in current and node.action.opens() is None and evolve(current[name], doc=node.doc) != node:
            changed.add(name)
    if not (names := sorted(paths & changed)):
        return effect
    refusal = f"its flow's file has changed {join_names(names)}, but a retry would run the old definition"
    command = f"{edit.command} --from {quote(path)}" if path and run.status in FINAL else edit.command
    return evolve(effect, refusal=refusal, remedy=f"`{command}` uses the new one; to run the old one, add `--force`")


class _NeedsImport(Exception):
    """The plan cannot be compiled without importing user code."""


def _reject_import(name: str, base: Path) -> NoReturn:
    raise _NeedsImport(name)


def _compile_toml(run: RunView, file: Path) -> Plan | None:
    """Return the plan that a run would get from a file, or None if that is invalid. Raises _NeedsImport."""
    if has_python_operations(run.plan):  # That plan depends on annotations in the code.
        raise _NeedsImport
    with suppress(GraftError, OSError):
        # The file of a run that is not strict may be unchanged, although it could start no new run.
        plan = compile_file(file, flows=_reject_import, allow_outside=True, is_strict=False).plan
        return with_executor(as_selected(run, plan), run.plan.executor)
    return None


def _flow_file(run: RunView) -> Path | None:
    """Return the TOML file in the run's directory that defines its flow, or None unless there is exactly one."""
    matches = []
    for file in sorted(Path(run.flow_base).glob("*.toml"))[:MAX_FLOWS]:
        with suppress(OSError, ValueError):
            document = parse_toml(file.read_text("utf-8"))
            default_name = flow_name(file.stem) if "nodes" in document else None
            if document.get("name", default_name) == run.name:
                matches.append(file)
    return matches[0] if len(matches) == 1 else None


def _is_newer(file: Path, run: RunView) -> bool:
    return file.stat().st_ctime * 1000 > run.started_at


async def describe_python_changes(source: RunReader, run: RunView, load: LoadFlow | None = None) -> FlowNotice | None:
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
        return await off_loop(lambda: _describe(run, targets, bundled, load))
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


def _describe(run: RunView, targets: set[str], bundled: dict[str, str], load: LoadFlow | None) -> FlowNotice | None:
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
    edited = [os.path.relpath(module) for module in modules if _is_newer(module, run)]
    # Any other file may be a script that runs the flow when it is imported.
    plan = _compile(run, flow, load) if load and edited and file in task_files else None
    return _edit_notice(run, edited[0], flow, plan=plan) if edited and not _is_same_plan(run, plan) else None


def _flows_in(file: Path, name: str) -> Iterator[str]:
    """Yield the functions in `file` that define a flow called `name`."""
    with suppress(OSError, SyntaxError, ValueError, RecursionError):
        for node in ast.parse(read_file(file)).body:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                for decorator in map(ast.unparse, node.decorator_list):
                    is_named = flow_name(node.name) == name or f"name={name!r}" in decorator
                    if is_named and decorator.partition("(")[0].endswith("flow"):
                        yield node.name


def _compile(run: RunView, flow: str, load: LoadFlow) -> Plan | None:
    """Return the plan that a run would get from a flow, or None if that is invalid. This imports user code."""
    with suppress(GraftError):
        return with_executor(as_selected(run, load(flow)), run.plan.executor)
    return None


def _is_same_plan(run: RunView, plan: Plan | None) -> bool:
    with suppress(GraftError):
        return plan is not None and plan_hash(run.plan) in (plan_hash(plan), plan_hash(align_plan(run.plan, plan)))
    return False
