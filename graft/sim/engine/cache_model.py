"""An independent model of the result cache, for comparison with the store."""

from __future__ import annotations

from attrs import frozen

from graft.engine.commands import AttemptSettled, Command, ForgetResults
from graft.engine.registries.cache import decode_result, is_result, result_key, value_key_of
from graft.engine.state import State
from graft.engine.undo import is_under_undo
from graft.ids import KeyParts

Stored = dict[tuple[str, bytes], bytes]


@frozen
class CacheEntry:
    value: bytes | None
    created: int
    until: int


class CacheModel:
    """The expected cache entries, by storage key."""

    def __init__(self) -> None:
        self.entries: dict[bytes, CacheEntry] = {}

    def observe(self, state: State, command: Command) -> None:
        """Update the model with an accepted command."""
        now = state.meta.wall
        if isinstance(command, AttemptSettled) and command.cache_key:
            step = state.steps[command.run, command.scope, command.ordinal]
            cache = state.node_of(step).cache
            assert cache is not None, f"{step} has a cache key, but its node has no cache"
            if state.meta.rules >= 8 and is_under_undo(state, step):
                return  # an enclosing undo may revert its effect, so it must not be cached
            key = result_key(state.name_of(step), command.cache_key)
            self.entries[key] = CacheEntry(command.value, now, now + cache.ttl_ms)
        elif isinstance(command, ForgetResults):
            evicted = {
                key for key, made in command.results if key in self.entries and self.entries[key].created == made
            }
            self.entries = {key: value for key, value in self.entries.items() if key not in evicted}

    def lookup(self, stored: Stored, node: str, parts: KeyParts, wall: int) -> bytes | None:
        """Return the stored value for a key, or None if it is missing or expired."""
        self.check(stored)
        key = result_key(node, parts)
        row = stored.get(("meta", key))
        return None if row is None or decode_result(row).until <= wall else stored["values", value_key_of(key)]

    def check(self, stored: Stored) -> None:
        rows = {at[1]: data for at, data in stored.items() if is_result(*at)}
        assert rows.keys() == self.entries.keys(), "the stored cache keys differ from the model"
        for key, data in rows.items():
            entry = decode_result(data)
            assert (
                CacheEntry(stored["values", value_key_of(key)], entry.created_at, entry.until) == self.entries[key]
            ), f"{entry}"
