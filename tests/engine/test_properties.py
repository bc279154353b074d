"""Property tests of the engine with random plans and events.

Invariants hold after every apply, outcomes match a model of the language rules, and a log produces the same state
regardless of when the engine is drained, stored or reloaded.
"""

from __future__ import annotations

from typing import Any

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import asdict

from graft.engine import Decide, Engine, RunRemoved
from graft.engine.commands import (
    AttemptSettled,
    PauseRun,
    RegisterMember,
    RemoveRuns,
    SucceedAttempts,
    Success,
    SweepRun,
    decode_command,
)
from graft.engine.engine import HASH_KEY
from graft.engine.records import BY_TABLE, NONE, RUN_TABLES, decode_record, run_key
from graft.engine.retries import delay_ms
from graft.plan import Block, Catch, Concurrency, DeclaredPool, ErrorRecord, ForEach, Node, Plan, Repeat, Retry
from graft.plan.actions import FlowAction, GroupAction, PythonAction, RunAction, WaitAction
from graft.plan.joins import JOINS, RULES
from graft.plan.records import UNLIMITED_ATTEMPTS
from graft.statuses import FINAL, NO_ANSWER
from tests.support.engines import EngineHarness, load, load_and_apply, store
from tests.support.matrices import run_short_sample, sampled

SETTLED = ("succeeded", "succeeded", "failed", "skipped", "timed_out", "cancelled")
ERRORS = ("exit.1", "http.402", "timeout")
FAILED: dict[str, Any] = {"reason": "no", "error": ErrorRecord("expression", "no")}


maps = st.builds(ForEach, st.just(("list",)), max_parallel=st.none() | st.just(2), tolerate=st.integers(0, 2))
repeats = st.builds(Repeat, st.just(("const", True)), st.integers(1, 3), every_ms=st.sampled_from([0, 200]))
retries = st.builds(
    Retry,
    st.integers(1, 3),
    initial_ms=st.just(100),
    on=st.just(("exit", "timeout")),
    then=st.sampled_from(["fail", "fail", "pause", "pause_on"]),
)
uses = st.sampled_from([(), (), (("db", 1),), (("db", 2),), (("api", 1),), (("api", 1), ("cluster.gpu", 1), ("db", 1))])
priorities = st.sampled_from([None, None, ("const", 1), ("const", -1)])
bounds = st.builds(
    Concurrency,
    key=st.sampled_from([None, ("const", "k")]),
    limit=st.integers(1, 2),
    when_full=st.sampled_from(["queue", "queue", "reject", "cancel_running"]),
    max_queue=st.sampled_from([None, 1]),
)
POOLS = (DeclaredPool("db", 2), DeclaredPool("api", 0, 3, 1000))
label_requests = st.sampled_from([(), (), (), (("gpu", "*"),), (("gpu", "*"), ("zone", "eu"))])

coin = st.booleans()
late = st.sampled_from(["fail", "skip", "value"])
waits = st.one_of(
    st.builds(WaitAction, st.just("approval"), on_timeout=late),
    st.builds(WaitAction, st.just("signal"), signal=st.sampled_from(["go", "stop"]), on_timeout=late),
)
IDS = ("a1", "a2", "a3", "a4")  # answer IDs, few enough to repeat

undos = st.builds(Node, st.just("undo"), st.just(PythonAction("m:undo")), retry=st.none() | retries)
checks = st.builds(Node, st.just("check"), st.just(PythonAction("m:check")))
effects: st.SearchStrategy[dict[str, Any]] = st.one_of(
    st.just({}),
    st.just({}),
    st.fixed_dictionaries({"undo": undos}),
    st.fixed_dictionaries({"effect": st.just("once")}, optional={"undo": undos, "check": checks}),
)

MEMBERS = ("a", "b", "c")
CAPACITIES: tuple[dict[str, Any], ...] = (
    {},
    {"labels": (("gpu", "a100"),)},
    {"labels": (("gpu", "a100"), ("zone", "eu")), "zone": "eu"},
    {"node_types": ("python",), "zone": "eu", "version": 2},
    {"node_types": ("run",), "version": 1},
)
configs = st.fixed_dictionaries(
    {},
    optional={
        "total": st.integers(1, 4),
        "kinds": st.just((("run", 1),)),
        "default_kind": st.integers(1, 2),
        "max_runs": st.integers(1, 2),
        "retry_attempts": st.just(2),
        "min_version": st.integers(0, 2),
    },
)


@st.composite
def blocks(draw: st.DrawFn, depth: int = 0) -> list[Block]:
    """Draw a block followed by its nested blocks."""
    count = draw(st.integers(1, 5))
    names = [f"n{i}" for i in range(count)]
    targets = draw(st.sets(st.integers(1, count - 1), max_size=1)) if count > 2 else set()
    nodes: list[Node] = []
    inner: list[list[Block]] = []
    for i, name in enumerate(names):
        earlier = [] if i in targets else [names[j] for j in range(i)]
        needs = draw(st.sets(st.sampled_from(earlier), max_size=3)) if earlier else set()
        rest = [other for other in earlier if other not in needs]
        after = draw(st.sets(st.sampled_from(rest), max_size=1)) if rest else set()
        action: Any = draw(st.sampled_from([PythonAction("m:f"), RunAction("true")]))
        if depth < 2 and draw(st.integers(0, 4)) == 0:
            inner.append(draw(blocks(depth + 1)))
            action = "flow" if draw(st.booleans()) else "group"
        caught = [t for t in targets if t > i]
        nodes.append(
            Node(
                name,
                action,
                tuple(sorted(needs)),
                tuple(sorted(after)),
                join=draw(st.sampled_from(JOINS)),
                when=("const", True) if draw(st.integers(0, 4)) == 0 else None,
                for_each=draw(st.none() | maps) if draw(st.integers(0, 3)) == 0 else None,
                on_failure=draw(st.sampled_from(["fail", "continue", "continue"])),
                catch=(Catch(("http.402", "timeout"), names[caught[0]]),) if caught != [] and draw(coin) else (),
                retry=draw(st.none() | retries),
                timeout_ms=draw(st.none() | st.just(700)) if isinstance(action, str) else None,
                total_timeout_ms=draw(st.none() | st.none() | st.just(900)),
                runs_on=draw(label_requests),
                queue_timeout_ms=draw(st.none() | st.none() | st.just(400)),
                repeat=draw(repeats) if draw(st.integers(0, 3)) == 0 else None,
                uses=draw(uses) if not isinstance(action, str) else (),
                priority=draw(priorities) if not isinstance(action, str) else None,
                concurrency=draw(bounds) if draw(st.integers(0, 5)) == 0 else None,
                **(draw(effects) if action != "group" else {}),
            )
        )  # fmt: skip
    nodes = [_waiting(draw, node) if draw(st.integers(0, 5)) == 0 else node for node in nodes]
    caught_targets = {names.index(catch.to) for node in nodes for catch in node.catch}
    nodes = [
        node if i not in targets or i in caught_targets else _with(node, join="none_failed")
        for i, node in enumerate(nodes)
    ]
    finals = (Node("end", PythonAction("m:f")),) if draw(st.booleans()) else ()
    result = [Block("flow", f"b{depth}", (), finals, timeout_ms=draw(st.none() | st.just(2000)))]
    final_nodes = []
    for node in nodes:
        if isinstance(node.action, str):
            sub = inner.pop(0)
            index = len(result)
            group = node.action == "group"
            head = Block("group", sub[0].name, sub[0].nodes) if group else sub[0]
            result += [_moved(block, index) for block in [head, *sub[1:]]]
            node = _with(node, action=GroupAction(index) if group else FlowAction(index))
        final_nodes.append(node)
    result[0] = Block(
        result[0].kind, result[0].name, tuple(final_nodes), finals, outputs=("dict",) if draw(st.booleans()) else None,
        timeout_ms=result[0].timeout_ms, resources=POOLS,
        concurrency=draw(bounds) if depth == 0 and draw(st.integers(0, 3)) == 0 else None,
    )  # fmt: skip
    return result


def _waiting(draw: st.DrawFn, node: Node) -> Node:
    """Replace the node with one that waits for an answer."""
    if isinstance(node.action, str):
        return node
    retained = ("name", "needs", "after", "join", "when", "for_each", "on_failure", "catch", "repeat")
    fields = {name: getattr(node, name) for name in retained}
    return Node(action=draw(waits), timeout_ms=draw(st.none() | st.just(600)), **fields)


def _with(record: Any, **changes: Any) -> Any:
    return attrs.evolve(record, **changes)


def _moved(block: Block, by: int) -> Block:
    """Return the block with its child block indexes shifted."""
    nodes = [
        _with(node, action=_with(node.action, block=node.action.block + by))
        if isinstance(node.action, (GroupAction, FlowAction))
        else node
        for node in block.nodes
    ]
    return _with(block, nodes=tuple(nodes))


plans = blocks().map(lambda made: Plan("p", tuple(made)))


class Random(RuleBasedStateMachine):
    """Run and member events in any order. `EngineHarness` checks invariants after every apply."""

    @initialize(plan=plans, total=st.integers(1, 4), config=st.none() | configs)
    def begin(self, plan: Plan, total: int, config: dict[str, Any] | None) -> None:
        self.driven = EngineHarness(slots=(("*", total), ("run", 1)))
        self.driven.register("a", labels=(("gpu", "a100"), ("zone", "eu")))
        if config is not None:
            self.driven.configure(**config)
        self.driven.start(plan)
        self.plan = plan
        self.run = 1  # the newest
        self.finals: dict[tuple[int, int, int], str] = {}
        self.old: list[tuple[tuple[int, int, int], int]] = []  # finished attempts
        self.generation = 1
        self.more = 0  # additional runs started

    def key(self, data: st.DataObject) -> tuple[int, int, int]:
        return data.draw(st.sampled_from(sorted(self.driven.attempts)))

    @precondition(lambda self: self.driven.attempts)
    @rule(data=st.data(), status=st.sampled_from(SETTLED))
    def settle(self, data: st.DataObject, status: str) -> None:
        error = ErrorRecord(data.draw(st.sampled_from(ERRORS)), "x") if status in ("failed", "timed_out") else None
        key = self.key(data)
        self.old.append((key, self.driven.attempts[key].token))
        applied = self.driven.settle(key, status, error=error, jitter=data.draw(st.integers(0, 2**32 - 1)))
        assert applied.refused is None

    @precondition(lambda self: self.driven.attempts)
    @rule(data=st.data())
    def succeed_together(self, data: st.DataObject) -> None:
        """Settle several attempts in one entry, mixed with stale ones."""
        driven = self.driven
        keys = data.draw(st.lists(st.sampled_from(sorted(driven.attempts)), min_size=1, unique=True))
        late = data.draw(st.lists(st.sampled_from(self.old), max_size=2)) if self.old else []
        out = [(key, driven.attempts.pop(key).token) for key in keys]
        for key in keys:
            driven.effects.settle(driven.engine.state, key, "succeeded", None, b"1")
        successes = tuple(Success(*key, token, b"1") for key, token in data.draw(st.permutations(out + late)))
        applied = driven.apply(SucceedAttempts(successes, **driven.stamp()))
        assert sorted(applied.result) == sorted((*key, token) for key, token in late)
        self.old += out

    @precondition(lambda self: self.driven.decides)
    @rule(data=st.data(), yes=st.booleans())
    def decide(self, data: st.DataObject, yes: bool) -> None:
        effect = data.draw(st.sampled_from(self.driven.decides))
        ordinal = effect.key[2]
        state = self.driven.engine.state
        step = state.steps.get(effect.key)
        if ordinal == NONE:
            self.conclude(effect, yes, data.draw(st.booleans()))
            return
        if step is None or step.status != "ready":
            assert self.driven.decide(effect, "value", data=b"1") is not None  # stale: ignored
            return
        node = state.node_of(step)
        if step.reason == NO_ANSWER:
            self.driven.decide(effect, "value", data=b"0")
        elif not yes and node.when is not None and not effect.level:
            self.driven.decide(effect, "skip", reason="no")
        elif not yes and data.draw(st.booleans()):
            self.driven.decide(effect, "fail", **FAILED)
        elif node.for_each is not None and not effect.level:
            count = data.draw(st.integers(0, 4))
            taken = data.draw(st.sets(st.integers(0, 3))) if data.draw(st.integers(0, 3)) == 0 else set[int]()
            self.driven.items(effect, count, taken & {*range(count)})
        elif node.kind == "flow" and node.layer(effect.level) is None:
            self.driven.decide(effect, "params", data=b"{}")
        else:
            self.driven.decide(effect, **self._decision_arguments(effect, node))

    @staticmethod
    def _decision_arguments(effect: Decide, node: Node | None) -> dict[str, Any]:
        """Return the decision arguments that let a step proceed, with a prompt for wait steps."""
        is_question = node is not None and node.kind == "wait" and node.layer(effect.level) is None
        return {"what": "wait", "data": b'"well?"', "reason": "well?"} if is_question else {}

    def conclude(self, effect: Decide, yes: bool, again: bool) -> None:
        scope = self.driven.engine.state.scopes.get(effect.key[:2])
        if not yes and scope is not None and scope.kind == "loop" and again:
            self.driven.decide(effect, "again", **FAILED)
        elif yes:
            self.driven.decide(effect, "outputs", data=b"{}")
        else:
            self.driven.decide(effect, "fail", **FAILED)

    @precondition(lambda self: self.more < 3)
    @rule(name=st.sampled_from(["p", "q"]))
    def start_another(self, name: str) -> None:
        """Start a run that competes for slots, pools and keys."""
        self.more += 1
        self.driven.start(_with(self.plan, name=name), f"more-{self.more}")

    @rule(limit=st.integers(0, 2), count=st.integers(0, 1))
    def limit_pools_of_the_cluster(self, limit: int, count: int) -> None:
        pools = (DeclaredPool("gpu", limit, count, 500 * count),) if limit or count else ()
        self.driven.configure(pools=pools)

    @rule(milliseconds=st.integers(1, 1000))
    def wait(self, milliseconds: int) -> None:
        self.driven.timers(milliseconds)

    @rule()
    def reload(self) -> None:
        self.driven.reload()

    @rule(data=st.data(), had_effect=st.booleans())
    def resolve(self, data: st.DataObject, had_effect: bool) -> None:
        state = self.driven.engine.state
        steps = [key for key, step in state.steps.items() if step.status == "uncertain" or state.is_parked(step)]
        steps = [key for key in steps if not state.is_open(state.steps[key])]
        if steps:
            assert self.driven.resolve(data.draw(st.sampled_from(sorted(steps))), had_effect).refused is None

    @rule(data=st.data(), id=st.sampled_from(IDS), refuses=st.booleans())
    def answer(self, data: st.DataObject, id: str, refuses: bool) -> None:
        """Answer a step before, during or after its wait."""
        state = self.driven.engine.state
        steps = [key for key, step in state.steps.items() if state.node_of(step).kind == "wait"]
        if steps:
            self.driven.answer(data.draw(st.sampled_from(sorted(steps))), id, None if refuses else b"{}")

    @rule(name=st.sampled_from(["go", "stop"]), id=st.sampled_from(IDS))
    def signal(self, name: str, id: str) -> None:
        self.driven.signal(name, id, run=self.run)

    def end_attempts(self, member: str) -> None:
        self.old += [(key, attempt.token) for key, attempt in self.driven.attempts.items() if attempt.member == member]

    @rule(member=st.sampled_from(MEMBERS), capacity=st.sampled_from(CAPACITIES), crash=st.booleans())
    def register(self, member: str, capacity: dict[str, Any], crash: bool) -> None:
        self.end_attempts(member)
        if crash:
            self.driven.reload()
        assert self.driven.register(member, **capacity).refused is None

    @precondition(lambda self: self.driven.incarnations)
    @rule(data=st.data())
    def member_goes_down(self, data: st.DataObject) -> None:
        member = data.draw(st.sampled_from(sorted(self.driven.incarnations)))
        self.end_attempts(member)
        assert self.driven.down(member).refused is None

    @rule(member=st.sampled_from(MEMBERS))
    def forget(self, member: str) -> None:
        self.end_attempts(member)
        self.driven.forget(member)

    @rule(member=st.sampled_from(MEMBERS), draining=st.booleans(), own=st.booleans())
    def drain_member(self, member: str, draining: bool, own: bool) -> None:
        self.driven.drain_member(member, draining, self.driven.incarnations.get(member, 0) if own else 0)

    @rule(config=configs)
    def configure(self, config: dict[str, Any]) -> None:
        self.driven.configure(**config)

    @precondition(lambda self: self.old)
    @rule(data=st.data(), status=st.sampled_from(["succeeded", "failed", "lost"]))
    def settle_late(self, data: st.DataObject, status: str) -> None:
        """Check promise 2: late, duplicate and fenced results change nothing."""
        key, token = data.draw(st.sampled_from(self.old))
        now = self.driven.attempts.get(key)
        assert now is None or now.token != token, "a token was given twice"
        applied = self.driven.apply(AttemptSettled(*key, token=token, status=status, value=b"0", **self.driven.stamp()))
        assert applied.refused is not None
        assert applied.effects == ()

    @precondition(lambda self: self.driven.incarnations)
    @rule(data=st.data())
    def register_again(self, data: st.DataObject) -> None:
        """Check that a repeated registration changes nothing."""
        driven = self.driven
        member = data.draw(st.sampled_from(sorted(driven.incarnations)))
        record = driven.engine.state.members[member]
        capacity = {name: getattr(record, name) for name in ("labels", "node_types", "zone", "version")}
        driven.drain()
        before = driven.engine.state_hash()
        driven.apply(RegisterMember(member, record.incarnation, record.slots, **capacity, **driven.stamp()))
        driven.drain()
        assert driven.engine.state_hash() == before

    @rule()
    def drain(self) -> None:
        self.driven.drain()

    @rule()
    def pause(self) -> None:
        self.driven.pause()

    @rule(reason=st.sampled_from(["by ann", "by bob: lunch"]))
    def operator_pauses(self, reason: str) -> None:
        """Pause the run as an operator, so that nothing starts until it is resumed."""
        driven = self.driven
        if driven.apply(PauseRun(self.run, "person", 0, reason, **driven.stamp())).refused is None:
            assert driven.engine.state.runs[self.run].pause_note == reason

    @rule()
    def go_on(self) -> None:
        self.driven.unpause(self.run)

    @rule(data=st.data())
    def cancel(self, data: st.DataObject) -> None:
        if data.draw(st.integers(0, 5)):
            steps = sorted(self.driven.engine.state.steps)
            if steps:
                self.driven.cancel(*data.draw(st.sampled_from(steps)))
        else:
            self.driven.cancel()

    @rule()
    def retry(self) -> None:
        applied = self.driven.retry()
        if applied.refused is None:
            self.finals.clear()

    @rule(generation=st.integers(1, 3), again=st.booleans())
    def remove(self, generation: int, again: bool) -> None:
        """Remove the run and free its ID, unless it is still live."""
        driven, run = self.driven, self.run
        live = {run.no for run in driven.engine.state.live_runs()}
        applied = driven.apply(RemoveRuns(((run, generation),), **driven.stamp()))
        assert applied.refused is None
        if not applied.result:
            return
        assert run not in live
        (effect,) = applied.effects
        assert isinstance(effect, RunRemoved)
        assert (effect.run, effect.run_id) == (run, "r")
        if again and (started := driven.start(self.plan)).refused is None:
            self.run = started.result

    @precondition(lambda self: self.driven.engine.state.removed)
    @rule(limit=st.integers(1, 20))
    def sweep(self, limit: int) -> None:
        driven = self.driven
        run = min(driven.engine.state.removed)
        applied = driven.apply(SweepRun(run, limit, **driven.stamp()))
        assert (applied.refused, applied.effects) == (None, ())
        driven.drain()
        left = [
            at for at in driven.stored if at[0] in ("runs", "live", "keys", *RUN_TABLES) and at[1][:8] == run_key(run)
        ]
        assert applied.result == (left == [])

    @invariant()
    def a_recorded_result_never_changes(self) -> None:
        """Check promise 2 within a generation."""
        if not hasattr(self, "driven"):
            return
        answers = [(step.run, step.answer) for step in self.driven.engine.state.steps.values() if step.answer]
        assert len(answers) == len(set(answers)), "an answer counted twice"
        for key, step in self.driven.engine.state.steps.items():
            if step.status in FINAL:
                assert self.finals.setdefault(key, step.status) == step.status

    def teardown(self) -> None:
        if hasattr(self, "driven"):
            self._finish()
            check_replay(self.driven)

    def _finish(self) -> None:
        """Check promise 9: once faults stop, the run finishes or waits with a reason."""
        driven = self.driven
        for run in [run.no for run in driven.engine.state.runs.values() if run.paused]:
            driven.unpause(run)
        driven.configure()
        driven.register("z", labels=(("gpu", "a100"), ("zone", "eu")))
        for _ in range(2000):
            if driven.attempts:
                driven.settle(min(driven.attempts))
            elif driven.decides:
                self._answer(driven.decides[0])
            elif driven.engine.next_timer()[0] is not None:
                driven.timers(1000)
            else:
                break
        waiting = [step for step in driven.engine.state.steps.values() if step.status in ("waiting", "uncertain")]
        assert not any(driven.engine.state.is_stranded(step) for step in waiting)
        assert driven.engine.state.live_runs() == [] or waiting

    def _answer(self, effect: Any) -> None:
        driven = self.driven
        step = driven.engine.state.steps.get(effect.key)
        node = None if step is None else driven.engine.state.node_of(step)
        if effect.key[2] == NONE:
            driven.decide(effect, "outputs", data=b"{}")
        elif node is not None and node.for_each is not None and not effect.level:
            driven.items(effect, 2)
        elif node is not None and node.kind == "flow" and node.layer(effect.level) is None:
            driven.decide(effect, "params", data=b"{}")
        elif step is not None and step.reason == NO_ANSWER:
            driven.decide(effect, "value", data=b"0")
        else:
            driven.decide(effect, **self._decision_arguments(effect, node))


def check_replay(driven: EngineHarness) -> None:
    """Check that replaying the log with different drain and reload points produces the same state."""
    stored: dict[tuple[str, bytes], bytes] = {}
    engine = Engine(strict=True)
    for index, data in enumerate(driven.log, start=1):
        load_and_apply(engine, stored, index, decode_command(data))
        store(engine, stored)
        if index % 3 == 0:
            engine = load(stored, index)
    driven.drain()
    assert _records(stored) == _records(driven.stored)
    assert engine.state_hash() == driven.engine.state_hash()
    assert stored == driven.stored


def _records(stored: dict[tuple[str, bytes], bytes]) -> list[Any]:
    """Decode the records for readable assertion diffs."""
    return [
        (table, key, asdict(decode_record(table, value)) | {"epoch": 0})
        for (table, key), value in sorted(stored.items())
        if table in BY_TABLE and key != HASH_KEY
    ]


Random.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None, report_multiple_bugs=False)
TestRandom = pytest.mark.release(Random.TestCase)


@pytest.mark.slow
def test_short_sample() -> None:
    run_short_sample(Random)


# Model: step statuses in a flat flow with contained failures, derived from the language rules


@st.composite
def flat(draw: st.DrawFn) -> tuple[Plan, dict[str, str]]:
    nodes = []
    for i in range(draw(st.integers(1, 7))):
        earlier = [f"n{j}" for j in range(i)]
        needs = draw(st.sets(st.sampled_from(earlier), max_size=3)) if earlier else set()
        rest = sorted(set(earlier) - needs)
        after = draw(st.sets(st.sampled_from(rest), max_size=1)) if rest else set()
        join = draw(st.sampled_from([join for join in JOINS if not RULES[join].is_race]))
        edges = (tuple(sorted(needs)), tuple(sorted(after)))
        nodes.append(Node(f"n{i}", PythonAction("m:f"), *edges, join, on_failure="continue"))
    outcomes = {node.name: draw(st.sampled_from(["succeeded", "failed"])) for node in nodes}
    return Plan("p", (Block("flow", "p", tuple(nodes)),)), outcomes


def model(plan: Plan, outcomes: dict[str, str]) -> dict[str, str]:
    statuses: dict[str, str] = {}
    blocking: set[str] = set()  # those that have failed, and the skips that hide a failure
    for node in plan.root.nodes:  # topological order
        needs = [statuses[name] for name in node.needs]
        is_blocked = not blocking.isdisjoint(node.needs)
        runs = {
            "none_failed": not is_blocked and (not needs or "succeeded" in needs),
            "all_succeeded": all(status == "succeeded" for status in needs),
            "all_done": True,
            "any_failed": "failed" in needs or not needs,
        }
        assert runs.keys() <= set(JOINS), f"graft/plan/joins.py has no rule {runs.keys() - set(JOINS)}"
        assert node.join in runs, f"say in tests/engine/test_properties.py when a node with the join {node.join} runs"
        statuses[node.name] = outcomes[node.name] if runs[node.join] else "skipped"
        if statuses[node.name] == "failed" or (is_blocked and not runs[node.join] and node.join != "any_failed"):
            blocking.add(node.name)
    return statuses


@sampled(100, case=flat(), data=st.data())
def test_step_statuses_match_model(case: tuple[Plan, dict[str, str]], data: st.DataObject) -> None:
    plan, outcomes = case
    driven = EngineHarness(slots=(("*", data.draw(st.integers(1, 3))),))
    driven.register()
    driven.start(plan)
    names = [node.name for node in plan.root.nodes]
    while driven.attempts:
        key = data.draw(st.sampled_from(sorted(driven.attempts)))
        driven.settle(key, outcomes[names[key[2]]])
    assert driven.statuses() == model(plan, outcomes)
    assert driven.ended == {"r": "succeeded"}


@given(
    retry=st.builds(
        Retry,
        initial_ms=st.integers(0, 10_000),
        factor=st.floats(1, 10),
        max_ms=st.integers(0, 60_000),
        jitter=st.booleans(),
    ),
    attempt=st.integers(1, 10_000),
    draw=st.integers(0, 2**32 - 1),
    after=st.none() | st.integers(0, 10**9),
)
def test_a_delay_is_never_longer_than_max(retry: Retry, attempt: int, draw: int, after: int | None) -> None:
    assert 0 <= delay_ms(retry, attempt, draw, after) <= retry.max_ms


def test_the_backoff_of_unlimited_retries_does_not_overflow() -> None:
    assert delay_ms(Retry(factor=1000, jitter=False), UNLIMITED_ATTEMPTS - 1, 0) == Retry().max_ms


@pytest.mark.parametrize("retry", [Retry(factor=1, jitter=False), Retry(initial_ms=0, jitter=False)])
def test_constant_delay_is_computed_in_constant_time(retry: Retry) -> None:
    assert delay_ms(retry, 10**12, 0) == retry.initial_ms
