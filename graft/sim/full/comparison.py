"""Comparison of a snapshot with those of several runs without faults.

Those runs have other random numbers, clocks and orders of concurrent steps, so they show what may vary. A word that
does not occur in all of them, such as a generated id, matches any word. If a part still differs between them, only its
size is compared. If even that differs, only its directory as a whole can be.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import islice
from os.path import dirname
from typing import Final

from attrs import Factory, define, evolve, frozen

from graft.formatting import common_prefix, counted
from graft.sim.full.snapshots import BYTE, DELETED_FILES, NEW_FILES, Contents, Snapshot

ANY: Final = "<varies>"
EXCERPT: Final = 80  # characters
MAX_MATCHES: Final = 1000  # items that are matched one by one
_WORD: Final = re.compile(r"[\w.+:-]*\w")


@frozen
class Difference:
    """A part of the state that is not as expected. `missing` and `extra` are examples, or ""."""

    name: str
    expected: Contents
    actual: Contents
    missing: str
    extra: str

    @property
    def file(self) -> str:
        return self.actual.file or self.expected.file

    @property
    def growth(self) -> int:
        return self.actual.items.total() - self.expected.items.total()

    @property
    def is_damaged(self) -> bool:
        """True if a file has lost its format, or the end of its unknown one."""
        is_other_format = self.actual.unit != self.expected.unit and self.growth <= 0
        return is_other_format or self.actual.unit == BYTE

    @property
    def ignore_hint(self) -> str:
        """A sentence to append to a hint, about the setting that accepts this difference, or ""."""
        if self.name in (NEW_FILES, DELETED_FILES):
            return ""
        return f". If the difference is harmless, set [sim] ignore = [{json.dumps(self.name)}]"

    def describe(self) -> str:
        actual, expected = self.actual.items.total(), self.expected.items.total()
        if self.is_damaged:
            return f"left {self.name} incomplete"
        if self.name in (NEW_FILES, DELETED_FILES) and self.growth:
            example = f"such as {self.extra}" if self.growth > 0 else f"without {self.missing}"
            return f"left {counted(actual, self.name.removesuffix('s'))} instead of {expected}, {example}"
        if self.growth:
            return f"left {counted(actual, self.actual.unit)} instead of {expected} in {self.name}"
        start = max(0, len(common_prefix(self.extra, self.missing)) - EXCERPT // 2)
        return f"left {excerpt(self.extra, start)} instead of {excerpt(self.missing, start)} in {self.name}"


def excerpt(text: str, start: int = 0) -> str:
    return f"{'…' if start else ''}{text[start : start + EXCERPT]}{'…' if len(text) > start + EXCERPT else ''}"


@define
class Comparison:
    """The differences, and the parts that differ but cannot be judged: `unstable` ones, and `unknown` formats.

    `varying` has an example from each part in which some words have matched anything.
    """

    differences: list[Difference] = Factory(list)
    unstable: list[str] = Factory(list)
    unknown: list[str] = Factory(list)
    varying: dict[str, str] = Factory(dict)


def compare(references: Sequence[Snapshot], actual: Snapshot, unfinished: Container[str] = ()) -> Comparison:
    """Compare snapshots. `unfinished` holds the files that a task had open for writing when it crashed."""
    comparison = Comparison()
    if actual in references:
        return comparison

    directories = _compare_parts(comparison, references, actual, unfinished)
    # The top directory, "", is no partitioned table: merging it would mix unrelated parts.
    for directory in sorted(directories - {""}):
        _compare_directory(comparison, references, actual, directory)

    # A changed row also shows in every row that refers to it. So a table is probably a mere echo if its size is right
    # and one of its parent tables differs too. The key is true for such echoes, which the stable sort moves to the end.
    changed = {difference.name for difference in comparison.differences}
    comparison.differences.sort(key=lambda entry: not (entry.growth or changed.isdisjoint(entry.actual.parents)))
    return comparison


def _compare_parts(
    comparison: Comparison, references: Sequence[Snapshot], actual: Snapshot, unfinished: Container[str]
) -> set[str]:
    """Add the verdict on each part. Return the directories of the files whose sizes vary even without faults."""
    stable = _common_words(references)
    *groups, own = (_by_stable_name(snapshot, stable) for snapshot in (*references, actual))
    names = {_mask(name, stable): name for snapshot in (actual, *references) for name in snapshot}
    directories = set[str]()
    for key in sorted(names, key=lambda key: (key not in (NEW_FILES, DELETED_FILES), key)):
        # A part that a snapshot lacks counts as empty.
        empty = evolve(next(group[key] for group in (*groups, own) if key in group), items=Counter())
        expected = [group.get(key, empty) for group in groups]
        found = own.get(key, empty)
        first = expected[0]
        sizes = {contents.items.total() for contents in expected}
        is_unstable = len(sizes) > 1 and first.unit != BYTE
        if is_unstable and first.file:
            directories.add(dirname(first.file))
        if any(contents.items == found.items for contents in expected):
            continue

        # Other bytes may mean the same, so an unknown format is judged only if a crash has cut the file short.
        is_cut_short = found.file in unfinished and found.items.total() < min(sizes)
        if first.unit == BYTE and not is_cut_short:
            comparison.unknown.append(names[key])
        elif is_unstable:
            comparison.unstable.append(names[key])
        elif (examples := _mismatch([contents.items for contents in expected], found.items)) is not None:
            comparison.differences.append(Difference(names[key], first, found, *examples))
        elif not any(contents.items == first.items for contents in expected[1:]):
            common = _common_words(contents.items for contents in expected)
            masked = (_mask(item, common) for item in sorted(first.items))
            if example := next((item for item in masked if ANY in item), ""):
                comparison.varying[key] = excerpt(example)
    return directories


def _compare_directory(
    comparison: Comparison, references: Sequence[Snapshot], actual: Snapshot, directory: str
) -> None:
    """Judge unstable files together if their total size is stable, as that of a partitioned table is."""
    *expected, found = (_merged(snapshot, directory) for snapshot in (*references, actual))
    if len({contents.items.total() for contents in expected}) != 1:
        return
    comparison.unstable = [name for name in comparison.unstable if dirname(name) != directory]
    if (examples := _mismatch([contents.items for contents in expected], found.items)) is not None:
        comparison.differences.append(Difference(f"{directory}/*", expected[0], found, *examples))


def _merged(snapshot: Snapshot, directory: str) -> Contents:
    parts = (contents.items for name, contents in snapshot.items() if dirname(name) == directory)
    return Contents("row", sum(parts, Counter[str]()), directory)


def words(text: str) -> list[str]:
    return _WORD.findall(text)


def _common_words(collections: Iterable[Iterable[str]]) -> set[str]:
    return set.intersection(*({word for item in items for word in words(item)} for items in collections))


def _mask(text: str, stable: Container[str]) -> str:
    return _WORD.sub(lambda word: word[0] if word[0] in stable else ANY, text)


def _by_stable_name(snapshot: Snapshot, stable: Container[str]) -> Snapshot:
    """Merge the parts whose names differ only in words that vary, such as files that are named after the time."""
    groups: Snapshot = {}
    for name, contents in snapshot.items():
        other = groups.get(key := _mask(name, stable))
        groups[key] = contents if other is None else evolve(other, items=other.items + contents.items)
    return groups


def _mismatch(references: Sequence[Counter[str]], actual: Counter[str]) -> tuple[str, str] | None:
    """Return examples of a missing and an extra item, or None if `actual` is one of the possible results."""
    stable = _common_words(references)
    first, *others, own = (_masked(items, stable) for items in (*references, actual))
    if actual.total() == first.total() and any(other != first for other in others):
        return None
    surplus = own - first
    extra = Counter({item: surplus[masked] for item in actual if (masked := _mask(item, stable)) in surplus})
    missing = list(_unmatched(first - own, extra))
    if actual.total() == first.total() and not missing:
        return None
    return min(missing, default=""), min(+extra, default="")


def _masked(items: Counter[str], stable: Container[str]) -> Counter[str]:
    masked = Counter[str]()
    for item, count in items.items():
        masked[_mask(item, stable)] += count
    return masked


def _unmatched(templates: Counter[str], items: Counter[str]) -> Iterator[str]:
    """Yield the templates for which no item is left. A varying word may happen to equal a stable one."""
    for template in islice(templates.elements(), MAX_MATCHES):
        pattern = re.compile(f"(?>{_WORD.pattern})".join(map(re.escape, template.split(ANY))))
        candidates = (item for item, count in items.items() if count and pattern.fullmatch(item))
        match = next(candidates, None) if ANY in template else None
        if match is None:
            yield template
        else:
            items[match] -= 1
