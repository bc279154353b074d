"""Folding of a large record, so that it fits into a log entry.

The entries of one kind in a crowded directory become one entry for a pattern such as `images/*.jpg`, or `*/*.jpg` if
there are many directories. A pattern may match files that the step did not use, which costs a miss at worst.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Mapping
from glob import escape
from itertools import count
from typing import Final
from urllib.parse import quote, unquote_to_bytes

FOLDED: Final = "*"  # follows the kind of an entry whose path is a pattern
ENTRY_BYTES: Final = 24  # of an encoded entry, apart from its name
_MIN_SAVINGS: Final = (16_384, 1)  # in bytes. Small directories keep their precise entries for as long as possible.


def fold_entries(sizes: Mapping[str, int], limit: int) -> dict[str, list[str]]:
    """Map each name of the folded record to the entries that it stands for. It may still exceed `limit` bytes."""
    members = {name: [name] for name in sizes}
    sizes = dict(sizes)
    excess = sum(sizes.values()) - limit
    for min_saving in _MIN_SAVINGS:
        for wildcards in count():  # The narrowest patterns come first, since they match the fewest other files.
            if excess <= 0:
                return members
            groups = _group_by_pattern(members, wildcards)
            if not groups:
                break
            excess = _merge_groups(groups, members, sizes, excess, min_saving)
    return members


def _group_by_pattern(members: Mapping[str, list[str]], wildcards: int) -> dict[str, list[str]]:
    """Return the names that each pattern with this many wildcards could replace."""
    groups = defaultdict[str, list[str]](list)
    for name, (original, *_) in members.items():
        # A pattern never becomes narrower.
        if name.count(quote("*")) <= wildcards and (pattern := _pattern(original, wildcards)):
            groups[pattern].append(name)
    return groups


def _merge_groups(
    groups: Mapping[str, list[str]], members: dict[str, list[str]], sizes: dict[str, int], excess: int, min_saving: int
) -> int:
    """Replace the largest groups in `members` and `sizes` by their patterns, and return the remaining excess."""
    totals = {pattern: sum(sizes[name] for name in names) for pattern, names in groups.items()}
    for pattern in sorted(totals, key=lambda pattern: (-totals[pattern], pattern)):
        size = len(pattern) + ENTRY_BYTES
        saving = totals[pattern] - size
        if excess > 0 and saving >= min_saving:
            merged = [original for name in groups[pattern] for original in members.pop(name)]
            members.setdefault(pattern, []).extend(merged)
            sizes[pattern] = size
            excess -= saving
    return excess


def _pattern(entry: str, wildcards: int) -> str:
    """Return an entry with wildcards for the last names of its path, or "" if that would search too widely."""
    kind, _, quoted = entry.partition(":")
    names = escape(unquote_to_bytes(quoted)).split(b"/")
    fixed = 3 if quoted.startswith("/") else names.count(b"..") + names.count(b".")
    if wildcards and wildcards > len(names) - fixed:
        return ""
    if wildcards:
        suffix = os.path.splitext(names[-1])[1]
        names[-wildcards:] = [b"*"] * wildcards
        if suffix[1:].isalpha():  # as opposed to a serial number
            names[-1] += suffix
    return f"{kind}{FOLDED}:{quote(b'/'.join(names))}"
