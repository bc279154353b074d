"""How a failure or a missing answer blocks the nodes behind it, at any distance.

A join rule sees only how many dependencies were skipped (`graft.plan.joins`). A skip by `when` must merge with the
other branch, but a skip that a failure caused must not, so each node also passes its `Blockers` along its edges.

A caught failure is identified by the number of its `catch` target, and a wait that has expired by `expiry_of`. The
handlers of that are the nodes that read the wait's `out` or `status`. A node behind both a blocker and its handler
merges the two paths, and so is not blocked.

The engine applies this to what has happened. The compiler and the check of upgrades apply it to what may happen.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from graft.plan.actions import WaitAction
from graft.plan.partial_runs import names_read
from graft.plan.records import Block, Node, Plan

UNHANDLED: Final = -1
"""The blocker that nothing lifts: a cancellation, or a failure that no `catch` has matched."""


def expiry_of(wait: int) -> int:
    """Return the blocker for the expiry of a wait. It is below `UNHANDLED`, since the wait may be a `catch` target."""
    return UNHANDLED - 1 - wait


class Blockers(NamedTuple):
    """The upstream outcomes that have reached a node. Each field is sorted."""

    direct: tuple[int, ...] = ()  # of its own dependencies, which no handler lifts for this node
    inherited: tuple[int, ...] = ()  # those that have got one of its dependencies skipped
    handled: tuple[int, ...] = ()  # those whose handler it is, or follows

    def merged(self, other: Blockers) -> Blockers:
        """Return the blockers of two edges together."""
        return Blockers(*map(_union, self, other, strict=False))

    def active(self, read_waits: Collection[int] = ()) -> set[int]:
        """Return those that block a node, which reads the `out` or the `status` of the `read_waits`."""
        return {*self.inherited}.difference(self.handled, map(expiry_of, read_waits)).union(self.direct)

    @property
    def is_final(self) -> bool:
        """True if the node is blocked, with everything behind it, however its other dependencies end."""
        return UNHANDLED in self.direct or UNHANDLED in self.inherited

    def after_start(self, read_waits: Iterable[int] = (), handler: int | None = None) -> Blockers:
        """Return what a node passes on if its join rule is met. `handler` is its number, if it is a `catch` target."""
        own = [*map(expiry_of, read_waits), *([] if handler is None else [handler])]
        return Blockers(handled=_union(self.handled, tuple(sorted(own))))

    def after_skip(self) -> Blockers:
        """Return what a node passes on if its join rule skips it."""
        handled = tuple(blocker for blocker in self.handled if blocker not in self.direct)
        return Blockers(inherited=_union(self.inherited, self.direct), handled=handled)


NO_BLOCKERS: Final = Blockers()


def of_expired_wait(wait: int, *, is_read: bool, is_approval: bool) -> Blockers:
    """Return what a wait that has expired with `on_timeout = "skip"` passes to a node that needs it.

    A node that reads the wait is not blocked, but may be skipped for lack of its result. For a signal, that is an
    optional branch. For an approval, it must not open the way to the nodes behind it.
    """
    if not is_read:
        return Blockers(direct=(expiry_of(wait),))
    return Blockers(inherited=(expiry_of(wait),)) if is_approval else NO_BLOCKERS


def is_approval(node: Node) -> bool:
    return isinstance(node.action, WaitAction) and node.action.what == "approval"


def may_expire(node: Node) -> bool:
    """Return whether a node is a wait that its timeout skips. Expired items of a map of signals are optional."""
    is_skipped = isinstance(node.action, WaitAction) and node.action.on_timeout == "skip"
    return is_skipped and (node.for_each is None or is_approval(node))


def _outcome_variables(wait: Node) -> set[str]:
    """Return the variables that show whether a wait has expired. The status of a map does not."""
    return {f"{wait.name}.out"} if wait.for_each is not None else {f"{wait.name}.out", f"{wait.name}.status"}


def read_waits(plan: Plan, block: Block, numbers: Mapping[str, int]) -> dict[int, tuple[int, ...]]:
    """Return, for each node that has any, the waits that may expire and whose outcome it reads."""
    nodes = (*block.nodes, *block.finals)
    waits = {node.name: _outcome_variables(node) for node in nodes if may_expire(node)}
    found = {}
    for node in nodes if waits else ():
        sources = sorted(waits.keys() & {*node.needs, *node.after})
        variables = names_read(plan, node) if sources else set()
        if read := tuple(numbers[name] for name in sources if waits[name] & variables):
            found[numbers[node.name]] = read
    return found


def _union(first: tuple[int, ...], second: tuple[int, ...]) -> tuple[int, ...]:
    if not (first and second):
        return first or second
    return tuple(sorted({*first, *second}))
