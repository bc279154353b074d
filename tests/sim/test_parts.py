"""Unit tests of the event heap, clocks, network, replicated registers and trace."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from graft.interfaces import Change
from graft.sim.heap import Heap
from graft.sim.network import PARTITION_SHAPES, Rates, both_ways
from graft.sim.rng import SplitMix
from tests.sim.traces import first_divergence
from tests.simulators.clocks import MemberClock
from tests.simulators.raft.network import RaftNetwork
from tests.simulators.raft.registers import ANSWERS, REGISTERS, RegisterCommand, Registers, decode
from tests.support.matrices import sampled
from tests.support.traces import RetainingTrace


def test_simultaneous_events_keep_their_order() -> None:
    heap, seen = Heap(), list[str]()
    heap.after(5, seen.append, "b")
    heap.at(5, seen.append, "c")
    heap.after(0, lambda: (seen.append("a"), heap.at(0, seen.append, "a2")))  # type: ignore[arg-type, func-returns-value]
    heap.run_until(5)
    assert seen == ["a", "a2", "b", "c"]
    assert heap.now_us == 5
    assert not heap.step()


@pytest.mark.release
@example(offset=-1009, drift=-1, now=0, wait=0)
@given(st.integers(-(10**9), 10**9), st.integers(-200_000, 200_000), st.integers(0, 10**9), st.integers(0, 10**7))
def test_timer_follows_the_local_clock(offset: int, drift: int, now: int, wait: int) -> None:
    clock = MemberClock(offset, drift)
    deadline = clock.seconds(now) + wait / 1_000_000
    delay = clock.true_delay_us(now, deadline)
    assert clock.seconds(now + delay) >= deadline
    assert delay <= 2 + 2 * wait


def test_clock_jumps_and_drift_changes() -> None:
    clock = MemberClock(1_000, 500_000)
    assert clock.local_us(2_000) == 4_000
    clock.set_drift(2_000, 0)
    assert clock.local_us(2_100) == 4_100
    clock.jump(2_100, -600)
    assert clock.local_us(2_100) == 3_500


class Wire:
    """A simulated network that records its deliveries."""

    def __init__(self, seed: int = 1) -> None:
        self.heap = Heap()
        self.fired: Counter[str] = Counter()
        self.came: list[tuple[str, str, int]] = []
        deliver = lambda source, target, message: self.came.append((source, target, message))  # noqa: E731
        self.net = RaftNetwork(
            self.heap, SplitMix(seed), deliver, self.fired, is_response=lambda message: message >= 1000
        )

    def send(self, count: int, source: str = "a", target: str = "b", first: int = 0) -> None:
        for number in range(first, first + count):
            self.net.send(source, target, number)

    def run(self, us: int = 10_000_000) -> list[int]:
        self.heap.run_until(self.heap.now_us + us)
        came, self.came = [m for _, _, m in self.came], []
        return came


def test_healthy_link_reorders_but_loses_nothing() -> None:
    wire = Wire()
    wire.send(200)
    came = wire.run()
    assert sorted(came) == list(range(200))
    assert came != sorted(came)
    assert not wire.fired


@pytest.mark.parametrize(("rate", "low", "high"), [(100, 60, 140), (300, 240, 360)])
def test_drops_and_duplicates_come_at_their_rates(rate: int, low: int, high: int) -> None:
    wire = Wire()
    wire.net.rates = Rates(drop=rate)
    wire.send(1000)
    assert low <= 1000 - len(wire.run()) == wire.fired["net.drop"] <= high
    wire.net.rates = Rates(duplicate=rate)
    wire.send(1000)
    assert low <= len(wire.run()) - 1000 == wire.fired["net.duplicate"] <= high


def test_bounded_queue_drops_overflow() -> None:
    wire = Wire()
    wire.net.rates = Rates(queue=3)
    wire.send(10)
    assert sorted(wire.run()) == [0, 1, 2]
    assert wire.fired == {"net.overflow": 7}


def test_cuts_drop_in_flight_messages_and_stack() -> None:
    wire = Wire()
    wire.send(5)
    wire.net.cut([("a", "b")])
    wire.net.cut([("a", "b")])
    assert wire.run() == []
    wire.net.heal([("a", "b")])
    wire.send(5)
    assert wire.run() == []
    wire.net.heal([("a", "b")])
    wire.send(5)
    assert len(wire.run()) == 5
    assert wire.fired == {"net.cut": 10}


def test_a_clog_holds_and_then_releases_a_burst() -> None:
    wire = Wire()
    wire.net.clog([("a", "b")])
    wire.send(5)
    assert wire.run() == []
    wire.net.unclog([("a", "b")])
    assert sorted(wire.run(0)) == [0, 1, 2, 3, 4]


def test_half_open_connection_drops_only_responses() -> None:
    wire = Wire()
    wire.net.drop_responses([("a", "b")])
    wire.send(3)
    wire.send(3, first=1000)
    assert sorted(wire.run()) == [0, 1, 2]
    wire.net.heal_all(["a", "b"])
    wire.send(3, first=1000)
    assert len(wire.run()) == 3


def test_fault_rates_do_not_affect_latency_draws() -> None:
    quiet, noisy = Wire(9), Wire(9)
    noisy.net.rates = Rates(drop=300, duplicate=300)
    for wire in (quiet, noisy):
        wire.send(50)
        wire.net.rates = Rates()
        wire.run()
        wire.send(1, first=77)
    assert quiet.heap.now_us == noisy.heap.now_us
    quiet_at, noisy_at = (next(t for t in range(10**6) if wire.run(1)) for wire in (quiet, noisy))
    assert quiet_at == noisy_at


@pytest.mark.parametrize("shape", PARTITION_SHAPES)
@sampled(100, seed=st.integers(0, 1000), size=st.integers(2, 7))
def test_every_shape_is_a_set_of_links_between_members(shape: str, seed: int, size: int) -> None:
    members = list("abcdefg"[:size])
    pairs = PARTITION_SHAPES[shape](members, SplitMix(seed))
    assert len(pairs) == len(set(pairs))
    assert all(a != b and a in members and b in members for a, b in pairs)


def test_a_ring_leaves_everyone_a_different_majority() -> None:
    for size in (4, 5, 6, 7):
        members = list("abcdefg"[:size])
        cut = set(PARTITION_SHAPES["ring"](members, SplitMix(size)))
        sees = {m: frozenset(o for o in members if (m, o) not in cut) for m in members}
        assert all(len(seen) > size // 2 for seen in sees.values())
        assert len(set(sees.values())) == size


def test_a_bridge_joins_two_sides_by_one_member() -> None:
    cut = set(PARTITION_SHAPES["bridge"](list("abcde"), SplitMix(3)))
    degree = Counter(a for a, _ in cut)
    assert sorted(degree[m] for m in "abcde") == [0, 2, 2, 2, 2]


def test_both_ways_returns_both_directions() -> None:
    assert sorted(both_ways("a", "bc")) == [("a", "b"), ("a", "c"), ("b", "a"), ("c", "a")]


def load(registers: Registers, changes: list[Change]) -> None:
    """Load the registers from the rows that `changes` would produce."""
    tables: dict[str, dict[bytes, bytes]] = {REGISTERS: {}, ANSWERS: {}}
    for table, key, value in changes:
        tables[table][key] = value or b""
    registers.read_rows(tables[REGISTERS].items(), tables[ANSWERS].items())


def test_cas_requires_the_expected_value() -> None:
    registers = Registers()
    assert registers.apply(RegisterCommand("a1", "write", "x", 1).encode())
    assert not registers.apply(RegisterCommand("a2", "cas", "x", 3, 2).encode())
    assert registers.apply(RegisterCommand("a3", "cas", "x", 3, 1).encode())
    assert registers.apply(RegisterCommand("a4", "cas", "y", 5).encode())
    assert (registers.read("x"), registers.read("y"), registers.read("z")) == (3, 5, None)


def test_duplicate_command_is_not_reapplied() -> None:
    registers = Registers()
    first = RegisterCommand("a1", "cas", "x", 1).encode()
    assert registers.apply(first)
    registers.apply(RegisterCommand("b1", "write", "x", 2).encode())
    before = registers.state_hash
    assert registers.apply(first)
    assert (registers.read("x"), registers.state_hash) == (2, before)


def test_deduplication_survives_a_reload() -> None:
    registers, other = Registers(), Registers()
    first = RegisterCommand("a1", "write", "x", 1).encode()
    registers.apply(first)
    registers.apply(RegisterCommand("b1", "write", "x", 2).encode())
    other.apply(RegisterCommand("z", "write", "q", 9).encode())
    load(other, registers.changes)
    assert other.state_hash == registers.state_hash
    other.apply(first)
    assert other.read("x") == 2


@given(st.lists(st.tuples(st.integers(0, 5), st.booleans(), st.integers(0, 2), st.integers(0, 3)), max_size=30))
def test_the_incremental_hash_is_the_hash_of_the_state(script: list[tuple[int, bool, int, int]]) -> None:
    registers, fresh = Registers(), Registers()
    for serial, write, key, value in script:
        command = RegisterCommand(
            f"c{serial}", "write" if write else "cas", f"k{key}", value, None if write else value - 1
        )
        assert decode(command.encode()) == command
        registers.apply(command.encode())
    load(fresh, registers.changes)
    assert fresh.state_hash == registers.state_hash
    assert fresh.applied_ids() == registers.applied_ids()


def test_malformed_command_is_rejected() -> None:
    with pytest.raises(ValueError, match="not a command"):
        decode(b"a b c 1 -")


def test_trace_hash_depends_on_its_records() -> None:
    digests = set()
    for changed in (None, 700, 999):
        trace = RetainingTrace()
        for number in range(1000):
            trace.add((number, "x" if number != changed else "y", None))
        digests.add(trace.hexdigest())
        assert len(trace.records()) == 1000
    assert len(digests) == 3


def test_first_divergence_is_reported() -> None:
    one: list[tuple[int | str | None, ...]] = [(1, "a"), (2, "b"), (3, "c")]
    assert first_divergence(one, one) == ""
    assert first_divergence(one, [(1, "a"), (2, "x"), (3, "c")]).startswith("record 1: (2, 'b') != (2, 'x')")
    assert "ends after 2" in first_divergence(one, one[:2])
