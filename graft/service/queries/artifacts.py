"""A run's artifacts: stored files in step results, and files matched by `artifacts` patterns."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from graft.api.runs import ArtifactView
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import level_in
from graft.engine.records import Run, Step
from graft.plan.artifacts import MODE, files_in, is_stored, mode_of, stored_hashes


def list_artifacts(view: StateView, values: Values, paths: Paths, run: Run) -> Iterator[ArtifactView]:
    """Yield the distinct artifacts of each step."""
    for step in view.steps_of(run.no):
        yield from step_artifacts(view, values, paths, step)


def step_artifacts(view: StateView, values: Values, paths: Paths, step: Step) -> Iterator[ArtifactView]:
    key = (step.run, step.scope, step.ordinal)
    texts = [view.artifacts(*key)] if step.artifacts else []
    if step.status == "succeeded" and step.out and _is_leaf(values, paths, step):
        texts.append(view.out(*key))
    files = [file for text in texts if text and stored_hashes(text) for file in files_in(msgspec.json.decode(text))]
    for file in {(file["path"], file["sha256"]): file for file in files if is_stored(file)}.values():
        mode = mode_of(file) if MODE in file else None
        yield ArtifactView(paths.path(*key), file["path"], file["size"], file["sha256"], mode)


def _is_leaf(values: Values, paths: Paths, step: Step) -> bool:
    """Return whether the step produces its own result, unlike a map or a group."""
    scope = values.scope(step.run, step.scope)
    node = paths.node(scope, step.ordinal)
    return node.action.is_task and node.layer(level_in(scope, node)) is None
