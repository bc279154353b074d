"""The result cache, keyed by node and cache key.

A cached result is a copy, so it outlives its run. Its metadata is in the `meta` table, and its value is in `values`
under the unused run number 0. Entries are not held in memory. The driver loads those that a command replaces or
deletes, so that they can be subtracted from the state hash.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Final

import attrs
import msgspec
from attrs import frozen

from graft.engine.commands import AttemptSettled, ForgetResults
from graft.engine.records import RESULTS, VERSION, Meta, Step, digest, run_key
from graft.engine.replay_rules import UNDO_CACHE_RULES
from graft.engine.state import State
from graft.engine.undo import is_under_undo
from graft.ids import KeyParts

NO_RUN: Final = run_key(0)
KEY_BYTES: Final = 16
NODE_BYTES: Final = 8
_PLAIN_FIELDS: Final = 7  # of a `CachedResult`, between `parts` and `dependencies`

Row = tuple[str, bytes, bytes]  # table, key, value

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder().decode


@frozen
class CachedResult:
    """The metadata of a result that step `path` of `run` produced. It is valid before the wall time `until`.

    Its `dependencies` are compared on lookup. Unlike `parts` they do not select the entry, so a new result replaces it.
    """

    node: str
    parts: KeyParts
    run: str
    path: str
    created_at: int
    until: int
    size: int
    digest: int  # of the value
    is_renewal: bool = False  # it replaced an expired entry
    dependencies: KeyParts = ()
    replaces: tuple[str, ...] = ()  # a dependency that had changed, and the run and path of the entry that it replaced


def node_prefix(node: str) -> bytes:
    """Return the key prefix of a node's cached results."""
    return RESULTS[0] + digest(node.encode()).to_bytes(NODE_BYTES, "big")


def result_key(node: str, parts: KeyParts) -> bytes:
    return node_prefix(node) + blake2b(_pack(parts), digest_size=KEY_BYTES).digest()


def value_key_of(key: bytes) -> bytes:
    """Return a cached result's key in the `values` table."""
    return NO_RUN + key.removeprefix(RESULTS[0])


def encode_result(result: CachedResult) -> bytes:
    """Encode an entry. Unused later fields are omitted, so that old logs keep their state hash."""
    fields = attrs.astuple(result, recurse=False)
    return _pack((VERSION, "result", *(fields if result.dependencies else fields[:-2])))


def decode_result(data: bytes) -> CachedResult:
    _, _, node, parts, *rest = _unpack(data)
    if len(rest) > _PLAIN_FIELDS:
        rest[_PLAIN_FIELDS:] = _pairs(rest[_PLAIN_FIELDS]), *map(tuple, rest[_PLAIN_FIELDS + 1 :])
    return CachedResult(node, _pairs(parts), *rest)


def _pairs(parts: Iterable[tuple[str, bytes]]) -> KeyParts:
    return tuple(map(tuple, parts))  # type: ignore[arg-type]


def key_to_replace(s: State, command: AttemptSettled) -> bytes | None:
    """Return the key of the entry that an attempt may replace."""
    step = s.steps.get((command.run, command.scope, command.ordinal))
    if step is None or not step.member or step.token != command.token:
        return None
    return result_key(s.name_of(step), command.cache_key)


def store_result(s: State, step: Step, command: AttemptSettled, old_rows: Sequence[Row]) -> None:
    """Cache an attempt's result, replacing the rows in `old_rows`."""
    cache, value = s.node_of(step).cache, command.value
    if cache is None or value is None or (s.meta.rules >= UNDO_CACHE_RULES and is_under_undo(s, step)):
        return
    node, now = s.name_of(step), s.meta.wall
    replaced, digests = [decode_result(data) for _, _, data in old_rows], dict(command.dependencies)
    changes = (
        (name, old.run, old.path)
        for old in replaced
        for name, was in old.dependencies
        if was and digests.get(name, was) != was
    )
    result = CachedResult(
        node,
        command.cache_key,
        run=s.run_of(step).id,
        path=command.path,
        created_at=now,
        until=now + cache.ttl_ms,
        size=len(value),
        digest=digest(value),
        is_renewal=any(old.until <= now for old in replaced),
        dependencies=command.dependencies,
        replaces=next(changes, ()),
    )
    _delete(s, old_rows)
    key = result_key(node, command.cache_key)
    s.write_row(Meta.table, key, encode_result(result))
    s.write("values", value_key_of(key), value)


def delete_results(s: State, command: ForgetResults, rows: Sequence[Row]) -> int:
    """Delete the listed entries unless they have been renewed, and return how many were deleted."""
    created_at = dict(command.results)
    old = [row for row in rows if decode_result(row[2]).created_at == created_at[row[1]]]
    _delete(s, old)
    return len(old)


def _delete(s: State, rows: Sequence[Row]) -> None:
    for table, key, data in rows:
        s.delete_row(table, key, data)
        s.write("values", value_key_of(key), None)
