"""The replicated state machine of the Raft simulator: compare-and-set registers.

It is a small stand-in for the engine with the properties that matter to Raft. Commands are deduplicated by id, and
their results are part of the state. The state is stored as rows, and its hash is an incremental sum.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from typing import Literal

from attrs import frozen

from graft.interfaces import Change

Kind = Literal["write", "cas"]
_MASK = (1 << 64) - 1
REGISTERS, ANSWERS = "values", "keys"  # tables of the store


@frozen(slots=True)
class RegisterCommand:
    """A write or compare-and-set with a globally unique `id`."""

    id: str
    kind: Kind
    key: str
    value: int
    expected: int | None = None

    def encode(self) -> bytes:
        return (
            f"{self.id} {self.kind} {self.key} {self.value} {'-' if self.expected is None else self.expected}".encode()
        )


def decode(data: bytes) -> RegisterCommand:
    """Parse an encoded command. Raises `ValueError`."""
    id, kind, key, value, expected = data.decode().split(" ")
    if kind not in ("write", "cas"):
        raise ValueError(f"not a command: {data!r}")
    return RegisterCommand(id, kind, key, int(value), None if expected == "-" else int(expected))  # type: ignore[arg-type]


class Registers:
    """A member's registers. `changes` holds undrained rows, and `decoded` is a parse cache that can be shared."""

    __slots__ = ("_decoded", "_registers", "_results", "changes", "state_hash")

    def __init__(self, decoded: dict[bytes, RegisterCommand] | None = None) -> None:
        self._registers: dict[str, int] = {}
        self._results: dict[str, bool] = {}
        self._decoded: dict[bytes, RegisterCommand] = {} if decoded is None else decoded
        self.changes: list[Change] = []
        self.state_hash = 0

    def apply(self, data: bytes) -> bool:
        """Apply a command, or return its original result if it is a duplicate."""
        command = self._decoded.get(data)
        if command is None:
            command = self._decoded[data] = decode(data)
        result = self._results.get(command.id)
        if result is not None:
            return result
        old = self._registers.get(command.key)
        result = command.kind == "write" or old == command.expected
        if result:
            if old is not None:
                self.state_hash -= _hash("r", command.key, old)
            self._registers[command.key] = command.value
            self.state_hash += _hash("r", command.key, command.value)
            self.changes.append((REGISTERS, command.key.encode(), b"%d" % command.value))
        self.changes.append((ANSWERS, command.id.encode(), b"%d" % result))
        self._results[command.id] = result
        self.state_hash = (self.state_hash + _hash("a", command.id, int(result))) & _MASK
        return result

    def read(self, key: str) -> int | None:
        return self._registers.get(key)

    def applied_ids(self) -> set[str]:
        return set(self._results)

    def read_rows(self, registers: Iterable[tuple[bytes, bytes]], answers: Iterable[tuple[bytes, bytes]]) -> None:
        """Load the state from stored rows."""
        self._registers = {key.decode(): int(value) for key, value in registers}
        self._results = {id.decode(): value == b"1" for id, value in answers}
        total = sum([_hash("r", key, value) for key, value in self._registers.items()])
        total += sum([_hash("a", id, int(result)) for id, result in self._results.items()])
        self.state_hash = total & _MASK


def _hash(table: str, key: str, value: int) -> int:
    return int.from_bytes(blake2b(f"{table} {key} {value}".encode(), digest_size=8).digest(), "big")
