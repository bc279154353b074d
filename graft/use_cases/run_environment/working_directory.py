"""The warning for a run whose Python steps and commands work in different directories.

Unless a run is bundled, its Python steps work in the directory that it was started from. Commands and `file:` keys use
the flow's. Programs rely on both, so neither can change.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path

from graft.plan import Plan
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.plan.records import FILES
from graft.use_cases.run_environment.changes import remaining_tasks


def directory_users(plan: Plan) -> dict[str, str]:
    """Describe what uses a flow's directory, for each flow that also has Python steps. The keys are the directories."""
    tasks = remaining_tasks(plan)
    descriptions = {}
    for flow in dict.fromkeys(flow for node, flow in tasks if isinstance(node.action, PythonAction)):
        nodes = [node for node, other in tasks if other == flow]
        keys = (part for node in nodes if node.cache for part in node.cache.key if isinstance(part, str))
        users = {
            "commands": any(isinstance(node.action, RunAction | ExecAction) and not node.action.cwd for node in nodes),
            "`file:` cache keys": any(part.startswith(FILES) for part in keys),
        }
        if names := [name for name, is_used in users.items() if is_used]:
            descriptions[flow] = " and ".join(names)
    return descriptions


def directory_warnings(
    users: dict[str, str], base: Path, directory: Path | None, fix: Callable[[Path], str]
) -> Iterator[str]:
    """Yield a warning for each flow in `directory_users(plan)` whose steps would not see each other's files.

    Python steps run in `directory`, or in the server's if it is None. `fix` says how to start the run in another one.
    """
    for flow, description in users.items():
        if (own := Path(os.path.realpath(base / flow))) != directory:
            advice = fix(own) if own == base.resolve() else "locate this sub-flow's files with `Path(__file__).parent`"
            yield (
                f"Python steps run in {directory or 'the working directory of the server'}, but {description} "
                f"use the flow's directory, {own}. To make relative paths agree, {advice}"
            )
