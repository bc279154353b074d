"""Finding the paths of unnamed flows (`graft.plan.flow_paths`)."""

from __future__ import annotations

import os
from pathlib import Path

from graft.plan.flow_paths import flow_key
from graft_dsl.declarations import FlowDecl
from graft_dsl.plan_builder import relative_directory
from graft_dsl.reader.files import REPOSITORY_MARKS, ProjectBoundary


def find_flow_paths(root: FlowDecl) -> tuple[tuple[str, str], ...]:
    """Return the `Plan.flow_paths` of a flow and its sub-flows."""
    paths = {}
    flows = [root]
    for flow in flows:
        flows += dict.fromkeys(node.flow for node in flow.nodes() if node.flow is not None and node.flow not in flows)
        if (file := _unnamed_file(flow)) is not None:
            paths[flow_key(relative_directory(flow.base, root.base), flow.name)] = _portable_path(file)
    return tuple(sorted(paths.items()))


def _unnamed_file(flow: FlowDecl) -> Path | None:
    """Return the file of a flow that declares no name. A notebook's cell has none in the flow's directory."""
    base = flow.base.resolve()
    document = getattr(flow.source, "document", None)  # of a Python flow, which always contains a name
    if document is None:
        return None if flow.has_name else base / os.path.basename(flow.source.name)
    file = Path(document.places[()].file)
    file = file.parent.resolve() / file.name
    if ("name",) in document.places or not file.is_relative_to(base) or not os.path.isfile(file):
        return None
    return file


def _portable_path(file: Path) -> str:
    """Return a file's path in its repository, or else with only the name of its directory."""
    project = ProjectBoundary.find(file.parent)
    top = project.directory if project.mark in REPOSITORY_MARKS else file.parent.parent
    return os.fsencode(file.relative_to(top).as_posix()).decode(errors="backslashreplace")
