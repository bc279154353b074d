"""Generated DAGs with every way to fail, skip, catch and join, checked against an oracle of which steps may run.

The oracle knows only the flow as it was generated and what the driver did to each step. It searches paths in the graph,
whereas the engine passes sets along edges.
"""

import random
from collections import Counter

import pytest
from attrs import define, field

from graft.engine.records import NONE
from graft.errors import InvalidFlow
from graft.expressions.budget import Strictness
from graft.plan import ErrorRecord
from graft.plan.joins import JOINS
from graft.statuses import FINAL, ITEM_EXPIRED, LOST_RACE, NO_ANSWER
from graft_dsl import compile_text
from graft_dsl.checks.reachability import PresenceAnalysis
from graft_dsl.toml.writer import to_toml
from tests.support.engines import EngineHarness

FAILURES = ("failed", "failed_otherwise", "timed_out", "rejected", "cancelled")
CAUGHT = ("failed", "timed_out", "rejected")
FATES = {
    "task": ("succeeded",) * 6 + ("failed", "failed", "failed_otherwise", "timed_out", "skipped", "cancelled"),
    "approval": ("succeeded", "rejected", "expired", "expired", "cancelled"),
    "signal": ("succeeded", "expired"),
}
DAY_MS = 86_400_000


@define
class Spec:
    name: str
    kind: str
    fate: str  # how it ends if it starts
    needs: list = field(factory=list)
    reads: dict = field(factory=dict)  # the name of a wait -> "out" or "status"
    join: str = "none_failed"
    when: bool | None = None
    handler: str = ""
    is_handler: bool = False
    is_mapped: bool = False  # an approval of one item, which expires


def generate(rng):
    specs = {"base": Spec("base", "task", "succeeded")}
    for number in range(rng.randint(5, 11)):
        kind = rng.choice(["task"] * 5 + ["approval", "signal"])
        spec = Spec(f"n{number}", kind, rng.choice(FATES[kind]), when=rng.choice([None] * 6 + [True, False]))
        earlier = list(specs.values())[1:]
        uncaught = [other for other in earlier if not other.handler and other.kind != "signal"]
        if uncaught and rng.random() < (0.5 if any(other.fate in CAUGHT for other in uncaught) else 0.1):
            spec.is_handler = True
            spec.fate = rng.choice([spec.fate, "succeeded"])
            failing = [other for other in uncaught if other.fate in CAUGHT] or uncaught
            for catcher in (rng.choice(failing), *rng.sample(uncaught, rng.choice([0, 0, 1]))):
                catcher.handler = spec.name
        elif earlier:
            count = min(len(earlier), rng.choice([0, 1, 1, 2, 2, 2, 3]))
            spec.needs = [other.name for other in rng.sample(earlier[-5:], count)]
            # Without a dependency that succeeds, the default join would skip most nodes anyway.
            spec.needs += ["base"] * (rng.random() < 0.6)
            spec.join = rng.choice(JOINS) if spec.needs and rng.random() < 0.3 else "none_failed"
            for wait in earlier:
                if wait.kind != "task" and rng.random() < (0.4 if wait.name in spec.needs else 0.2):
                    spec.reads[wait.name] = rng.choice(["out", "status"]) if wait.name in spec.needs else "status"
        specs[spec.name] = spec
    return specs


def map_approvals(specs, rng):
    """Turn some expiring approvals into maps. Only the result of a map shows that an item has expired."""
    for spec in specs.values():
        is_read_by_status = any(other.reads.get(spec.name) == "status" for other in specs.values())
        if (spec.kind, spec.fate) == ("approval", "expired") and not is_read_by_status:
            spec.is_mapped = rng.random() < 0.5


def source_of(specs):
    nodes = {}
    for spec in specs.values():
        text = "".join(f"${{ json(default({name}.{part}, '')) }}" for name, part in spec.reads.items()) or "x"
        if spec.kind == "task":
            node = {"run": "true", "stdin": text, "skip_on": [99]}
        else:
            # Only the timeouts of the waits that are to expire ever pass.
            node = {"wait": spec.kind, "timeout": "1d" if spec.fate == "expired" else "300d", "on_timeout": "skip"}
        if spec.when is not None or (spec.reads and spec.kind != "task"):
            tests = [f"json(default({name}.{part}, '')) != ''" for name, part in spec.reads.items()]
            node["when"] = " and ".join(["run.id != ''", *tests])
        if spec.kind == "task" and spec.fate != "skipped":
            del node["skip_on"]
        if spec.is_mapped:
            node["for_each"] = ["only"]
        if spec.needs:
            node |= {"needs": spec.needs, "join": spec.join}
        if spec.handler:
            node["catch"] = [{"on": ["exit.1", "timeout", "rejected"], "to": spec.handler}]
        if spec.fate == "failed_otherwise" or (spec.fate in CAUGHT and not spec.handler):
            node["on_failure"] = "continue"
        nodes[spec.name] = node
    return to_toml({"nodes": nodes})


def drive(plan, specs, rng, *, is_strict):
    """Run the flow in a random order. Return how each step ended, which is "blocked" if its join rule skipped it."""
    driven = EngineHarness(check=False)
    driven.register(**{} if is_strict else {"rules": 15})
    driven.start(plan)
    names = [node.name for node in plan.root.nodes]
    ended = {}
    while not driven.ended:
        if rng.random() < 0.05:
            driven.reload()
        steps = driven.engine.state.steps
        waits = [key for key, step in steps.items() if step.status == "waiting"]
        event = rng.choice([*driven.decides, *driven.attempts, *waits])
        if not isinstance(event, tuple):
            spec = specs[names[event.key[2]]] if event.key[2] != NONE else None
            if event.key[1]:
                driven.decide(event, "wait")
            elif spec is None:
                driven.decide(event, "outputs", data=b"{}")
            elif spec.when is False:
                ended[spec.name] = "skipped"
                driven.decide(event, "skip", reason="`when` said no: x")
            elif spec.is_mapped:
                driven.items(event, 1)
            else:
                driven.decide(event, "go" if spec.kind == "task" else "wait")
            continue
        spec = specs[driven.engine.state.node_of(steps[event]).name]
        ended.setdefault(spec.name, spec.fate)
        if steps[event].status == "cancelling":
            driven.settle(event, "cancelled")
        elif spec.fate == "cancelled":
            driven.cancel(*event)
        elif spec.fate == "expired":
            driven.timers(DAY_MS)
        elif spec.kind == "signal":
            driven.signal(spec.name, spec.name)
        elif spec.kind == "approval":
            driven.answer(event, spec.name, b"{}" if spec.fate == "succeeded" else None)
        elif spec.fate == "failed_otherwise":
            driven.settle(event, "failed", ErrorRecord("exit.2", "other"))
        else:
            driven.settle(event, spec.fate)
    for ordinal, name in enumerate(names):
        status, reason, _ = driven.last_events[1, 0, ordinal]
        assert status in FINAL
        if reason == LOST_RACE:
            ended[name] = "lost"
        elif reason in (NO_ANSWER, ITEM_EXPIRED):
            ended[name] = "expired"
        ended.setdefault(name, "blocked")
    return ended


@define
class Oracle:
    specs: dict
    ended: dict
    is_strict: bool

    def handler_of(self, name):
        return self.specs[name].handler if self.ended[name] in CAUGHT else ""

    def origins(self, name):
        """Yield each failure or expiry with a path to a node, on which every other node was skipped by its join."""
        spec = self.specs[name]
        for need in spec.needs:
            is_optional = self.specs[need].kind == "signal" and need in spec.reads
            if self.ended[need] in FAILURES or (self.ended[need] == "expired" and not is_optional):
                yield need
            elif self.ended[need] == "blocked" and self.specs[need].join != "any_failed":
                yield from self.origins(need)

    def handles(self, name, origin):
        if self.ended[origin] == "expired":
            return origin in self.specs[name].reads
        return self.handler_of(origin) == name

    def is_directly_blocked(self, name, origin):
        """Return whether a node needs the origin, or a failure with the same handler, without handling it."""
        spec = self.specs[name]
        if self.ended[origin] == "expired":
            return origin in spec.needs and origin not in spec.reads
        return any(
            self.ended[need] in FAILURES and self.handler_of(need) == self.handler_of(origin) for need in spec.needs
        )

    def follows_handler(self, name, origin, *, is_certain):
        """Return whether a node is behind a handler of `origin`. If `is_certain`, only in every order of events."""
        spec = self.specs[name]
        sources = [*spec.needs, *(other for other in self.specs if self.specs[other].handler == name)]
        starts_early = spec.join in ("any_succeeded", "any_failed") or (spec.is_handler and len(sources) > 1)
        if is_certain and (starts_early or self.ended[name] == "lost"):
            return False
        for source in sources:
            if self.ended[source] != "blocked":
                if self.handles(source, origin) and not (is_certain and self.ended[source] == "lost"):
                    return True
            elif self.is_directly_blocked(source, origin):
                continue
            if self.follows_handler(source, origin, is_certain=is_certain):
                return True
        return False

    def runs(self, name, *, is_certain):
        """Return whether a node must pass its join rule, or else whether it may."""
        spec = self.specs[name]
        if spec.is_handler:
            return any(self.handler_of(other) == name for other in self.specs)
        results = {need for need in spec.reads if self.specs[need].is_mapped and self.ended[need] == "expired"}
        ends = ["succeeded" if need in results else self.ended[need] for need in spec.needs]
        has_failed = any(end in FAILURES for end in ends)
        match spec.join:
            case _ if not ends:
                return True
            case "all_done":
                return True
            case "all_succeeded":
                return set(ends) == {"succeeded"}
            case "any_succeeded":
                return "succeeded" in ends
            case "any_failed":
                return has_failed
        if has_failed or "succeeded" not in ends:
            return False
        return not self.is_strict or all(
            not self.is_directly_blocked(name, origin)
            and (self.handles(name, origin) or self.follows_handler(name, origin, is_certain=is_certain))
            for origin in self.origins(name)
        )


def check_compiler(flow, ended):
    """Check that a result exists wherever the compiler would allow reading it without `default()`."""
    presence = PresenceAnalysis()
    for node in flow.root.order:
        assert node.partial or ended[node.name] == "succeeded", node.name
        for need in node.needed if ended[node.name] != "blocked" else ():
            is_early = node.keys["join"] in ("any_succeeded", "any_failed")
            if not is_early and presence.is_guaranteed(node, need):
                assert ended[need.name] == "succeeded", (node.name, need.name)


def check(seed, *, is_strict):
    """Check one flow, and return the cases that it has covered."""
    rng = random.Random(seed)
    specs = generate(rng)
    if is_strict:
        map_approvals(specs, random.Random(seed))
    source = source_of(specs)
    try:
        # Its approvals need not hold anything back.
        compiled = compile_text(source, is_strict=is_strict and ~Strictness.GUARDS)
    except InvalidFlow as error:
        if {item.code for item in error.diagnostics if item.severity == "error"} != {"GR204"}:
            raise
        return  # It has a node that can never start.
    ended = drive(compiled.plan, specs, rng, is_strict=is_strict)
    oracle = Oracle(specs, ended, is_strict)
    for name, spec in specs.items():
        context = f"seed {seed}, {name}: {ended}\n{source}"
        if ended[name] == "blocked":
            assert not oracle.runs(name, is_certain=True), f"it was skipped; {context}"
        elif ended[name] != "lost":
            assert oracle.runs(name, is_certain=False), f"it ran; {context}"
        if spec.join == "none_failed" and Oracle(specs, ended, False).runs(name, is_certain=True):
            for origin in oracle.origins(name):
                yield ended[origin], "is blocked" if ended[name] == "blocked" else "runs"
    if not {"cancelled", "lost"} & set(ended.values()):
        maps = {name: "succeeded" for name, spec in specs.items() if spec.is_mapped and ended[name] == "expired"}
        check_compiler(compiled.declared, ended | maps)


@pytest.mark.parametrize("count", [200, pytest.param(10_000, marks=pytest.mark.release)])
def test_steps_run_exactly_where_the_oracle_allows(count):
    covered = Counter(case for seed in range(count) for case in check(seed, is_strict=True))
    assert {(end, "is blocked") for end in (*FAILURES, "expired")} <= covered.keys(), covered
    assert {("failed", "runs"), ("expired", "runs")} <= covered.keys(), covered


@pytest.mark.parametrize("seed", [3693, 3920, 5013])
def test_the_compiler_allows_for_a_handler_that_only_may_lift_a_blocker(seed):
    list(check(seed, is_strict=True))


def test_every_skip_merges_in_a_run_that_is_not_strict():
    covered = {case for seed in range(100) for case in check(seed, is_strict=False)}
    assert {verdict for _, verdict in covered} == {"runs"}
