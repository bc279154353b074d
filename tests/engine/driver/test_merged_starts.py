"""Starts that share an entry of the log."""

import random
from collections import defaultdict

import pytest
import trio
from attrs import evolve
from msgspec.structs import replace

from graft.engine import Applied, Happened
from graft.engine.commands import SetQuota, StartRun, StartRuns, TimersDue, encode_command
from graft.engine.driver.start_batches import MAX_STARTS, merge_starts
from graft.engine.scheduler import admission
from graft.errors import Rejected
from graft.plan import Concurrency
from graft.raft.driver.proposals import Proposal
from graft.statuses import INTERNAL
from tests.engine.test_backlog import BASE, JOB, KEYED, POOL, POOLED, Shop
from tests.member.cluster.members import open_cluster
from tests.simulators.engine import invariants
from tests.support.engines import flow, task
from tests.support.operation_counts import count_operations
from tests.support.steady_clock import steady_clock  # noqa: F401

PLANS = (
    JOB,
    KEYED,
    flow(POOLED, resources=POOL),
    flow(task("work"), concurrency=Concurrency(when_full="cancel_running")),
)


def merged(starts, **stamp):
    return StartRuns(tuple(map(encode_command, starts)), **stamp)


# The engine


def draw_start(rng, plans):
    return StartRun(
        f"r{rng.randrange(30)}",
        rng.choice([*plans, "00"]),
        b"{}",
        BASE,
        key=rng.choice("ab"),
        priority=rng.choice((0, 0, 5)),
        tenant=rng.choice(("", "", "acme")),
        delay_ms=rng.choice((0, 0, 0, 500)),
        token=rng.choice(("", "", "t1", "t2")),
        coalesce=rng.choice(("", "", "", "c")),
        audit=(b"{}", 5),
    )


def outcome_of(seed, *, is_merged):
    """Apply random starts, and return their outcomes, their other effects, and the records that they leave."""
    rng = random.Random(seed)
    shop = Shop(slots=rng.choice((0, 2)))
    plans = [shop.add_plan(evolve(plan, name=f"f{number}")) for number, plan in enumerate(PLANS)]
    shop.apply(SetQuota("default", rng.choice((6, 100))))
    starts = [draw_start(rng, plans) for _ in range(24)]
    if is_merged:
        entries = [shop.apply(merged(starts, **shop.stamp()))]
        outcomes = entries[0].result
        assert entries[0].refused is None
    else:
        entries = [shop.apply(replace(start, **shop.stamp())) for start in starts]
        outcomes = [(applied.result, applied.refused) for applied in entries]
    invariants.check(shop.state)

    effects = []
    events = defaultdict(list)
    for effect in (effect for applied in entries for effect in applied.effects):
        if isinstance(effect, Happened):
            events[effect.run] += effect.events
        else:
            effects.append(effect)
    for run in shop.state.runs.values():
        run.events = 0  # This digest depends on how the history is divided into entries.
    return outcomes, effects, events, shop.engine.state_hash()


@pytest.mark.parametrize("seed", range(20))
def test_merged_starts_act_like_consecutive_entries(seed):
    assert outcome_of(seed, is_merged=True) == outcome_of(seed, is_merged=False)


def test_a_fault_in_one_start_spares_the_others(monkeypatch):
    shop = Shop()
    shop.engine.strict = False
    start = admission.start

    def fail_for_b(state, run, command, overlap):
        assert run.id != "b"
        start(state, run, command, overlap)

    monkeypatch.setattr(admission, "start", fail_for_b)
    applied = shop.apply(merged(StartRun(run_id, shop.plan, b"{}", BASE) for run_id in "abc"))
    assert [refused for _, refused in applied.result] == [None, INTERNAL, None]
    assert [run.id for run in shop.state.runs.values()] == ["a", "c"]


def test_a_start_without_a_worker_bypasses_the_indexes_of_the_queue():
    shop = Shop()
    with count_operations() as counts:
        run = shop.try_start().result
    assert shop.state.is_stranded(shop.state.steps[run, 0, 0])
    assert "engine/scheduler/fair_queue.py:FairQueue._push" not in {name.lstrip("/") for name in counts}


# The leader


def proposals_of(commands, responses):
    return [Proposal(command, encode_command(command), responses.append, responses.append) for command in commands]


def sizes_of(proposals):
    return [len(proposal.command.starts) if isinstance(proposal.command, StartRuns) else 1 for proposal in proposals]


def test_only_neighbours_without_an_alias_are_merged():
    start = StartRun("r", "ab", b"{}")
    commands = [start, start, TimersDue(), start, replace(start, alias="a"), *[start] * (MAX_STARTS + 2)]
    assert sizes_of(merge_starts(proposals_of(commands, []), 1 << 20)) == [2, 1, 1, 1, MAX_STARTS, 2]


def test_merged_starts_fit_in_an_entry():
    commands = [StartRun("r", "ab", b"1" * size) for size in (100, 100, 900, 100, 100, 100)]
    proposals = list(merge_starts(proposals_of(commands, []), 1000))
    assert sizes_of(proposals) == [2, 1, 3]
    assert all(len(proposal.data) <= 1000 for proposal in proposals)


def test_each_proposer_gets_its_own_outcome_or_the_rejection():
    responses = []
    (proposal,) = merge_starts(proposals_of([StartRun("r", "ab", b"{}")] * 2, responses), 1000)
    error = Rejected("another leader overwrote the request", reason="lost")
    proposal.done(Applied(7, [(1, None), (1, admission.EXISTS)], None, ()))
    proposal.rejected(error)
    assert responses == [Applied(7, 1, None, ()), Applied(7, 1, admission.EXISTS, ()), error, error]


@pytest.mark.usefixtures("steady_clock")
async def test_a_burst_through_a_follower_is_merged(tmp_path):
    async with open_cluster(tmp_path, "abc") as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        host = follower.member.host
        first = await cluster.start('[nodes.nap]\nsleep = "1h"\n', follower)
        plan = host.view.run_by_id(first).plan
        commands = [StartRun(f"r{number % 30}", plan, b"{}") for number in range(40)]
        outcomes = {}

        async def start():
            command = commands.pop(0)
            position = 39 - len(commands)
            outcomes[position] = await host.submitter.request(command)

        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(start)

    runs = [outcomes[number].result for number in range(40)]
    assert runs == [*range(2, 32), *range(2, 12)]
    assert [outcomes[number].refused for number in range(40)] == [None] * 30 + [admission.EXISTS] * 10
    entry_count = len({applied.index for applied in outcomes.values()})
    # The follower forwards the first start at once, and its timer may fire in the middle of the burst.
    assert entry_count in range(1, 5)
