"""Suggestions for misspelled names. Every "did you mean" finds its name here.

`closest` is for names that people abbreviate or that differ in few characters, such as commands, run ids and paths of
steps. `most_similar` is for identifiers in files and code, where a whole word may be wrong or missing.
"""

from __future__ import annotations

from collections.abc import Iterable

LETTERS_PER_TYPO = 3  # one typo is allowed per this many letters


def most_similar(word: str, known: Iterable[str], *, min_similarity: float = 0.6) -> str | None:
    """Return the name that shares the most text with `word`, or None. Similarity is `difflib`'s ratio, from 0 to 1."""
    from difflib import get_close_matches  # Most programs never get here.

    matches = get_close_matches(word, known, n=1, cutoff=min_similarity)
    return matches[0] if matches else None


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """Return a hint with the most similar name, or "" if there is none."""
    similar = most_similar(word, known)
    return "" if similar is None else f"did you mean `{similar}`?"


def closest(word: str, known: Iterable[str], *, limit: int = 1) -> list[str]:
    """Return the names that `word` is a prefix or likely misspelling of, best first.

    The threshold is strict because a far-fetched suggestion is worse than none.
    """
    allowed = max(1, len(word) // LETTERS_PER_TYPO)
    matches = []
    for candidate in known:
        if len(word) >= LETTERS_PER_TYPO and candidate.startswith(word):
            matches.append((0, candidate))
        elif (
            abs(len(candidate) - len(word)) <= allowed
            and (typos := _edit_distance(word.lower(), candidate.lower())) <= allowed
        ):
            matches.append((typos, candidate))
    return [candidate for _, candidate in sorted(matches, key=lambda pair: pair[0])[:limit]]


def _edit_distance(one: str, other: str) -> int:
    """Return the edit distance, counting a transposition as one edit."""
    before: list[int] = []
    above = list(range(len(other) + 1))
    for i, letter in enumerate(one, start=1):
        row = [i]
        for j, other_letter in enumerate(other, start=1):
            cost = min(above[j] + 1, row[-1] + 1, above[j - 1] + (letter != other_letter))
            if i > 1 and j > 1 and letter == other[j - 2] and one[i - 2] == other_letter:
                cost = min(cost, before[j - 2] + 1)
            row.append(cost)
        before, above = above, row
    return above[-1]
