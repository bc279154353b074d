"""Client histories: register operations with their invocation and response times.

An operation without a response is pending, and may take effect at any later time or never. Definitely rejected
operations are omitted.

Retries of a write share its id and count as one operation, from the first invocation to the first response. Different
responses for one id are a violation.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from attrs import evolve, frozen

Kind = Literal["read", "write", "cas"]
Value = str | int | bool | None


@frozen(slots=True)
class Operation:
    """A client operation, or one attempt at it.

    `result` is the value of a read, True for a write, or the success of a compare-and-set. It is meaningless while
    `returned` is None. Only the order of times matters, and `invoked < returned`.
    """

    id: str
    client: int
    key: str
    kind: Kind
    invoked: int
    returned: int | None = None
    value: Value = None  # the value to write
    expected: Value = None  # the precondition of a compare-and-set
    result: Value = None

    def __str__(self) -> str:
        call = {
            "read": f"read {self.key}",
            "write": f"write {self.key}={self.value}",
            "cas": f"cas {self.key}: {self.expected} -> {self.value}",
        }[self.kind]
        end = "…" if self.returned is None else f"{self.returned} = {self.result}"
        return f"{self.id} client {self.client} [{self.invoked}, {end}] {call}"


class ConflictingResponses(Exception):
    """Raised when attempts at one operation got different results, which means that it was applied twice."""

    def __init__(self, first: Operation, second: Operation) -> None:
        super().__init__(f"conflicting results for one operation:\n  {first}\n  {second}")
        self.first = first
        self.second = second


def merge_attempts(attempts: Iterable[Operation]) -> list[Operation]:
    """Merge the attempts of each write. Reads stay separate, because each attempt observes the state anew.

    Raises `ConflictingResponses`, or `ValueError` if different requests share an id.
    """
    reads: list[Operation] = []
    merged: dict[str, Operation] = {}
    for attempt in sorted(attempts, key=lambda o: (o.invoked, o.id)):
        first = merged.get(attempt.id)
        if first is not None:
            _check_same_request(first, attempt)
        if attempt.kind == "read":
            reads.append(attempt)
        merged[attempt.id] = attempt if first is None else _merge(first, attempt)
    return [*reads, *(o for o in merged.values() if o.kind != "read")]


def _check_same_request(first: Operation, retry: Operation) -> None:
    if any(getattr(first, name) != getattr(retry, name) for name in ("client", "key", "kind", "value", "expected")):
        raise ValueError(f"one id for two requests:\n  {first}\n  {retry}")


def _merge(first: Operation, retry: Operation) -> Operation:
    if retry.returned is None or first.kind == "read":
        return first
    if first.returned is None:
        return evolve(first, returned=retry.returned, result=retry.result)
    if first.result != retry.result:
        raise ConflictingResponses(first, retry)
    return first if first.returned <= retry.returned else evolve(first, returned=retry.returned)
