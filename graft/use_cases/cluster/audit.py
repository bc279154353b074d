"""Reading and verification of audit chains.

An export is a sequence of JSON lines: the entries of each chain, and then a checkpoint with the head of each. The
checkpoint omits a chain that older releases lack while it is empty, so their exports have the same format.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
from attrs import define

from graft.api.access import PAGE_ENTRIES
from graft.api.protocol import RunReader
from graft.engine.records import CHAINS, ORIGINAL_CHAINS, canonical_json, entry_hash
from graft.errors import GraftError, StoreCorrupt
from graft.observability.audit import REQUESTED

Entry = dict[str, Any]


class Head(msgspec.Struct, frozen=True):
    """The newest entry of a chain."""

    seq: int = 0
    hash: str = ""


class _Checkpoint(msgspec.Struct, forbid_unknown_fields=True):
    checkpoint: dict[str, Head]


class _Link(msgspec.Struct):
    chain: str
    seq: int
    first: int
    previous: str
    hash: str


_decode_entry = msgspec.json.Decoder(Entry).decode
_decode_link = msgspec.json.Decoder(_Link).decode
_decode_checkpoint = msgspec.json.Decoder(_Checkpoint).decode
_MALFORMED: Final = (ValueError, RecursionError)


def parse_checkpoint(line: bytes) -> Mapping[str, Head] | None:
    """Return the heads by chain, or None if `line` is not a checkpoint."""
    try:
        heads = _decode_checkpoint(line).checkpoint
    except _MALFORMED:
        return None
    return heads if set(ORIGINAL_CHAINS) <= heads.keys() <= set(CHAINS) else None


async def export_lines(reader: RunReader, *, with_entries: bool = True) -> AsyncGenerator[bytes]:
    """Yield the lines of an export. Entries that are appended meanwhile are omitted."""
    heads = {}
    for chain in CHAINS:
        head = await reader.audit_page(chain)
        if head.last or chain in ORIGINAL_CHAINS:
            heads[chain] = Head(head.last, head.last_hash)
        for start in range(head.first, head.last + 1, PAGE_ENTRIES) if with_entries else ():
            page = head if start == head.first else await reader.audit_page(chain, start)
            if page.first > start:
                raise GraftError("audit entries expired while they were being read", hint="try again")
            for line in page.entries[: head.last + 1 - start]:
                yield line
    yield canonical_json(_Checkpoint(heads))


async def latest_entries(
    reader: RunReader, matches: Callable[[Entry], bool], limit: int, chains: Sequence[str] = CHAINS
) -> list[Entry]:
    """Return the newest matching entries, oldest first. A request whose outcome is recorded appears only once."""
    entries = [entry for chain in chains for entry in reversed(await _search(reader, chain, matches, limit))]
    return sorted(entries, key=lambda entry: entry["at"])[-limit:]


async def _search(reader: RunReader, chain: str, matches: Callable[[Entry], bool], limit: int) -> list[Entry]:
    head = await reader.audit_page(chain)
    entries: list[Entry] = []
    completed: set[str] = set()
    for stop in range(head.last + 1, head.first, -PAGE_ENTRIES):
        page = await reader.audit_page(chain, max(0, stop - PAGE_ENTRIES))
        for entry in map(_intact_entry, reversed(page.entries)):
            if entry["seq"] >= stop or (entry["outcome"] == REQUESTED and entry["request"] in completed):
                continue
            if entry["outcome"] != REQUESTED:
                completed.add(entry["request"])
            if matches(entry):
                entries.append(entry)
        if len(entries) >= limit:
            break
    return entries[:limit]


def _intact_entry(line: bytes) -> Entry:
    if not _is_intact(line):
        raise StoreCorrupt("an audit entry was modified", hint="`graft audit verify` identifies it")
    return _decode_entry(line)


def _is_intact(line: bytes) -> bool:
    """Check an entry's hash, and its encoding, since a repeated key could mislead another parser."""
    try:
        entry = _decode_entry(line)
        return canonical_json(entry) == line.strip() and entry.pop("hash", None) == entry_hash(entry)
    except _MALFORMED:
        return False


@define
class _Progress:
    oldest: _Link
    newest: _Link


class Verifier:
    """A checker for the lines of an export, optionally against the heads of a `trusted` earlier checkpoint."""

    def __init__(self, trusted: Mapping[str, Head] | None = None) -> None:
        self._trusted = trusted or {}
        self._chains: dict[str, _Progress] = {}
        self._heads: Mapping[str, Head] | None = None
        self._problems: list[str] = []
        self._lines = 0
        self.entries = 0

    def add(self, line: bytes) -> None:
        self._lines += 1
        try:
            link = _decode_link(line)
        except _MALFORMED:
            link = None
        if link is not None and link.chain in CHAINS:
            self._add_entry(link, line)
        elif self._heads is None and (heads := parse_checkpoint(line)):
            self._heads = heads
        else:
            self._problems.append(f"line {self._lines} is not an audit entry")

    def _add_entry(self, link: _Link, line: bytes) -> None:
        self.entries += 1
        if not _is_intact(line):
            self._report(link.chain, f"entry {link.seq} was modified")
        trusted, hashes = self._trusted.get(link.chain), {link.seq - 1: link.previous, link.seq: link.hash}
        if trusted is not None and hashes.get(trusted.seq, trusted.hash) != trusted.hash:
            self._report(link.chain, f"the entries up to {trusted.seq} differ from the checkpoint")
        if (progress := self._chains.get(link.chain)) is None:
            self._chains[link.chain] = _Progress(link, link)
            return
        before, progress.newest = progress.newest, link
        self._report_missing(link.chain, before.seq + 1, link.seq - 1)
        if link.seq <= before.seq or (link.seq == before.seq + 1 and link.previous != before.hash):
            self._report(link.chain, f"entry {link.seq} does not follow entry {before.seq}")

    def finish(self) -> list[str]:
        """Check both ends of each chain, and return all problems."""
        if self._heads is None:
            self._problems.append("the export is truncated: it has no checkpoint")
        for chain in CHAINS:
            last, trusted = Head(), self._trusted.get(chain, Head())
            if progress := self._chains.get(chain):
                last, first = Head(progress.newest.seq, progress.newest.hash), progress.newest.first
                self._report_missing(chain, first, progress.oldest.seq - 1)
                if self._trusted and trusted.seq + 1 < first:
                    self._report(chain, f"cannot be compared with the checkpoint: the entries before {first} expired")
            head = last if self._heads is None else self._heads.get(chain, Head())
            self._report_missing(chain, last.seq + 1, max(head.seq, trusted.seq))
            if head.seq <= last.seq and head != last:
                self._report(chain, f"entry {last.seq} is not the recorded end of the chain")
        return list(dict.fromkeys(self._problems))

    def _report_missing(self, chain: str, first: int, last: int) -> None:
        if first <= last:
            subject = f"entry {first} is" if first == last else f"entries {first} to {last} are"
            self._report(chain, f"{subject} missing")

    def _report(self, chain: str, problem: str) -> None:
        self._problems.append(f"{chain}: {problem}")
