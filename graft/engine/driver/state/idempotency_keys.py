"""Idempotency keys that steps pass to external services.

All attempts of a step share one key, even across retries of the run, because the effect may still exist. Once a step is
undone, it and its undo get a new key, such as `order-1:charge~2`. Otherwise a service would return the refunded payment
and ignore the next refund. The number of undos is read from the run's history.

A map item's key has its label instead of its position (`reassigned_keys`). A run that has started over in its third
generation adds `~g3` to all its keys.

After a restore, an operator may choose new keys for the further calls of an async flow. They end like `~r5f3a9c01`
(`graft.engine.operations.key_choice`).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.records import Run
from graft.ids import KEYED_METHODS, StepKey, header_key
from graft.plan import Node
from graft.plan.actions import HttpAction
from graft.plan.undo_blocks import undone_path
from graft.utilities.caches import LruCache

CACHED_RUNS = 256


class IdempotencyKeys:
    def __init__(self, view: StateView, values: Values, paths: Paths) -> None:
        self._view, self._values, self._paths = view, values, paths
        self._undone = LruCache[tuple[int, int], Counter[str]](CACHED_RUNS)  # by run and generation

    def for_step(self, run: Run, step: StepKey, path: str, node: Node) -> str:
        """Return the key of the step at `path`, based on that or on the key that it was added with."""
        labelled = self._labelled(run, step, path)
        key = node.key
        if key and (item := re.search(r"\[[^/]*$", labelled)) is not None:
            key += item[0]
        key = (key or f"{run.id}:{labelled}") + self._suffix(run, path) + self._undo_suffix(run, labelled)
        if isinstance(node.action, HttpAction) and node.action.method in KEYED_METHODS:
            return header_key(key)  # its check and undo must see the key that the server saw
        return key

    def for_subject(self, run: Run, step: StepKey) -> str:
        """Return the key of the step that `step` undoes or checks."""
        subject = self._paths.subject(*step)
        return self.for_step(run, subject, self._paths.path(*subject), self._paths.node_at(*subject))

    def for_undo(self, run: Run, step: StepKey, undoes_key: str) -> str:
        """Return the key of an undo step that reverses the effect with `undoes_key`."""
        path = self._paths.path(*step)
        variants = self._paths.labelled_paths(*step) if run.generation > 1 and "[" in path else [path]
        # A position may have to undo the effects of several items, and each undo has the label of its item.
        matches = (variant for variant in variants if undoes_key.startswith(f"{run.id}:{undone_path(variant)}"))
        labelled = next(matches, variants[0])
        suffix = self._suffix(run, undone_path(path) or path)
        return f"{run.id}:{labelled}{suffix}{self._undo_suffix(run, undone_path(labelled) or labelled)}"

    def for_peer_call(self, run: Run, step: StepKey) -> str:
        """Return the key of a call to another run, which no undo reverses."""
        path = self._paths.path(*step)
        return f"{run.id}:{self._labelled(run, step, path)}{self._suffix(run, path)}"

    def _labelled(self, run: Run, step: StepKey, path: str) -> str:
        return self._paths.labelled_path(*step) if run.generation > 1 and "[" in path else path

    def _suffix(self, run: Run, path: str) -> str:
        restart = f"~g{run.first_generation}" if run.first_generation > 1 else ""
        return restart + self._call_suffix(run, path)

    def _call_suffix(self, run: Run, path: str) -> str:
        """Return the suffix of the innermost call of an async flow that is, or contains, the step at `path`."""
        if not run.key_suffix:
            return ""
        for ancestor in _with_ancestors(path):
            key = self._paths.resolve(run.no, ancestor)
            journal = None if key is None else self._values.journal(self._values.scope(run.no, key[1]))
            if key is not None and journal is not None and key[2] in journal.calls:
                return journal.calls[key[2]].key_suffix
        return ""

    def _undo_suffix(self, run: Run, path: str) -> str:
        """Return the `~N` suffix for a step that was undone before, or ""."""
        if run.generation == 1 or not self._values.plan(run.no).blocks[0].undoable:
            return ""
        undone = self._undone.get((run.no, run.generation))
        if undone is None:
            undone = self._undone.put((run.no, run.generation), self._count_undos(run))
        times = sum(undone[ancestor] for ancestor in _with_ancestors(path))
        return f"~{times + 1}" if times else ""

    def _count_undos(self, run: Run) -> Counter[str]:
        """Count the completed undos by labelled path. A sub-flow counts only if it was undone as a whole."""
        succeeded, scopes = Counter[str](), set[str]()
        for undo, has_succeeded in self._values.undo_events(run):
            for path in filter(None, map(undone_path, self._paths.labelled_paths(*undo))):
                succeeded[path] += has_succeeded
                scopes.update(ancestor for ancestor in _with_ancestors(path) if ancestor != path)
        return Counter({path: times for path, times in succeeded.items() if path not in scopes})


def _with_ancestors(path: str) -> Iterator[str]:
    """Yield a path and its ancestors: `pick[1]/pack`, `pick[1]`, `pick`."""
    yield path
    while (end := max(path.rfind("/"), path.rfind("["))) > 0:
        path = path[:end]
        yield path
