"""Simulated clients, which retry on other members and record a history.

A client has one request in flight. A write keeps its id across attempts, and must take effect at most once. If the
attempts run out, it enters the history as pending, unless every attempt was rejected.

Client connections are separate from the peer network, with their own delays, lost replies and duplicates.
"""

from __future__ import annotations

from attrs import define, evolve

from graft.sim.rng import stream
from tests.simulators.raft.history import Operation
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.registers import RegisterCommand
from tests.simulators.raft.service import ClientResponse
from tests.simulators.raft.world import World

MAX_PENDING_PER_KEY = 5


@define
class _Request:
    operation: Operation
    command: bytes | None  # None for a read
    attempts: int = 0
    open: int = 0  # attempts that were not rejected
    last_target: str | None = None  # the most recent target
    over: bool = False


class SimulatedClient:
    """A client that appends to the run's shared `history`."""

    def __init__(self, world: World, number: int, history: list[Operation], *, limit: int | None = None) -> None:
        self.world = world
        self.number = number
        self.history = history
        self.rng = stream(world.plan.seed, "client", number)
        self.done = 0
        self.limit = limit
        self._serial = 0
        self._last_values: dict[str, int | None] = {}
        self._leader: str | None = None
        self._open: _Request | None = None

    # Requests

    def think(self) -> None:
        """Schedule the next request after a random think time."""
        mean = self.world.plan.think_us * self.world.pace // 1000
        self.world.heap.after(1_000 + self.rng.exponential(mean), self.send_request)

    def send_request(self) -> None:
        if self.limit is not None and self.done >= self.limit:
            return
        self._open = self._next_request()
        self._attempt(self._open)

    def close(self) -> None:
        """Record an unanswered write as pending at the end of the run."""
        request = self._open
        if request is not None and not request.over and request.operation.kind != "read":
            self.history.append(request.operation)

    def _next_request(self) -> _Request:
        self._serial += 1
        world, rng = self.world, self.rng
        id, key = f"c{self.number}.{self._serial}", f"k{rng.below(world.plan.keys)}"
        kind = rng.below(100)
        if kind < 40 or world.pending.get(key, 0) >= MAX_PENDING_PER_KEY:
            return _Request(Operation(id, self.number, key, "read", world.now()), None)
        value = self.number * 100_000 + self._serial
        if kind < 70:
            operation = Operation(id, self.number, key, "write", world.now(), value=value)
            return _Request(operation, RegisterCommand(id, "write", key, value).encode())
        expected = self._last_values.get(key)
        operation = Operation(id, self.number, key, "cas", world.now(), value=value, expected=expected)
        return _Request(operation, RegisterCommand(id, "cas", key, value, expected).encode())

    def _attempt(self, request: _Request) -> None:
        """Send the request to the last known leader or to a random member."""
        world, plan = self.world, self.world.plan
        if request.over:
            return
        if request.attempts >= plan.attempts:
            self._give_up(request)
            return
        request.attempts += 1
        running = world.running()
        target = world.members.get(self._leader or "")
        if target is None or target not in running or request.attempts > 1 or self.rng.chance(250):
            target = self.rng.choice(running) if running else None
        if target is not None:
            if request.last_target not in (None, target.id):
                world.fired["client.elsewhere"] += 1
            request.last_target = target.id
            self._send(request, target)
            if self.rng.chance(plan.duplicated):
                world.fired["client.duplicate"] += 1
                self._send(request, self.rng.choice(running))
        world.heap.after(plan.patience_us, self._timed_out, request, request.attempts)

    def _send(self, request: _Request, target: SimulatedMember) -> None:
        request.open += 1
        needed = self.world.ledger.acknowledged  # a read must observe all earlier acknowledged writes
        self.world.heap.after(100 + self.rng.exponential(1_000), self._arrive, request, target, needed)

    def _arrive(self, request: _Request, target: SimulatedMember, needed: int) -> None:
        if target.alive:
            target.process.call_later(0, self._served, request, target, needed)

    def _served(self, request: _Request, target: SimulatedMember, needed: int) -> None:
        def reply(response: ClientResponse) -> None:
            if self.rng.chance(self.world.plan.lost_replies):
                self.world.fired["client.lost_reply"] += 1
            else:
                self.world.heap.after(100 + self.rng.exponential(1_000), self._responded, request, response)

        if request.command is None:
            lease = self.world.plan.lease_reads and self.rng.chance(700)
            target.service.read(request.operation.key, needed, lease, reply)
        else:
            target.service.write(request.command, reply)

    # Responses

    def _responded(self, request: _Request, response: ClientResponse) -> None:
        if response.outcome == "done":
            self._finished(request, response)
            return
        if response.outcome == "refused":
            request.open -= 1
        if not request.over:
            self._leader = response.leader
            delay = 5_000 + self.rng.exponential(30_000)
            self.world.heap.after(delay, self._retry, request, request.attempts)

    def _finished(self, request: _Request, response: ClientResponse) -> None:
        """Record a response. Late duplicates are recorded too, because they must agree."""
        operation, world = request.operation, self.world
        if operation.kind != "read":
            world.ledger.acknowledged = max(world.ledger.acknowledged, response.index)
            self.history.append(evolve(operation, returned=world.now(), result=response.value))
            world.acknowledged_ids.add(operation.id)
        elif not request.over:
            self.history.append(evolve(operation, returned=world.now(), result=response.value))
            self._last_values[operation.key] = response.value
        if not request.over:
            if operation.kind != "read" and response.value:
                self._last_values[operation.key] = operation.value  # type: ignore[assignment]
            request.over = True
            self.done += 1
            self._echo(request)
            self.think()

    def _echo(self, request: _Request) -> None:
        """Sometimes resend a write long after it completed, as a proxy might.

        Deduplication relies on natural keys, so there is no session that could have expired.
        """
        if request.command is not None and self.rng.chance(self.world.plan.echoes):
            self.world.heap.after(self.rng.between(300_000, 4_000_000), self._resend, request)

    def _resend(self, request: _Request) -> None:
        running = self.world.running()
        if running and not self.world.healing:
            self.world.fired["client.echo"] += 1
            self._send(request, self.world.leader() or self.rng.choice(running))

    def _retry(self, request: _Request, attempt: int) -> None:
        if attempt == request.attempts:
            self._attempt(request)

    def _timed_out(self, request: _Request, attempt: int) -> None:
        if attempt == request.attempts and not request.over:
            self.world.fired["client.timeout"] += 1
            self._leader = None
            self._attempt(request)

    def _give_up(self, request: _Request) -> None:
        request.over = True
        operation = request.operation
        if operation.kind != "read" and request.open:
            self.history.append(operation)
            key = operation.key
            self.world.pending[key] = self.world.pending.get(key, 0) + 1
        self.think()
