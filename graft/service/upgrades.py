"""Planning of a run's migration to a new version of its flow, and the checks on approvals.

An upgrade must not bypass an approval whose `by` excludes the caller. The approval is a gate in its block, and so is
each group or sub-flow around it. Every gate has to stay, open under the same conditions, and hold back the same nodes.
The check compares plans and ignores how far the run is, because a retry can bring it back to any gate.

This protects one run. It is not a sandbox: an author can still start another flow, or change what a step's code does.

The approvals of an async flow are in its code, where no comparison finds them. So only an operator may upgrade one, and
only if they may answer every restricted approval that the run has met so far.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from graphlib import TopologicalSorter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from graft.api.operations import INVALID_UPGRADE_DATA, SAME_PLAN
from graft.api.runs import RunView
from graft.api.validation import validate_values
from graft.engine import Engine
from graft.engine.commands import UpgradeRun
from graft.engine.driver.host import Host
from graft.engine.driver.state.answers import may_answer
from graft.engine.driver.state.loader import Loader
from graft.engine.driver.state.secret_params import decrypt
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import plan_graph
from graft.engine.operations.upgrade import KEEP_OR_WAIT, check_upgrade
from graft.engine.records import Run, Scope
from graft.engine.retries import find_catch
from graft.errors import Denied, ErrorCode, InvalidParams, RunConflict, UsageError
from graft.expressions.trees import free_vars
from graft.plan import Block, Node, Plan, Tree, plan_hash
from graft.plan.actions import FlowAction, WaitAction
from graft.plan.added_nodes import GROUP
from graft.plan.blocking import NO_BLOCKERS, UNHANDLED, Blockers, may_expire, of_expired_wait, read_waits
from graft.plan.computed_limits import REPEAT_EVERY, REPEAT_MAX, TIMEOUT, expression_of
from graft.plan.joins import DEFAULT_JOIN, READY, RULES
from graft.plan.migration import align_plan, compare_plans, definition, nodes_of, nodes_to_rerun, short_hash
from graft.plan.partial_runs import isolate_like
from graft.plan.records import ErrorRecord
from graft.plan.spilled import is_spilled, with_json_forms
from graft.plan.targets import with_same_targets
from graft.statuses import NOT_SELECTED, REUSED, UPGRADE_PREFIX
from graft.usercode.environments.flow_base import is_same_base

_CONTROL_KEYS: Final = ("for_each", "repeat", "join", "on_failure", "catch")


def plan_upgrade(
    values: Values,
    run: Run,
    flow: Plan,
    base: str,
    keep: Sequence[str],
    attribution: str,
    stale: Any = None,
    from_step: tuple[int, int] | None = None,
    stale_steps: tuple[tuple[int, int], ...] = (),
) -> tuple[Plan, UpgradeRun]:
    """Return the run's new plan and the command, not yet timestamped, that migrates it.

    Raises:
        InvalidParams: If the run's params do not match the new flow.
        UsageError: If `keep` names an unknown node.
        RunConflict: If the upgrade would have no effect.
    """
    old = values.plan(run.no).plan
    plan = align_plan(old, as_selected(values, run, flow))
    if stale is not None and not (isinstance(stale, list) and all(isinstance(path, str) for path in stale)):
        raise UsageError(INVALID_UPGRADE_DATA)
    changes = compare_plans(old, plan, keep, stale or ())
    if unknown := set(keep) - {change.path for change in changes if change.fate != "gone"}:
        hint = "--keep takes the path of a node that both flows have, such as build or ship/label"
        raise UsageError(f"the new flow has no node {min(unknown)[:80]}", hint=hint)
    rerun, inside = nodes_to_rerun(changes)
    hint = f"use `graft retry {run.id}` to run steps again"
    if plan == old and (not base or is_same_base(base, run.base)) and not (rerun or stale_steps):
        raise RunConflict(f"run {run.id} {SAME_PLAN}", hint=hint, code=ErrorCode.SAME_PLAN)
    if run.status == "succeeded" and not (rerun or inside or from_step or stale_steps):
        raise RunConflict(f"run {run.id} succeeded, and nothing has changed that would run again", hint=hint)
    change = "to new code" if plan == old else f"from plan {short_hash(old)} to {short_hash(plan)}"
    description = f"{UPGRADE_PREFIX}{attribution}, {change}"
    params = msgspec.json.encode(_migrate_params(values, run, old, plan))
    return plan, UpgradeRun(
        run.no,
        plan_hash(plan),
        run.generation,
        params,
        rerun,
        inside,
        base,
        description,
        from_step=from_step,
        stale=stale_steps,
    )


def find_rejection(view: StateView, run: Run, plan: Plan, command: UpgradeRun) -> str | None:
    """Return the reason why the engine would reject an upgrade, if any, by checking it on a copy of the run."""
    engine = Engine()
    Loader(engine, view).load_copy(run.no)
    return check_upgrade(engine.state, engine.state.runs[run.no], plan_graph(plan, command.plan), command)


def explain_partial_map(
    view: StateView,
    values: Values,
    run: Run,
    plan: Plan,
    command: UpgradeRun,
    keep: Sequence[str],
    stale: Sequence[str],
    rejection: str,
) -> RunConflict:
    """Return the error for a `rejection` that ends with `KEEP_OR_WAIT`, with advice that works."""
    old = values.plan(run.no).plan

    def is_accepted(more: Sequence[str]) -> bool:
        changes = compare_plans(old, plan, [*keep, *more], [path for path in stale if path not in more])
        rerun, inside = nodes_to_rerun(changes)
        return find_rejection(view, run, plan, replace(command, rerun=rerun, inside=inside)) is None

    hint = "wait until the run has ended, or start a new one"
    paths = [change.path for change in compare_plans(old, plan, keep, stale) if change.fate == "changed"]
    if not is_accepted(paths):  # Keeping nodes cannot help.
        paths = []
    for path in list(paths):
        fewer = [other for other in paths if other != path]
        if is_accepted(fewer):
            paths = fewer
    if paths:
        options = " ".join(f"--keep {path}" for path in paths)
        hint = f"add `{options}` to change only the steps that have yet to start, or {hint}"
    return RunConflict(f"run {run.id}: {rejection.removesuffix(KEEP_OR_WAIT)}", hint=hint)


def as_selected(values: Values, run: Run, flow: Plan) -> Plan:
    """Return the plan that a run gets from `flow`. With `--only`, the flow's outputs would read excluded nodes."""
    old = values.plan(run.no)
    if old.plan.up_to:
        return with_same_targets(old.plan, flow)
    isolated = isolate_like(old.plan, flow)
    if isolated is flow:
        return flow
    steps = (values.step(run.no, 0, ordinal) for ordinal in old.blocks[0].body)
    is_partial = any(step is not None and step.reason in (NOT_SELECTED, REUSED) for step in steps)
    return isolated if is_partial else flow


def _migrate_params(values: Values, run: Run, old: Plan, new: Plan) -> dict[str, Any]:
    """Adapt the run's params to the new flow: drop removed ones, and apply the defaults of new ones."""
    current = decrypt(values.cipher, run.id, old.root.params, values.params(run.no, 0))
    names = {param.name for param in new.root.params}
    heading = f"the params of run {run.id} do not match the new flow:"
    retained = {name: value for name, value in current.items() if name in names}
    declared = {param.name: param for param in old.root.params}
    forms = with_json_forms(retained)
    for param in new.root.params:
        if is_spilled(forms.get(param.name)) and param != declared[param.name]:
            raise InvalidParams(f"{heading} `{param.name}` has a large value, so its declaration cannot change")
    migrated = validate_values(new.root.params, forms, heading, "param")
    for param in new.root.params:  # an instance keeps its type
        if is_spilled(retained.get(param.name)) and not param.secret and migrated[param.name] == forms[param.name]:
            migrated[param.name] = retained[param.name]
    return values.encrypt_params(run.id, new.root, migrated)


def called_plans(values: Values, scopes: Iterable[Scope]) -> Iterator[Plan]:
    """Yield the plans of the calls that the async flows among the scopes of a run have made."""
    journals = filter(None, (values.journal(scope) for scope in scopes if scope.history is not None))
    return (template.plan for journal in journals for template in journal.templates.values())


def has_restricted_approval(plan: Plan) -> bool:
    """Return whether a plan has an approval that only some users may answer."""
    return any(_restricted(plan, plan.root, ()))


def check_async_approvals(called: Iterable[Plan], caller: str, roles: frozenset[str] | None) -> None:
    """Raise Denied unless `caller` may change the code of an async flow that has made these calls."""
    if roles is not None and "operator" not in roles:
        message = "only an operator may upgrade a run of an async flow, because new code could skip an approval"
        raise Denied(message, reason="role", hint="ask an operator, or start a new run")
    for plan in called:
        for path, wait in _restricted(plan, plan.root, ()):
            if not may_answer(wait, caller, roles):
                raise Denied(
                    f"{caller or 'the caller'} may not answer {'/'.join(path)}, and so may not change the flow's code",
                    reason="role",
                    hint=f"let an approver upgrade the run: {', '.join(wait.by)}",
                )


async def check_replay(host: Host, run: Run, plan: Plan, command: UpgradeRun) -> None:
    """Raise RunConflict if the new code of an async flow cannot replay its history."""
    from graft.engine.driver.trials import find_conflict

    if (error := await find_conflict(host, plan, command)) is None:
        return
    advice = "an upgrade may change only what follows the calls that the run has made; otherwise, start a new run"
    raise RunConflict(
        f"run {run.id} was not upgraded: {error.node or 'flow'}: {error.title}",
        hint="\n".join(filter(None, (error.detail, advice if error.type == "replay" else ""))) or None,
        code=ErrorCode.CANNOT_REPLAY if error.type == "replay" else "",
    )


_FAILURES: Final = ("rejected", "timeout", "cancelled")
"""The ways in which an approval fails. Each of the first two may have its own `catch` target."""


class _Bypass(Exception):
    """A change that weakens a gate. The message completes "may not …"."""


def check_approvals(
    view: RunView, new: Plan, caller: str, roles: frozenset[str] | None, *, is_strict: bool = True
) -> None:
    """Raise Denied if `new` weakens an approval of the run that `caller` may not answer."""
    old = view.plan
    new = with_same_targets(old, new)
    gates = list(_restricted(old, old.root, ()))
    for added in view.added:
        prefix = tuple(part.partition("[")[0] for part in added.path.split("/"))
        gates += _restricted(added.plan, added.plan.blocks[GROUP], prefix)
    for path, wait in gates:
        if may_answer(wait, caller, roles):
            continue
        try:
            _check_gate(_Graph(old, 0, is_strict=is_strict), _Graph(new, 0, is_strict=is_strict), path)
        except _Bypass as bypass:
            raise Denied(
                f"{caller or 'the caller'} may not answer {'/'.join(path)}, and so may not {bypass}",
                reason="role",
                hint=f"leave that unchanged, or let an approver upgrade the run: {', '.join(wait.by)}",
            ) from None


def _restricted(plan: Plan, block: Block, prefix: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], WaitAction]]:
    for node in nodes_of(block):
        if isinstance(node.action, WaitAction) and node.action.by:
            yield (*prefix, node.name), node.action
        elif (inner := node.action.opens()) is not None:
            yield from _restricted(plan, plan.blocks[inner], (*prefix, node.name))


class _Graph:
    """The nodes of one block by name, with their dependencies."""

    def __init__(self, plan: Plan, number: int, *, is_strict: bool) -> None:
        self.is_strict = is_strict
        self.plan, self.block = plan, plan.blocks[number]
        self.nodes = {node.name: node for node in nodes_of(self.block)}
        self._sources = {name: {*node.needs, *node.after} & self.nodes.keys() for name, node in self.nodes.items()}
        self.handlers: set[str] = set()
        self.raced = {need for node in self.nodes.values() if RULES[node.join].is_race for need in node.needs}
        for node in self.nodes.values():
            for catch in node.catch:
                self._sources[catch.to].add(node.name)
                self.handlers.add(catch.to)
        self._order = list(TopologicalSorter(self._sources).static_order())
        self._numbers = {name: number for number, name in enumerate(self._order)}
        self._read_waits = read_waits(plan, self.block, self._numbers)

    def definition(self, name: str) -> object:
        return definition(self.plan, self.nodes[name]) if name in self.nodes else None

    def with_ancestors(self, names: set[str]) -> set[str]:
        closure = names & self.nodes.keys()
        for name in reversed(self._order):
            if name in closure:
                closure |= self._sources[name]
        return closure

    def skip_causes(self, gate: str) -> set[object]:
        """Return the keys of `gate` and its ancestors that can get it skipped, with the edges that pass a skip on."""
        nodes = [self.nodes[name] for name in self.with_ancestors({gate})]
        causes: set[object] = set()
        for node in nodes:
            skips = getattr(node.action, "skip_on", ()) or getattr(node.action, "on_timeout", "") == "skip"
            is_unusual = node.join != DEFAULT_JOIN or node.on_failure != "fail" or node.name in self.handlers
            if node.when or node.catch or skips or is_unusual:
                causes.add((node.name, node.when, node.catch, skips, node.join, node.on_failure))
        return causes and causes | {(node.name, node.needs) for node in nodes}

    def held_back(self, gate: str, status: str) -> set[str]:
        """Return the nodes that cannot run when `gate` is `waiting`, `skipped`, `expired` or one of `_FAILURES`."""
        held = {gate: "failed" if status in _FAILURES else "skipped" if status == "expired" else status}
        passed: dict[str, Blockers] = {}
        for name in self._order:
            node = self.nodes[name]
            blockers = NO_BLOCKERS
            for need in node.needs if self.is_strict else ():
                edge = self._gate_blockers(gate, status, name) if need == gate else passed.get(need, NO_BLOCKERS)
                blockers = blockers.merged(edge)
            waits = self._read_waits.get(self._numbers[name], ())
            is_blocked = node.join == DEFAULT_JOIN and blockers.active(waits)
            passed[name] = blockers.after_start(waits, self._numbers[name] if name in self.handlers else None)
            if name == gate or self._sources[name].isdisjoint(held):
                continue
            needs = [held.get(need) for need in node.needs]
            free, failed, skipped = needs.count(None), needs.count("failed"), needs.count("skipped")
            verdicts = {RULES[node.join].decide(len(needs), ok, failed + free - ok, skipped) for ok in (0, free)}
            if status == "waiting" and (READY not in verdicts or not held.keys().isdisjoint(node.after)):
                held[name] = "waiting"
            elif READY not in verdicts or is_blocked:
                held[name] = "skipped"
                passed[name] = blockers.after_start() if node.join == "any_failed" else blockers.after_skip()
        return held.keys() - {gate}

    def _gate_blockers(self, gate: str, status: str, dependent: str) -> Blockers:
        """Return what a gate passes to a node that needs it."""
        number = self._numbers[gate]
        if status == "expired" and may_expire(self.nodes[gate]):
            is_read = number in self._read_waits.get(self._numbers[dependent], ())
            return of_expired_wait(number, is_read=is_read, is_approval=True)
        if status not in _FAILURES:
            return NO_BLOCKERS
        catch = None if status == "cancelled" else find_catch(self.nodes[gate].catch, ErrorRecord(status, ""))
        return Blockers(direct=(UNHANDLED if catch is None else self._numbers[catch.to],))


def _check_gate(old: _Graph, new: _Graph, path: tuple[str, ...]) -> set[str]:
    """Check the gate `path[0]` and those inside it. Return the names that their conditions read."""
    name = path[0]
    if name not in old.nodes:
        return set()  # it added nodes under an even earlier plan
    before, after = old.nodes[name], new.nodes.get(name)
    if after is None or after.kind != before.kind or (before in old.block.finals) != (after in new.block.finals):
        raise _Bypass(f"remove, rename or replace {name}")
    for key in (*_CONTROL_KEYS, *(["when"] if after.when else [])):
        if _control(before, key) != _control(after, key):
            raise _Bypass(f"change `{key}` of {name}")
    if name in new.raced - old.raced or name in new.handlers - old.handlers:
        raise _Bypass(f"put {name} into a race or behind a `catch`")
    reads = _check_inside(old, new, path) if path[1:] else _check_wait(before, after)
    for tree in (after.when, after.for_each.items if after.for_each else None):
        reads |= _names_in(tree)
    for source in sorted(old.with_ancestors({name} if "state" in reads else reads) - {name}):
        if old.definition(source) != new.definition(source):
            raise _Bypass(f"change {source}, which decides whether the approval is needed")
    _check_dependents(old, new, name)
    return reads


def _control(node: Node, key: str) -> object:
    if key == "for_each" and node.for_each is not None:  # `max_parallel` is free
        return node.for_each.items, node.for_each.name, node.for_each.tolerate, node.for_each.tolerate_percent
    if key == "repeat":
        return node.repeat, expression_of(node, REPEAT_MAX), expression_of(node, REPEAT_EVERY)
    return getattr(node, key)


def _names_in(tree: Tree | None) -> set[str]:
    return set() if tree is None else {variable.partition(".")[0] for variable in free_vars(tree)}


def _check_wait(before: Node, after: Node) -> set[str]:
    old, new = before.action, after.action
    assert isinstance(old, WaitAction)
    assert isinstance(new, WaitAction)
    if new.signal or not new.by or not set(new.by) <= set(old.by):
        raise _Bypass("widen or remove its `by`")
    is_fatal = new.on_timeout == "fail" and after.on_failure == "fail" and not after.catch
    is_same = (old.on_timeout, old.default, before.timeout_ms) == (new.on_timeout, new.default, after.timeout_ms)
    timeout = expression_of(after, TIMEOUT)
    is_same = is_same and expression_of(before, TIMEOUT) == timeout
    if not (is_fatal or is_same):
        raise _Bypass("change its `timeout` or `on_timeout`")
    return _names_in(new.default) | _names_in(None if is_fatal else timeout)


def _check_inside(old: _Graph, new: _Graph, path: tuple[str, ...]) -> set[str]:
    before, after = old.nodes[path[0]].action, new.nodes[path[0]].action
    if (old_block := before.opens()) is None or (new_block := after.opens()) is None:
        if old.definition(path[0]) != new.definition(path[0]):
            raise _Bypass(f"change {path[0]}, which added the approval")
        return set()
    old, new = (
        _Graph(old.plan, old_block, is_strict=old.is_strict),
        _Graph(new.plan, new_block, is_strict=new.is_strict),
    )
    reads = _check_gate(old, new, path[1:])
    if not (isinstance(before, FlowAction) and isinstance(after, FlowAction)):
        return reads
    if not reads:
        return set()
    if (before.with_, old.block.params) != (after.with_, new.block.params):
        raise _Bypass(f"change the params of {path[0]}, which decide whether the approval is needed")
    return _names_in(after.with_)


def _check_dependents(old: _Graph, new: _Graph, gate: str) -> None:
    causes, dependents = new.skip_causes(gate), old.held_back(gate, "waiting")
    expiries = ["expired"] if may_expire(new.nodes[gate]) else []
    for status in ("waiting", *_FAILURES, *expiries, *(["skipped"] if causes else [])):
        held, free = old.held_back(gate, status), new.nodes.keys() - new.held_back(gate, status) - {gate}
        if escaped := held & free:
            raise _Bypass(f"let {min(escaped)} run without it")
        gone = held - new.nodes.keys()
        if gone and (changed := {name for name in free if old.definition(name) != new.definition(name)}):
            raise _Bypass(f"remove {min(gone)} while adding or changing {min(changed)}, which runs without it")
    is_skip_harmless = new.block is new.plan.root and new.held_back(gate, "waiting") <= new.held_back(gate, "skipped")
    if not (is_skip_harmless or causes <= old.skip_causes(gate)):
        raise _Bypass(f"change the conditions under which {gate} is skipped")
    for name in sorted(dependents & new.nodes.keys()):
        when = old.nodes[name].when
        if gate in _names_in(when) and when != new.nodes[name].when:
            raise _Bypass(f"change `when` of {name}, which reads the answer")
