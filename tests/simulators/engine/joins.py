"""Random histories of a trigger on several flows, checked against a model that knows only what has happened to runs.

The leader's commands are delayed, lost and repeated, as across failovers. The member crashes, and the trigger changes.
"""

from __future__ import annotations

import random
from collections import Counter
from itertools import count
from typing import Any

import msgspec
from attrs import define, evolve

from graft.engine import Engine
from graft.engine import commands as c
from graft.engine.records import FROM_START, NONE
from graft.engine.registries import trigger_slots, triggers
from graft.plan import Param, Plan, encode
from graft.plan.deployment import DeclaredTrigger, encode_trigger
from tests.support.engines import EngineHarness, flow, load_and_apply, store, task

TRIGGER = "report:flow"
UPSTREAM = ("clicks", "orders", "views")
DAYS = ("mon", "tue")


def plan_named(name: str) -> Plan:
    return evolve(flow(task("work"), params=(Param("day", "string"), Param("shop", "string"))), name=name)


class JoinHarness(EngineHarness):
    """An engine in which `report` follows other flows."""

    def __init__(self, *, check: bool = True, rules: int = c.RULES) -> None:
        super().__init__(check=check)
        self.register(rules=rules)
        self.plans = {name: self._register(plan_named(name)) for name in (*UPSTREAM, "report")}
        self.partial_plans = {name: self._register(evolve(plan_named(name), up_to=("work",))) for name in UPSTREAM}
        self._ids = count()

    def _register(self, plan: Plan) -> str:
        return str(self.apply(c.RegisterPlan(encode(plan))).result)

    def deploy(self, flows: tuple[str, ...] = UPSTREAM[:2], match: tuple[str, ...] = ("day",)) -> None:
        deployment = self.engine.state.deployments.get("report")
        rules = (encode_trigger(DeclaredTrigger("flow", "join", " ".join(flows), match=match)),) if flows else ()
        command = c.DeployFlow(self.plans["report"], deployment.revision if deployment else 0, triggers=rules)
        assert self.apply(command).refused is None

    def begin(self, name: str, day: str, shop: str = "a", *, is_partial: bool = False, **fields: Any) -> int:
        plan = (self.partial_plans if is_partial else self.plans)[name]
        params = msgspec.json.encode({"day": day, "shop": shop})
        return int(self.apply(c.StartRun(f"r{next(self._ids)}", plan, params, **fields, **self.stamp())).result)

    def finish(self, run: int, status: str = "succeeded") -> None:
        self.wall += 1
        self._decide(run)
        if status == "cancelled":
            self.cancel(run)
        self.settle((run, 0, 0), status)
        self._decide(run)

    def _decide(self, run: int) -> None:
        for effect in [effect for effect in self.decides if effect.key[0] == run]:
            if effect.key[2] == NONE:
                self.decide(effect, "outputs", data=b"{}")
            else:
                self.decide(effect)

    def firing(self, event: str, outcome: str = "started") -> c.FireTrigger:
        version = self.engine.state.deployments["report"].number
        return c.FireTrigger(TRIGGER, version, self.plans["report"], event, "", outcome, run_id=event.replace(" ", "-"))

    def values(self) -> dict[str, trigger_slots.MatchedValue]:
        """Return the current trigger's values by label, as its indexes list them."""
        s = self.engine.state
        indexes = (trigger_slots.DONE, trigger_slots.OPEN)
        prefixes = [trigger_slots.index_prefix(s.triggers[TRIGGER].slots, index) for index in indexes]
        values = [trigger_slots.load(s, row[8:]) for prefix in prefixes for row in s.shelf.scan(prefix)]
        assert len({value.key for value in values}) == len(values), "a value is in two indexes"
        return {value.label: value for value in values}


@define
class _Run:
    flow: str
    params: dict[str, str]
    is_muted: bool = False
    status: str = ""
    generation: int = 1
    ended: int = 0  # its place in the order of ends


class Model:
    """The rules of the manual, computed from all the runs each time."""

    def __init__(self) -> None:
        self.runs: dict[int, _Run] = {}
        self._order = count(1)
        self.deploy((), ())

    def deploy(self, flows: tuple[str, ...], match: tuple[str, ...]) -> None:
        self.flows = flows
        self.match = match
        self.removed: list[_Run] = []
        self.owed: set[str] = set()  # the values whose latest end is a success that has not fired
        self.reports: dict[int, str] = {}

    def value_of(self, run: _Run) -> str:
        return ", ".join(f"{name}={run.params[name]}" for name in self.match)

    def end(self, no: int, status: str) -> None:
        run = self.runs[no]
        run.status = status
        run.ended = next(self._order)
        if run.flow in self.flows:
            self.owed.discard(self.value_of(run))
            if status == "succeeded" and not run.is_muted:
                self.owed.add(self.value_of(run))

    def holder(self, name: str, value: str) -> int:
        """Return the run in a slot, or 0."""
        runs = [*self.runs.items(), *((0, run) for run in self.removed)]
        runs = [(no, run) for no, run in runs if run.flow == name and self.value_of(run) == value]
        if not runs or not all(run.status for _, run in runs):
            return 0
        return max(runs, key=lambda pair: pair[1].ended)[0]

    def waiting(self) -> dict[str, tuple[int, ...]]:
        """Return the runs of each waiting firing."""
        holders = {value: tuple(self.holder(name, value) for name in self.flows) for value in self.owed}
        return {
            value: runs
            for value, runs in holders.items()
            if all(no and self.runs[no].status == "succeeded" for no in runs)
        }

    def is_reporting(self, value: str) -> bool:
        return any(other == value and not self.runs[no].status for no, other in self.reports.items())


class Trial:
    """One seed. `seen` counts the situations that it has reached."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.harness = JoinHarness(check=False)
        self.model = Model()
        self.in_flight: list[c.Command] = []  # proposed by some leader, and not lost yet
        self.seen = Counter[str]()

    @property
    def is_filling(self) -> bool:
        trigger = self.harness.engine.state.triggers.get(TRIGGER)
        return trigger is not None and trigger.unfilled_below > 0

    def run(self, steps: int = 250) -> Counter[str]:
        weights = {
            self.start: 8,
            self.finish: 16,
            self.retry: 2,
            self.poll: 6,
            self.deliver: 3,
            self.remove: 1.5,
            self.harness.drain: 1,
            self.harness.restart: 0.5,
            self.deploy: 0.2,
        }
        deployed_at = self.rng.choice((0, 20))
        for step in range(steps):
            [action] = self.rng.choices(list(weights), list(weights.values()))
            (self.deploy if step == deployed_at else action)()
            self.check()
        self.check_end()
        return self.seen

    # Actions

    def deploy(self) -> None:
        flows = self.rng.choices((UPSTREAM[:2], UPSTREAM, UPSTREAM[:1], ()), (8, 1, 2, 1))[0]
        match = self.rng.choice((("day",), ("day",), ("day", "shop"), ()))
        self.harness.deploy(flows, match)
        if (flows, match) != (self.model.flows, self.model.match):
            self.model.deploy(flows, match)

    def start(self) -> None:
        rng = self.rng
        [name] = rng.choices(UPSTREAM, (6, 6, 1))
        params = {"day": rng.choices(DAYS, (3, 1))[0], "shop": rng.choice("aaab")}
        is_partial = rng.random() < 0.1
        is_backfill = rng.random() < 0.2
        fields: dict[str, Any] = {"schedule": name, "no_triggers": rng.random() < 0.5} if is_backfill else {}
        no = self.harness.begin(name, **params, is_partial=is_partial and not fields, **fields)
        self.model.runs[no] = _Run("" if is_partial and not fields else name, params, fields.get("no_triggers", False))

    def _finished_run(self) -> int:
        return self.rng.choice([no for no, run in self.model.runs.items() if run.status] or [0])

    def finish(self) -> None:
        slow = self.model.reports if self.rng.random() < 0.9 else ()
        if no := self.rng.choice([no for no, run in self.model.runs.items() if not (run.status or no in slow)] or [0]):
            [status] = self.rng.choices(("succeeded", "failed", "cancelled"), (10, 1, 1))
            self.harness.finish(no, status)
            self.model.end(no, status)

    def retry(self) -> None:
        if not (no := self._finished_run()):
            return
        run = self.model.runs[no]
        is_muted = self.rng.random() < 0.3
        refused = self.harness.apply(c.RetryRun(no, *FROM_START, no_triggers=is_muted)).refused
        would_overlap = no in self.model.reports and self.model.is_reporting(self.model.reports[no])
        assert bool(refused) == would_overlap, refused
        if not refused:
            self.seen["retry"] += 1
            self.model.runs[no] = evolve(run, status="", generation=run.generation + 1, is_muted=is_muted)

    def remove(self) -> None:
        model = self.model
        inputs = [no for runs in model.waiting().values() for no in runs]
        if not (no := self.rng.choice([*inputs, self._finished_run()])):
            return
        run = model.runs[no]
        # The outcome would depend on how far the filling has come.
        if self.is_filling and run.flow in model.flows:
            others = [other for other in model.runs.values() if other.flow == run.flow and other.ended > run.ended]
            if not any(model.value_of(other) == model.value_of(run) for other in others):
                return
        is_removed = self.harness.apply(c.RemoveRuns(((no, run.generation),))).result == [no]
        is_pinned = any(no in runs for runs in model.waiting().values())
        assert self.is_filling or is_removed != is_pinned, f"run {no} is pinned: {is_pinned}"
        self.seen["removed" if is_removed else "pinned"] += 1
        if is_removed:
            model.removed.append(model.runs.pop(no))
            model.reports.pop(no, None)

    def poll(self) -> None:
        """Propose what a leader would, and also what only a stale one would."""
        s = self.harness.engine.state
        if self.is_filling:
            trigger = s.triggers[TRIGGER]
            below = max(0, trigger.unfilled_below - self.rng.randint(2, 12))
            runs = range(trigger.unfilled_below - 1, max(below, 1) - 1, -1)
            self.in_flight.append(c.FillSlots(TRIGGER, trigger.slots, tuple(runs), below))
        for completion in triggers.pending(s, TRIGGER):
            [outcome] = self.rng.choices(("started", "ignored", "failed"), (10, 1, 1))
            self.in_flight.append(self.harness.firing(completion.name, outcome))
        if self.rng.random() < 0.6:
            self.deliver()

    def deliver(self) -> None:
        if not self.in_flight:
            return
        command = self.rng.choice(self.in_flight[-3:])
        if self.rng.random() < 0.7:
            self.in_flight.remove(command)
        if isinstance(command, c.FillSlots):
            self.seen["fill"] += 1
            self.harness.apply(command)
        elif isinstance(command, c.FireTrigger) and self.rng.random() < 0.9:
            self._fire(command)

    def _fire(self, command: c.FireTrigger) -> None:
        model = self.model
        cause, generation = map(int, command.event.split()[1:])
        run = model.runs.get(cause)
        value = model.value_of(run) if run is not None and run.flow in model.flows else ""
        inputs = model.waiting().get(value, ())
        is_latest = bool(inputs) and max(inputs, key=lambda no: model.runs[no].ended) == cause
        is_current = command.version == self.harness.engine.state.deployments["report"].number
        is_due = is_current and is_latest and model.runs[cause].generation == generation and not self.is_filling
        expected = is_due and not model.is_reporting(value)
        refused = self.harness.apply(command).refused
        assert (refused is None) == expected, f"{command}: {refused}"
        self.seen["fired" if expected else "blocked" if is_due else "stale"] += 1
        if expected:
            model.owed.remove(value)
        if expected and command.outcome == "started":
            no = self.harness.engine.state.meta.next_run - 1
            model.runs[no] = _Run("report", {})
            model.reports[no] = value

    # Checks

    def check(self) -> None:
        s = self.harness.engine.state
        model = self.model
        if self.is_filling:
            return
        actual = [(trigger_slots.load(s, event.value).label, event) for event in s.completions.values()]
        assert sorted((value, event.inputs) for value, event in actual) == sorted(model.waiting().items())
        assert all(event.is_blocked == model.is_reporting(value) for value, event in actual)
        if not model.flows:
            return
        values = self.harness.values()
        expected = {model.value_of(run) for run in model.runs.values() if run.flow in model.flows}
        assert values.keys() == expected | set(model.reports.values())

    def check_end(self) -> None:
        """Check that a replica which stores at other times agrees, and that nothing outlasts the runs."""
        harness = self.harness
        harness.deploy(())
        for no, run in self.model.runs.items():
            if not run.status:
                harness.finish(no)
            assert harness.apply(c.RemoveRuns(((no, run.generation),))).result == [no]
        harness.drain()
        assert [key for table, key in harness.stored if table == "keys"] == []

        replica = Engine(strict=True)
        stored: dict[tuple[str, bytes], bytes] = {}
        for index, data in enumerate(harness.log, 1):
            load_and_apply(replica, stored, index, c.decode_command(data))
            if self.rng.random() < 0.2:
                store(replica, stored)
        store(replica, stored)
        assert stored == harness.stored
