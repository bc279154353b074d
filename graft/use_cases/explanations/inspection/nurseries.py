"""The graph of an async flow's calls, with its nurseries as boxes.

An edge leads from a call to one that its branch made next. Drawings have edges only between siblings, so an edge that
crosses the border of a nursery ends at that border.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, Protocol

from attrs import define, field

from graft.api.runs import CallView
from graft.statuses import BAD, FINAL

NURSERY: Final = "nursery"  # in place of a node's kind


class Member(Protocol):
    """The fields of a `StepView` that place it in the graph."""

    @property
    def path(self) -> str: ...
    @property
    def status(self) -> str: ...
    @property
    def call(self) -> CallView | None: ...


@define(eq=False)
class Nursery[S: Member]:
    """The steps of a nursery, a task group or `.map()`, or those of a whole scope.

    Attributes:
        path: A key such as `crawl/#2`, which no step has.
        line: The source location that opened it.
        members: In the order of their first calls.
        edges: The paths of members. They follow that order, so they form no cycle.
    """

    path: str
    line: str = ""
    members: list[S | Nursery[S]] = field(factory=list)
    edges: dict[tuple[str, str], None] = field(factory=dict)

    def steps(self) -> Iterator[S]:
        for member in self.members:
            yield from member.steps() if isinstance(member, Nursery) else (member,)

    @property
    def status(self) -> str:
        """The status that stands for its steps so far. It is not recorded, and ignores which failures were handled."""
        statuses = {step.status for step in self.steps()}
        if live := statuses - FINAL:
            return "waiting" if live == {"waiting"} else "running"
        return "failed" if statuses & BAD else "succeeded" if "succeeded" in statuses else "cancelled"


def nest[S: Member](scope: str, steps: Iterable[S]) -> Nursery[S]:
    """Group the steps of the scope at the path `scope` by nursery. Steps other than calls stay at the top."""
    top, nurseries = Nursery[S](scope), dict[str, Nursery[S]]()
    chains: dict[str, list[S | Nursery[S]]] = {}  # by step: the members that contain it, outermost first
    order: dict[str, int] = {}
    for step in steps:
        parent = top
        chain: list[S | Nursery[S]] = []
        for label in step.call.nurseries if step.call else ():
            if label not in nurseries:
                line, _, number = label.rpartition("#")
                nurseries[label] = Nursery(f"{scope}/#{number}".lstrip("/"), line)
                parent.members.append(nurseries[label])
                order[nurseries[label].path] = len(order)
            chain.append(parent := nurseries[label])
        parent.members.append(step)
        chains[step.path], order[step.path] = [*chain, step], len(order)
        for source in step.call.after if step.call else ():
            _connect(top, chains.get(source, []), chains[step.path], order)
    return top


def _connect[S: Member](
    parent: Nursery[S], sources: list[S | Nursery[S]], targets: list[S | Nursery[S]], order: dict[str, int]
) -> None:
    """Add an edge to the innermost nursery that contains both of its ends."""
    for source, target in zip(sources, targets, strict=False):
        if source is not target or not isinstance(source, Nursery):
            if order[source.path] < order[target.path]:
                parent.edges[source.path, target.path] = None
            return
        parent = source
