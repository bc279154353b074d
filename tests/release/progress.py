"""The stored results of the stages, and the decision which of them still hold.

Each stage has a log with a line of JSON per result, to which pytest's workers append as they finish a file. A result
names the tree that it was obtained on, and is always compared with that tree, so small changes add up.
"""

from __future__ import annotations

import hashlib
import json
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from tests.release.changes import EVERYTHING, Tree, is_within

DIRECTORY = ".nox/release-progress"
WHOLE_STAGE = "*"
# The rules in `affected.toml` are good enough for a few fixes, and no digest covers the machine or its servers.
MAX_CHANGED_FILES = 50
MAX_AGE_DAYS = 3


@dataclass
class Result:
    """The outcome of a test file, or of a stage's command if `path` is `WHOLE_STAGE`."""

    path: str
    tree_id: str
    verdict: str = "passed"  # The others are "failed", "skipped" for a file, and "unfinished" for a stage.
    tests: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0  # This is measured only for stages.
    # These are the seeds that sweeps ran, and the reasons for skips.
    notes: list[str] = field(default_factory=list)
    timestamp: float = field(default_factory=time.time)


class Log:
    """The results of one stage."""

    def __init__(self, file: Path) -> None:
        self.file = file

    def read(self) -> dict[str, Result]:
        """Return the latest result for each path."""
        results = {}
        with suppress(FileNotFoundError):
            for line in self.file.read_text().splitlines():
                with suppress(json.JSONDecodeError):  # A kill can cut a line short.
                    result = Result(**json.loads(line))
                    results[result.path] = result
        return results

    def append(self, result: Result) -> None:
        with self.file.open("ab", buffering=0) as file:
            file.write(_encode(result))

    def replace(self, results: list[Result]) -> None:
        draft = self.file.with_suffix(".new")
        draft.write_bytes(b"".join(map(_encode, results)))
        draft.replace(self.file)


class Progress:
    """The stored results, compared with the working tree as it is when this object is made."""

    def __init__(self, root: Path) -> None:
        self._directory = root / DIRECTORY
        self._tree = Tree(root)
        self._comparisons: dict[str, tuple[set[str], set[str]]] = {}
        content = json.dumps(self._tree.digests).encode()
        self.tree_id = hashlib.sha256(content).hexdigest()[:16]
        file = self._tree_file(self.tree_id)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.with_suffix(".new").write_bytes(content)
        file.with_suffix(".new").replace(file)

    def open_log(self, stage_name: str) -> Log:
        return Log(self._directory / f"{stage_name}.jsonl")

    def list_changes(self, result: Result) -> set[str]:
        """Return the files that have changed since a result was obtained."""
        return self._compare(result.tree_id)[0]

    def explain_staleness(self, result: Result, inputs: tuple[str, ...]) -> str:
        """Return why a result that depends on the paths in `inputs` no longer holds, or an empty string."""
        if time.time() - result.timestamp > MAX_AGE_DAYS * 86_400:
            return f"older than {MAX_AGE_DAYS} days"
        changed, affected = self._compare(result.tree_id)
        if len(changed) > MAX_CHANGED_FILES:
            return f"{len(changed)} files have changed"
        if EVERYTHING in affected:
            return "a change affects everything"
        if any(is_within(path, affected) for path in inputs) or any(is_within(path, inputs) for path in affected):
            return "affected by a change"
        return ""

    def _compare(self, tree_id: str) -> tuple[set[str], set[str]]:
        if tree_id not in self._comparisons:
            changed = self._tree.list_changes(json.loads(self._tree_file(tree_id).read_text()))
            self._comparisons[tree_id] = (changed, self._tree.list_affected(changed))
        return self._comparisons[tree_id]

    def _tree_file(self, tree_id: str) -> Path:
        return self._directory / "trees" / f"{tree_id}.json"


def _encode(result: Result) -> bytes:
    return json.dumps(asdict(result)).encode() + b"\n"
