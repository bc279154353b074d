"""The outside world, with its effects and their keys, and the judgement of what a flow holds at its end."""

from __future__ import annotations

from random import Random

from attrs import Factory, define

from tests.promises.ledger import Ledger, Violation
from tests.retries.programs import CANCELLING, CONCURRENT, NESTED, WAITS, walk


@define
class Effect:
    number: int  # of its statement
    receipt: str
    stands: bool = True
    is_inherited: bool = False  # It stood at a retry, after which a race may have gone the other way.


@define
class Effects(Ledger):
    """A service that deduplicates by key, except for `once` steps. A task cannot raise a violation, so it is listed."""

    rng: Random = Factory(Random)
    by_key: dict[str, Effect] = Factory(dict)
    owners: dict[str, int] = Factory(dict)
    outages_seen: set[int] = Factory(set)
    repaired: set[int] = Factory(set)
    violations: list[Violation] = Factory(list)

    def look_up(self, key: str, number: int) -> str | None:
        if self.owners.setdefault(key, number) != number:
            self.violations.append(Violation("passed key", f"{key} went from {self.owners[key]} to {number}"))
        return self.by_key[key].receipt if key in self.by_key else None

    def apply(self, key: str, number: int, *, is_once: bool) -> str:
        self.note(f"{number} acts with {key}")
        receipt = self.look_up(key, number)
        if receipt is None or is_once:
            if self.standing(number):
                self.violations.append(Violation("repeated effect", f"{number} ran again with {key}"))
            self.by_key[key] = Effect(number, f"receipt {len(self.history)}")
        return self.by_key[key].receipt

    def undo(self, key: str) -> None:
        self.note(f"{key} is undone")
        if (effect := self.by_key.get(key)) is not None:
            if not effect.stands:
                self.violations.append(Violation("repeated undo", key))
            effect.stands = False

    def standing(self, number: int) -> Effect | None:
        return next((effect for effect in self.by_key.values() if effect.number == number and effect.stands), None)

    def note_retry(self) -> None:
        self.repaired |= self.outages_seen
        for effect in self.by_key.values():
            effect.is_inherited = True


def is_complete(block: list, held: dict) -> bool:
    """Return whether a plain interpreter could get to the end of a block with these results."""
    for kind, number, *parts in block:
        if kind not in NESTED:
            is_done = str(number) in held
        elif kind == "race":
            is_done = any(is_complete(branch, held) for branch in parts)
        else:
            is_done = kind == "deadline" or all(is_complete(branch, held) for branch in parts)
        if not is_done:
            return False
    return True


def check_result(program: list, held: dict, effects: Effects) -> None:
    """Raise Violation unless a successful flow holds exactly the results of the steps whose effects stand."""
    if not is_complete(program, held):
        raise Violation("missing result", str(held))
    for (kind, number, *parts), around in walk(program):
        if kind != "act":
            continue
        effect = effects.standing(number)
        receipt = held.get(str(number))
        if receipt is not None and (effect is None or effect.receipt != receipt):
            raise Violation("void result", f"{number} holds {receipt}, but the effect that stands is {effect}")
        # A child may succeed just as its caller stops waiting. A cancelled sub-flow returns none of its results.
        is_accountable = "child" not in around and (parts[1] or (parts[0] != "idempotent" and "flow" not in around))
        if receipt is None and effect is not None and is_accountable and not effect.is_inherited:
            raise Violation("forgotten effect", f"the flow does not hold {effect}")


def check_messages(program: list, held: dict, sent: list[str], unread: list[str], *, is_ordered: bool) -> None:
    """Raise Violation unless each message was received once or is still unread."""
    waits = [(statement, around) for statement, around in walk(program) if statement[0] in WAITS]
    received = [held[str(number)] for (_, number), _ in waits if str(number) in held]
    if sorted(received + unread) != sorted(sent):
        raise Violation("lost message", f"sent {sent}, received {received}, unread {unread}")
    if is_ordered and not any({*CONCURRENT, *CANCELLING} & {*around} for _, around in waits) and received != sent:
        raise Violation("reordered messages", f"sent {sent}, received {received}")
