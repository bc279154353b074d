"""Buggify points: rare paths that a simulation can force, and that are disabled without a hook."""

from __future__ import annotations

from tests.raft.cluster import Cluster
from tests.raft.timing import quick
from tests.simulators.raft.buggify import POINTS


def _cluster(*points: str) -> tuple[Cluster, list[str]]:
    c = Cluster("a", "b", "c", config=quick("", max_window_bytes=1, retain_entries=100))
    consulted: list[str] = []

    def hook(point: str) -> bool:
        consulted.append(point)
        return point in points

    for id in "abc":
        c[id].raft.state.buggify = hook
    return c, consulted


def _run(c: Cluster) -> None:
    c.elect("a")
    c.partition("ab", "c")
    for word in ("one", "two", "three", "four"):
        c.propose("a", word)
    c.deliver()
    c.heal()
    c.advance(2)


def test_members_converge_with_each_buggify_point() -> None:
    for point in (*POINTS, ""):
        c, requests = _cluster(point)
        _run(c)
        states = [c[id].state for id in "abc"]
        assert states == [["one", "two", "three", "four"]] * 3, point
        assert not point or point in requests


def test_early_snapshot_is_sent_despite_available_log() -> None:
    c, _ = _cluster("snapshot.early")
    _run(c)
    assert c["c"].raft.state.log.first > 1
    calm, _ = _cluster()
    _run(calm)
    assert calm["c"].raft.state.log.first == 1


def test_production_has_no_hook() -> None:
    c = Cluster("a")
    assert c["a"].raft.state.buggify is None
    assert not any(c["a"].raft.state.should_inject(point) for point in POINTS)
