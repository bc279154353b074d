"""Detection of changes since a run: to node definitions and output files.

A result can be reused only if the node that produced it is unchanged.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import frozen

from graft.api.bundles import BundledFile, decode_manifest, split_base
from graft.api.protocol import RunReader
from graft.api.runs import RunView
from graft.errors import GraftError
from graft.plan import Block, Node, Plan
from graft.plan.artifacts import below_scratch, files_in
from graft.plan.migration import definition


@frozen
class FileChange:
    """A changed `file`, relative to the flow's directory, of the task at the path `node`.

    Attributes:
        step: The step that holds the task's result. That is a step around the task if the result was reused.
        verb: What the task does with the file: `reads`, `may read`, `runs`, `writes` or `uses`. Empty for a
            changed definition.
        is_suspicion: True if timestamps suggest the change, but cannot prove it.
        is_recorded: True if a footprint shows the change, and not a timestamp or a bundle.
        is_inconclusive: True if the result may well be right: an output is merely missing, a listed directory has
            other names, or a later step may have made the change.
        is_in_directory: True if the task names a directory that holds the file, and so may never have opened it.
        other_run: The run that is known to have made the change, if any.
    """

    node: str
    step: str
    file: str
    verb: str
    event: str = "has changed"
    is_suspicion: bool = False
    is_recorded: bool = False
    is_inconclusive: bool = False
    is_in_directory: bool = False
    other_run: str = ""

    @classmethod
    def of_definition(cls, node: str) -> FileChange:
        return cls(node, node, "its definition", "", is_recorded=True)

    @property
    def is_certain(self) -> bool:
        return not (self.is_suspicion or self.is_inconclusive)

    @property
    def is_code(self) -> bool:
        return self.verb == "runs"

    @property
    def text(self) -> str:
        """The subject of `event`."""
        if not self.verb:
            return f"the definition of {self.node}"
        return f"{self.file}, which {self.step if '[' in self.step else self.node} {self.verb},"

    @property
    def reason(self) -> str:
        return f"{self.file} {self.event}"


async def bundled_files(source: RunReader, run: RunView) -> Sequence[BundledFile]:
    """Return the files of the run's bundle, if it has one that is still stored."""
    if (bundle := split_base(run.flow_base)) is not None:
        with suppress(GraftError):
            return decode_manifest(b"".join([chunk async for chunk in source.file(bundle[0])]))
    return ()


def changed_nodes(old: Plan, new: Plan, names: Iterable[str]) -> list[str]:
    """Return the root nodes among `names` whose definitions differ, including their nested nodes."""
    before, after = ({node.name: node for node in plan.root.nodes} for plan in (old, new))
    return [name for name in names if definition(old, before[name]) != definition(new, after[name])]


def changed_results(plan: Plan, node: Node, base: Path, value: Any) -> Iterator[tuple[str, str]]:
    """Yield (path, problem) for each file in a root node's result that has been modified or deleted."""
    directories = [base / directory for directory in dict.fromkeys(_output_directories(plan, plan.root, node))]
    for record in files_in(value) if directories else ():
        if below_scratch(record["path"]) is not None:  # only the stored copy outlives its run
            continue
        files = [file for directory in directories if (file := directory / record["path"]).is_file()]
        if not files:
            yield record["path"], "no longer exists"
        elif not any(_is_same(file, record) for file in files):
            yield record["path"], "has changed"


def _output_directories(plan: Plan, block: Block, node: Node) -> Iterator[str]:
    """Yield the flow directory of `node` and of each nested node that outputs files."""
    if (index := node.action.opens()) is not None:
        inner = plan.blocks[index]
        for child in inner.nodes:
            yield from _output_directories(plan, inner, child)
    elif getattr(node.action, "output", "") in ("file", "files"):
        yield block.directory


def _is_same(file: Path, record: dict[str, Any]) -> bool:
    try:
        if file.stat().st_size != record["size"]:
            return False
        with file.open("rb") as content:
            return bool(hashlib.file_digest(content, "sha256").hexdigest() == record["sha256"])
    except OSError:
        return False
