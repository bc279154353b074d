"""Random plans that cover every engine feature.

Each plan first draws a rate per feature (swarm testing: Groce et al., ISSTA 2012). Plans that concentrate on a few
features find more bugs than plans with a little of everything.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import evolve

from graft.plan import Block, Cache, Catch, Concurrency, DeclaredPool, ForEach, Node, Plan, Repeat, Retry, StateField
from graft.plan.actions import (
    FailAction,
    FlowAction,
    GroupAction,
    PythonAction,
    RunAction,
    SleepAction,
    UntilAction,
    ValueAction,
    WaitAction,
)
from graft.plan.hooks import ANOMALY_EVENT, EVENTS, LATE_EVENT
from graft.plan.joins import JOINS
from graft.plan.pools import NO_LIMIT, WhenFull
from graft.sim.rng import SplitMix

RATES: Final = (0, 0, 0, 100, 300, 600)  # per mille
FEATURES: Final = [
    "needs",
    "after",
    "join",
    "when",
    "for_each",
    "on_failure",
    "catch",
    "ends",
    "retry",
    "timeout",
    "total_timeout",
    "queue_timeout",
    "repeat",
    "uses",
    "priority",
    "runs_on",
    "concurrency",
    "once",
    "check",
    "undo",
    "scope",
    "small_kind",
    "wait",
    "finals",
    "outputs",
    "cache",
    "expands",
]
SHARED: Final = "shared.both"
POOLS: Final = (DeclaredPool("db", 2), DeclaredPool("api", 0, 3, 1000), DeclaredPool(SHARED, 2, 20, 1000))
SUB_FLOW_POOLS: Final = (*POOLS[:-1], DeclaredPool(SHARED, 1, 30, 1000))
USES: Final = ((("db", 1),), (("db", 2),), (("api", 1),), ((SHARED, 1), ("cluster.gpu", 1)), (("api", 1), ("db", 1)))
KEY_LIMITS: Final = (
    *((1, None), (2, None), (1, None), (2, None)),
    *((1, (3, 1000)), (NO_LIMIT, (5, 1000)), (NO_LIMIT, (1, 1000)), (2, (45, 1000))),
)
PLACES: Final = ((("gpu", "*"),), (("gpu", "*"), ("zone", "eu")))
COMPUTED: Final = ("var", "params.p")
SIGNALS: Final = ("go", "stop")
NEEDS: Final = ((("cpu", 500),), (("cpu", 1000),), (("cpu", 1500), ("memory", 3)), (("cpu", 2000),), (("disk", 1),))
DEPTH: Final = 2
FIELDS: Final = (StateField("count", "int", "add", "0"), StateField("names", ("list", "string"), "append", "[]"))


FLAT: Final = frozenset({"needs", "after", "join", "on_failure", "catch", "ends", "wait", "finals"})
"""The features that the reference model supports."""


def draw_plan(rng: SplitMix, *, is_flat: bool = False) -> Plan:
    generator = _PlanGenerator(rng, FLAT if is_flat else frozenset(FEATURES))
    generator.build()
    generator.share_state()
    hooks = () if is_flat else generator.hooks()
    if not is_flat:
        generator.need_machines()
    generator.catch_in_finally()
    generator.keep_going()
    return Plan("p", tuple(generator.blocks), hooks=hooks)


def draw_added(rng: SplitMix) -> Plan:
    """Draw a small plan for a step to add dynamically."""
    generator = _PlanGenerator(rng, frozenset(FEATURES))
    generator.most = rng.between(1, 3) + 2
    generator.blocks.append(Block("flow", "p", ()))
    generator.add_group()
    return Plan("p", tuple(generator.blocks))


def draw_flow_calls(rng: SplitMix) -> list[tuple[Node, Block]]:
    """Draw calls with their sub-flows. These have the name of the trial's flow, and so may compete for its keys."""
    generator = _PlanGenerator(rng, frozenset(FEATURES) - {"expands", "scope", "wait"})
    generator.rates["concurrency"] = 500
    generator.most = 2
    generator.blocks.append(Block("flow", "p", ()))
    return [generator.flow_call(f"s{number}") for number in range(rng.between(0, 3))]


def draw_calls(rng: SplitMix) -> list[Node]:
    """Draw the tasks that an async flow calls. Many are `once`, with a check and an undo."""
    generator = _PlanGenerator(rng, frozenset(FEATURES) - {"expands"})
    generator.rates |= {feature: rng.choice((300, 600, 900)) for feature in ("once", "check", "undo")}
    return [generator.call(f"c{number}") for number in range(rng.between(1, 7))]


def _for_once(retry: Retry) -> Retry:
    """Return a policy for a `once` step. One without `on` stays as it is, and so needs the step's check."""
    return retry if "*" in retry.on else evolve(retry, on=("exit.1",))


def without_check_delays(nodes: tuple[Node, ...]) -> tuple[Node, ...]:
    """Let negative checks count at once. The default delay outlasts most orphans, which hides races with them."""
    return tuple(node if node.check is None else evolve(node, check_delay_ms=0) for node in nodes)


def change_plan(plan: Plan, rng: SplitMix) -> Plan:
    """Return a new version of a plan with some nodes changed, added or removed."""
    return evolve(plan, blocks=tuple(_changed(block, rng) if rng.chance(600) else block for block in plan.blocks))


def _changed(block: Block, rng: SplitMix) -> Block:
    nodes = [_changed_node(node, rng) if node.action.is_task else node for node in block.nodes]
    handlers = {catch.to for node in nodes for catch in node.catch}
    needed = handlers | {name for node in nodes for name in (*node.needs, *node.after)}
    nodes = [node for node in nodes if node.name in needed or not rng.chance(200)]
    name, at = f"x{rng.below(3)}", rng.below(len(nodes) + 1)
    if rng.chance(500) and name not in {node.name for node in (*nodes, *block.finals)}:
        for i in range(at, len(nodes)):  # keep the topological order
            if nodes[i].name not in handlers and rng.chance(200):
                nodes[i] = evolve(nodes[i], needs=tuple(sorted((*nodes[i].needs, name))))
        needs = tuple(sorted(node.name for node in nodes[:at] if rng.chance(300)))
        nodes.insert(at, Node(name, PythonAction("m:f"), needs=needs))
    return evolve(block, nodes=tuple(nodes))


def _changed_node(node: Node, rng: SplitMix) -> Node:
    """Randomly change a node's action or scheduling options."""
    if rng.chance(200):
        node = evolve(node, action=PythonAction(rng.choice(("m:f", "m:g"))))
    if rng.chance(200):
        node = evolve(node, uses=rng.choice(((), *USES)), runs_on=rng.choice(((), *PLACES)))
    if node.for_each is not None and rng.chance(300):
        node = evolve(node, for_each=evolve(node.for_each, max_parallel=rng.choice((None, 1, 3))))
    if rng.chance(100):
        bound = Concurrency(("const", "k"), rng.between(1, 2))
        node = evolve(node, concurrency=rng.choice((None, bound)), timeout_ms=rng.choice((None, 1000)))
    return node


class _PlanGenerator:
    def __init__(self, rng: SplitMix, features: frozenset[str]) -> None:
        self.rng = rng
        self.rates = {feature: rng.choice(RATES) * (feature in features) for feature in FEATURES}
        self.rates["needs"] = rng.choice((300, 600, 900))
        self.blocks: list[Block] = []
        self.most = rng.between(2, 7)

    def has(self, feature: str) -> bool:
        return self.rng.chance(self.rates[feature])

    def build(self) -> None:
        self._block("flow", "p", 0)
        self.blocks[0] = evolve(self.blocks[0], concurrency=self._concurrency())

    def add_group(self) -> None:
        self._block("group", "p", 1)

    def call(self, name: str) -> Node:
        return Node(name, PythonAction(f"m:{name}", role="call"), **self._task_options(is_final=False))

    def flow_call(self, name: str) -> tuple[Node, Block]:
        del self.blocks[1:]
        number = self._block("flow", "p", 1)
        flow = evolve(self.blocks[number], concurrency=self._concurrency() or Concurrency(COMPUTED))
        return Node(name, FlowAction(number), concurrency=self._concurrency()), flow

    def share_state(self) -> None:
        """Add state fields to some flows."""
        rate = self.rng.choice(RATES)
        for number, block in enumerate(self.blocks):
            if block.kind == "flow" and self.rng.chance(rate):
                self.blocks[number] = evolve(block, state=FIELDS)

    def need_machines(self) -> None:
        """Add resource requirements to some tasks."""
        rate = self.rng.choice((0, 0, 300, 900))
        for number, block in enumerate(self.blocks):
            nodes = tuple(map(self._with_resources, block.nodes, [rate] * len(block.nodes), strict=False))
            self.blocks[number] = evolve(block, nodes=nodes)

    def _with_resources(self, node: Node, rate: int) -> Node:
        has_resources = node.action.is_task and self.rng.chance(rate)
        return evolve(node, resources=self.rng.choice(NEEDS)) if has_resources else node

    def catch_in_finally(self) -> None:
        """Make the second step of some `finally` blocks catch errors from the first."""
        for number, block in enumerate(self.blocks):
            if len(block.finals) == 2 and self.rng.chance(300):
                first, second = block.finals
                caught = evolve(first, catch=(Catch(("*",), second.name),))
                ends: Any = self.rng.choice((None, "failed"))
                handler = evolve(second, needs=(), after=(first.name,), ends=ends)
                self.blocks[number] = evolve(block, finals=(caught, handler))

    def keep_going(self) -> None:
        """Turn `fail_fast` off in some flows, and override it in some groups and maps."""
        rate = self.rng.choice((0, 0, 500, 900))
        for number, block in enumerate(self.blocks):
            nodes = tuple(self._with_fail_fast(node, rate // 2) for node in block.nodes)
            keeps_going = block.kind == "flow" and self.rng.chance(rate)
            self.blocks[number] = evolve(block, nodes=nodes, fail_fast=not keeps_going)

    def _with_fail_fast(self, node: Node, rate: int) -> Node:
        is_eligible = node.for_each is not None or isinstance(node.action, GroupAction)
        return evolve(node, fail_fast=self.rng.chance(300)) if is_eligible and self.rng.chance(rate) else node

    def hooks(self) -> tuple[Node, ...]:
        rate = self.rng.choice(RATES)
        return tuple(
            self._inner(event) for event in sorted(EVENTS.keys() - {ANOMALY_EVENT, LATE_EVENT}) if self.rng.chance(rate)
        )

    def _block(self, kind: Any, name: str, depth: int) -> int:
        """Add a block followed by its nested blocks, and return its index."""
        number = len(self.blocks)
        self.blocks.append(Block(kind, name, ()))
        nodes = self._body(depth)
        finals: list[Node] = []
        for i in range(self.rng.between(1, 2) if self.has("finals") else 0):
            final = self._node(f"f{i}", depth, is_final=True)
            finals.append(evolve(final, needs=tuple(other.name for other in finals if self.has("needs"))))
        pools = SUB_FLOW_POOLS if depth else POOLS
        self.blocks[number] = Block(
            kind,
            name,
            tuple(nodes),
            tuple(finals),
            outputs=("dict",) if kind == "flow" and self.has("outputs") else None,
            timeout_ms=self.rng.between(200, 3000) if kind == "flow" and self.has("timeout") else None,
            resources=pools if kind == "flow" else (),
        )
        return number

    def _body(self, depth: int) -> list[Node]:
        """Draw the nodes of a block, fewer at each level of nesting.

        Every edge and every `catch` leads from an earlier node to a later one, so the block has no cycle.
        """
        count = self.rng.between(1, max(1, self.most - 2 * depth))
        nodes: list[Node] = []
        handlers = {i for i in range(1, count) if self.has("catch")}
        caught: set[int] = set()
        for i in range(count):
            node = self._node(f"n{i}", depth)
            earlier = [other.name for other in nodes]
            sources = [j for j in range(i) if i in handlers and self.rng.chance(400)]
            for j in sources:
                on = self.rng.choice((("*",), ("exit",), ("http.402", "timeout")))
                nodes[j] = evolve(nodes[j], catch=(*nodes[j].catch, Catch(on, node.name)))
                caught.add(i)
            if sources:  # only the catch starts a handler, so its other edges just order it
                after = {nodes[j].name for j in sources} | {name for name in earlier if self.has("after")}
                node = evolve(node, after=tuple(sorted(after)), ends="failed" if self.has("ends") else None)
            else:
                needs = [name for name in earlier[-4:] if self.has("needs") and self.rng.chance(600)]
                rest = [name for name in earlier if name not in needs and self.has("after")]
                join = self.rng.choice(JOINS) if self.has("join") else "none_failed"
                node = evolve(node, needs=tuple(sorted(needs)), after=tuple(sorted(rest[:1])), join=join)
            nodes.append(node)
        return nodes

    def _node(self, name: str, depth: int, *, is_final: bool = False) -> Node:
        """Draw a node without edges."""
        action: Any = self.rng.choice((PythonAction("m:f"), RunAction("true")))
        options: dict[str, Any] = {}
        if depth < DEPTH and self.has("scope"):
            kind = self.rng.choice(("group", "flow"))
            number = self._block(kind, f"{name}-{len(self.blocks)}" if kind == "flow" else name, depth + 1)
            action = GroupAction(number) if kind == "group" else FlowAction(number)
            if kind == "flow" and self.has("undo") and not is_final:
                options["undo"] = self._inner("undo")
        elif self.has("wait"):
            action = self._wait()
        elif self.has("small_kind"):
            small = (ValueAction(("const", 1)), ValueAction(COMPUTED), FailAction(COMPUTED))
            action = self.rng.choice((*small, SleepAction(("const", 300)), UntilAction(COMPUTED)))
            return Node(name, action, when=COMPUTED if self.has("when") else None, on_failure=self._on_failure())
        else:
            options = self._task_options(is_final)
        return Node(
            name,
            action,
            when=COMPUTED if self.has("when") else None,
            for_each=self._for_each() if self.has("for_each") else None,
            on_failure=self._on_failure(),
            timeout_ms=self.rng.between(50, 2000) if self.has("timeout") else None,
            total_timeout_ms=self.rng.between(100, 3000) if self.has("total_timeout") else None,
            repeat=Repeat(COMPUTED, self.rng.between(1, 3), self.rng.choice((0, 200))) if self.has("repeat") else None,
            concurrency=None if isinstance(action, WaitAction) else self._concurrency(),
            **options,
        )

    def _wait(self) -> WaitAction:
        on_timeout: Any = self.rng.choice(("fail", "skip", "value"))
        if self.rng.chance(500):
            return WaitAction("approval", COMPUTED, on_timeout=on_timeout)
        return WaitAction("signal", signal=self.rng.choice(SIGNALS), on_timeout=on_timeout)

    def _task_options(self, is_final: bool) -> dict[str, Any]:
        options: dict[str, Any] = {
            "retry": self._retry() if self.has("retry") else None,
            "queue_timeout_ms": self.rng.between(20, 1500) if self.has("queue_timeout") else None,
            "uses": self.rng.choice(USES) if self.has("uses") else (),
            "priority": self.rng.choice((("const", 1), ("const", -1), COMPUTED)) if self.has("priority") else None,
            "runs_on": self.rng.choice(PLACES) if self.has("runs_on") else (),
        }
        if self.has("once"):
            retry = options["retry"]
            options |= {"effect": "once", "retry": None if retry is None else _for_once(retry)}
            options["check"] = self._inner("check") if self.has("check") else None
            if retry is None and options["check"] is not None and self.rng.chance(400):
                options["retry"] = Retry(initial_ms=100)
        if self.has("undo") and not is_final:
            options["undo"] = self._inner("undo")
        elif "effect" not in options and self.has("cache"):
            options["cache"] = Cache(self.rng.choice((300, 10_000)))
        elif "effect" not in options and self.has("expands"):
            options["expands"] = True
        return options

    def _inner(self, name: str) -> Node:
        labels = self.rng.choice(PLACES) if self.has("runs_on") else ()
        return Node(name, PythonAction(f"m:{name}"), retry=self._retry() if self.has("retry") else None, runs_on=labels)

    def _on_failure(self) -> Any:
        return "continue" if self.has("on_failure") else "fail"

    def _for_each(self) -> ForEach:
        is_share = self.rng.chance(200)
        tolerate = 50 if is_share else self.rng.choice((0, 0, 1, 2))
        return ForEach(COMPUTED, "item", self.rng.choice((None, None, 1, 2)), tolerate, is_share)

    def _retry(self) -> Retry:
        return Retry(
            self.rng.between(1, 3),
            initial_ms=self.rng.choice((0, 100)),
            on=self.rng.choice((("*",), ("exit", "timeout"))),
            then=self.rng.choice(("fail", "fail", "pause", "pause_on")),
            max_lost=self.rng.choice((10, 10, 1)),
        )

    def _concurrency(self) -> Concurrency | None:
        if not self.has("concurrency"):
            return None
        key = self.rng.choice((None, ("const", "k"), COMPUTED))
        limit, rate = self.rng.choice(KEY_LIMITS)
        when_full: WhenFull = self.rng.choice(("queue", "queue", "reject", "cancel_running"))
        return Concurrency(key, limit, when_full, self.rng.choice((None, None, 0, 1)), rate)
