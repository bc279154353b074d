"""Selection of the modules that a local run pins (`graft.usercode.pinned_code`)."""

from __future__ import annotations

import os
from pathlib import Path

from graft.plan import Plan
from graft.plan.actions import PythonAction
from graft.plan.migration import nodes_of
from graft.usercode.source_tracking import is_project_code
from graft.worker.cache.imported_modules import target_modules


def project_modules(plan: Plan, base: Path) -> list[Path]:
    """Return the project's source files that the plan's functions import, even lazily. Raises OSError.

    An async flow's tasks are not in its plan, but the module of its function imports them.
    """
    targets = {
        (step.action.target, Path(os.path.normpath(base.resolve() / block.directory)))
        for block in plan.blocks
        for node in (*nodes_of(block), *(plan.hooks if block is plan.root else ()))
        for step in (node, node.check, node.undo)
        if step is not None and isinstance(step.action, PythonAction)
    }
    files = {file for target, directory in targets for file in target_modules(target, directory)}
    return sorted(file for file in files if file.suffix == ".py" and is_project_code(str(file)))
