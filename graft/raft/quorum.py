"""Majority calculations for simple and joint configurations (thesis 4.3).

`Voters` is a pair `(incoming, outgoing)` of member ids; `outgoing` is empty unless the configuration is joint.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

Voters = tuple[tuple[str, ...], tuple[str, ...]]


def sort_descending(values: list[int]) -> list[int]:
    values.sort(reverse=True)
    return values


def majority_value(voters: tuple[str, ...], value: Callable[[str], int]) -> int:
    """Return the highest value reached by a majority of `voters`, which must be nonempty (section 5.3, figure 2)."""
    count = len(voters)
    if count == 1:
        return value(voters[0])
    return sort_descending(list(map(value, voters)))[count // 2]


def quorum_value(voters: Voters, value: Callable[[str], int]) -> int:
    """Return the highest value reached by a majority of each voter set, or 0 if there are no voters."""
    incoming, outgoing = voters
    if not incoming:
        return 0
    incoming_value = majority_value(incoming, value)
    return min(incoming_value, majority_value(outgoing, value)) if outgoing else incoming_value


def has_quorum(voters: Voters, ids: Collection[str]) -> bool:
    """Return whether `ids` includes a majority of each voter set. False if there are no voters."""
    incoming, outgoing = voters
    if not incoming or 2 * sum(voter in ids for voter in incoming) <= len(incoming):
        return False
    return not outgoing or 2 * sum(voter in ids for voter in outgoing) > len(outgoing)


def is_vote_lost(voters: Voters, votes: Mapping[str, bool]) -> bool:
    """Return whether the denials so far make a quorum impossible."""
    denied = {voter for voter, granted in votes.items() if not granted}
    return not has_quorum(voters, {voter for group in voters for voter in group} - denied)
