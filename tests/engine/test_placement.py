"""Model-based tests of the ready queue, slot ledger and member selection."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from graft.engine.graph import Requirements
from graft.engine.records import ClusterConfig, Member
from graft.engine.scheduler.placement import SLACK, Eligibility, choose, explain_queued, pick
from graft.engine.scheduler.queue import ReadyQueue
from graft.engine.scheduler.slot_ledger import TOTAL, SlotLedger
from tests.simulators.engine.invariants import cluster_limit, cluster_used
from tests.support.engines import EngineHarness, flow, task
from tests.support.images import image
from tests.support.matrices import sampled

LINES = ("http", "run")
MEMBERS = ("a", "b", "c", "d")


@given(
    st.lists(st.tuples(st.sampled_from(["push", "pop", "discard", "take"]), st.sampled_from(LINES), st.integers(0, 9)))
)
def test_queue_is_ordered_by_position(moves: list[tuple[str, str, int]]) -> None:
    queue: ReadyQueue[str, int] = ReadyQueue()
    model: dict[str, dict[int, int]] = {}  # line -> position by item
    for number, (move, line, n) in enumerate(moves):
        waiting = model.setdefault(line, {})
        order = sorted(waiting, key=waiting.__getitem__)
        if move == "push":
            waiting[number] = n * 100 + number
            queue.push(line, number, waiting[number])
        elif move == "discard":
            item = order[n % len(order)] if order else -1
            queue.discard(line, item)
            waiting.pop(item, None)
        elif move == "take":
            assert [queue.pop(line) for _ in order] == order
            assert not queue.has_line(line)
            waiting.clear()
        elif order:
            assert queue.head(line) == (waiting[order[0]], order[0])
            assert queue.pop(line) == order[0]
            del waiting[order[0]]
        retained = {line: items for line, items in model.items() if items}
        assert set(queue.lines()) == set(retained)
        assert queue.is_empty() == (not retained)
        assert sorted(queue) == sorted(item for items in retained.values() for item in items)
        assert len(queue) == len(list(queue))


@sampled(
    100,
    st.lists(
        st.tuples(
            st.sampled_from(["open", "close", "take", "release", "quotas"]),
            st.sampled_from(MEMBERS),
            st.sampled_from(LINES),
            st.integers(0, 3),
        )
    ),
)
def test_cluster_usage_is_sum_of_member_usage(moves: list[tuple[str, str, str, int]]) -> None:
    ledger = SlotLedger()
    model: dict[str, list[str]] = {}
    for move, member, kind, n in moves:
        if move == "open":
            ledger.open(member, {TOTAL: 3, "run": 2})
            model[member] = []
        elif move == "close":
            ledger.close(member)
            model.pop(member, None)
        elif move == "quotas":
            ledger.set_quotas(2 * n, {"run": n}, 0)
        elif move == "release":
            ledger.release(member, kind) if kind in model.get(member, [kind]) else None
            if kind in model.get(member, ()):
                model[member].remove(kind)
        elif member in model and ledger.has_slot(member, kind) and ledger.has_quota(kind):
            ledger.take(member, kind)
            model[member].append(kind)
            assert len(model[member]) <= 3
            assert model[member].count("run") <= 2
            limit = cluster_limit(ledger, kind)
            assert limit is None or cluster_used(ledger, kind) <= limit
        for line in (*LINES, TOTAL):
            counts = {who: len(out) if line == TOTAL else out.count(line) for who, out in model.items()}
            assert {who: ledger.used(who, line) for who in model} == counts
            assert cluster_used(ledger, line) == sum(counts.values())


members = st.builds(
    Member,
    id=st.sampled_from(MEMBERS),
    slots=st.sampled_from([(("*", 2),), (("*", 4), ("run", 0)), (("*", 0),)]),
    live=st.booleans(),
    draining=st.booleans(),
    stopping=st.booleans(),
    labels=st.sampled_from([(), (("gpu", "a"),), (("gpu", "b"), ("ssd", ""))]),
    node_types=st.sampled_from([(), ("run",)]),
    zone=st.sampled_from(["", "east", "west"]),
    version=st.integers(0, 1),
    resources=st.sampled_from([(), (("cpu", 2000),), (("cpu", 1000), ("disk", 2))]),
)
lines = st.builds(
    lambda *fields: Requirements(*fields),  # `builds` would invent values for the optional fields
    st.sampled_from(LINES),
    st.sampled_from([(), (("gpu", "*"),), (("gpu", "b"), ("ssd", "*"))]),
    st.sampled_from([(), (("cpu", 2000),), (("cpu", 1000), ("disk", 1))]),
)


@sampled(
    100,
    members=st.lists(members, max_size=4, unique_by=lambda m: m.id),
    line=lines,
    least=st.integers(0, 1),
    data=st.data(),
)
def test_eligibility_matches_model_in_any_member_order(
    members: list[Member], line: Requirements, least: int, data: st.DataObject
) -> None:
    def can(member: Member) -> bool:
        slots, labels, capacity = dict(member.slots), dict(member.labels), dict(member.resources)
        return (
            all(amount <= capacity.get(name, 0) for name, amount in line.needs)
            and member.live
            and member.version >= least
            and (not member.node_types or line[0] in member.node_types)
            and slots["*"] > 0
            and slots.get(line[0], 1) > 0
            and all(name in labels and value in ("*", labels[name]) for name, value in line[1])
        )

    choice = choose(line, members, least)
    assert choice == choose(line, data.draw(st.permutations(members)), least)
    assert choice.members == tuple(sorted(m.id for m in members if can(m) and not m.draining and not m.stopping))
    assert choice.is_placeable == (any(map(can, members)) or not any(m.live for m in members))
    assert choice.is_placeable == (not choice.reason)


def test_queued_step_reports_reason() -> None:
    members = {name: Member(name, slots=(("*", 1),), live=True) for name in ("a", "b", "c", "d", "e")}
    line = Requirements("run")
    ledger = SlotLedger()
    for member in members.values():
        ledger.open(member.id, dict(member.slots))

    def explain(members: dict[str, Member], config: ClusterConfig | None = None) -> str:
        choice = choose(line, members.values(), 0 if config is None else config.min_version)
        return explain_queued(line, choice, members, config, ledger)

    assert explain(members) == ""
    some = {name: replace(members[name], draining=name == "a", stopping=name == "b") for name in "ab"}
    assert explain(some) == "every member that could run it is draining: a, b"
    assert explain(some | {"c": replace(members["c"], version=-1)}, ClusterConfig(min_version=0)).endswith(": a, b")
    assert explain({"a": replace(members["a"], live=False)}) == "no member is live"
    assert explain({"a": replace(members["a"], node_types=("http",))}).startswith("unplaceable: ")
    for name in members:
        ledger.take(name, "run")
    assert explain(members) == "no slot for run steps is free on a, b, c and 2 more"
    ledger.set_quotas(5, {}, 0)
    assert explain(members) == "the cluster's limit on concurrent run steps is reached"


@given(
    taken=st.lists(st.sampled_from(MEMBERS)),
    near=st.sampled_from(["", *MEMBERS]),
    zones=st.fixed_dictionaries({member: st.sampled_from(["", "east", "west"]) for member in MEMBERS}),
    home=st.sampled_from(["", "gone", *MEMBERS]),
)
def test_picked_member_is_among_least_loaded(taken: list[str], near: str, zones: dict[str, str], home: str) -> None:
    ledger = SlotLedger()
    for member in MEMBERS:
        ledger.open(member, {TOTAL: 3})
    for member in taken:
        if ledger.has_slot(member, "run"):
            ledger.take(member, "run")
    free = [member for member in MEMBERS if ledger.has_slot(member, "run")]
    picked = pick(Requirements("run"), Eligibility(MEMBERS, is_placeable=True), ledger, near, zones, home)
    if not free:
        assert picked is None
        return
    assert picked in free
    most = min(ledger.used(member) for member in free) + SLACK
    assert ledger.used(picked) <= most
    if not near:
        least = [member for member in free if ledger.used(member) == most - SLACK]
        assert picked == (home if home in least else least[0])
    elif near in free and ledger.used(near) <= most:
        assert picked == near
    elif near and zones[near] and any(zones[m] == zones[near] and ledger.used(m) <= most for m in free):
        assert zones[picked] == zones[near]


def test_explain_does_not_mutate_state() -> None:
    """Explanations do not cache eligibility, which would need invalidating when members change."""
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a"), task("b")))
    state = driven.engine.state
    state.placement.forget_choices()
    before = image(state)
    assert driven.engine.explain(driven.key("a")) == ""
    assert driven.engine.explain(driven.key("b")) == "no slot for python steps is free on m"
    assert image(state) == before
