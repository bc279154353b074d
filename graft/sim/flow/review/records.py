"""The observations on which a review rests, and the remarks in which it results."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from attrs import Factory, frozen

UNREPEATABLE: Final = "unrepeatable"  # the rule of the tips about what would be a finding if it recurred

FLOW_FUNCTION: Final = "flow_function"  # the rule of the tips that repeat a worker's warnings about an async flow


class Item(NamedTuple):
    """A row, line, file or request, and the part of the state that holds it, such as `shop.db:sales`."""

    part: str
    text: str


State = Counter[Item]


@frozen
class Change:
    """The difference that the real code of a step has made. An update removes one item and adds another.

    Attributes:
        before: The state in which it started.
        added: The items that it has added.
        removed: The items that it has removed.
        is_shared: Other steps ran at the same time, and this includes their changes.
        has_returned: All its attempts have returned, so it left no partial work.
        has_raised: Its last attempt has raised an exception.
        uses_fake: It is an undo, and has also changed something in memory, which a snapshot may not show.
    """

    before: State
    added: State
    removed: State
    is_shared: bool = False
    has_returned: bool = True
    has_raised: bool = False
    uses_fake: bool = False

    @property
    def parts(self) -> set[str]:
        return {item.part for item in (*self.added, *self.removed)}

    def remaining(self, state: State) -> list[Item]:
        """Return the items that are still added or removed in a later state."""
        added = [item for item in self.added if state[item] > self.before[item]]
        # The old version of an updated item stays away when a later step updates it again.
        updated = {item.part for item in self.added}
        removed = [item for item in self.removed if item.part not in updated and state[item] < self.before[item]]
        return added + removed

    def reverses(self, earlier: Change) -> bool:
        """Return whether this removes an item that an earlier change has added, or restores one that it removed."""
        return bool(self.removed & earlier.added or self.added & earlier.removed)


@frozen
class StateHistory:
    """The changes of a run's real steps, by path and in order, and the state in which the run has ended."""

    changes: Mapping[str, Change] = Factory(dict)
    final: State = Factory(Counter)


class Handler(NamedTuple):
    """The block of an async flow that has awaited a step.

    Attributes:
        keyword: `finally`, `except` or `__aexit__`.
        is_cleanup: False for an `except` block that lets the flow continue, and so may hold a fallback.
        follows: The path of the step that was awaited just before its `try` or the body of its `with`, or "".
    """

    keyword: str
    is_cleanup: bool
    follows: str


@frozen
class AwaitedStep:
    """A step that an async flow has awaited.

    Attributes:
        run: The id of its run.
        path: Its path, or "" if it was cancelled before it became a step.
        name: The name of its task.
        location: The source line of the call.
        does_work: False for a timer, and for a wait for a message or another run.
        handler: The innermost block that makes it cleanup, or else the innermost `except` block.
        is_stopped: The cancellation of its whole flow has reached it.
    """

    run: str
    path: str
    name: str
    location: str
    does_work: bool
    handler: Handler | None
    is_stopped: bool


class Tip(NamedTuple):
    """An observation that deserves advice by itself. Those with the same rule and step are duplicates.

    One race shows in several steps, and one step can have several races. So `race` identifies a race by its outcome.
    """

    rule: str
    step: str
    message: str
    fix: str
    location: str
    race: str = ""


Evidence = Literal["reversal", "record", "block", "wait"]
"""The reason to believe that one step compensates another.

It was seen to make a `reversal` of the other's change, or to add a `record` about it in an error handler. Or their
effects were not visible, but it is in a cleanup `block` that follows the other, or only a `wait` separates them.
"""


class Compensation(NamedTuple):
    """A step that the flow's own code calls to compensate an earlier one, both by name."""

    step: str
    by: str
    evidence: Evidence


Ending = Literal["failure", "late_error", "cancellation", "success"]


class Leftover(NamedTuple):
    """The effect of a step without an `undo` that remains at the end of a run.

    Attributes:
        step: The step's name.
        location: The source line of its call.
        ending: What has set the run's course. `late_error` is a failure of the step itself.
        cause: The same in words.
        example: An item that remains, or "" if the effect is not visible.
        done: The steps of the run that have taken effect.
        later: Those that have done so after it.
        failed: Those that have failed.
        has_succeeded: False if the step has failed or was cancelled after its effect.
        overtaken_by: The cleanup steps that took effect before it, if the trial has delayed it for that purpose.
    """

    step: str
    location: str
    ending: Ending
    cause: str
    example: str
    done: frozenset[str]
    later: frozenset[str]
    failed: frozenset[str]
    has_succeeded: bool
    overtaken_by: frozenset[str]


Remark = Tip | Compensation | Leftover
"""The result of a review. A `Leftover` becomes advice if some run shows a `Compensation` for its step."""
