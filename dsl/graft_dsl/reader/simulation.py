"""The reader and checks for `[sim]`, which is not part of the plan.

See `graft.plan.sim_settings` for how steps are named.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice
from typing import Any

import msgspec

from graft.errors import UsageError
from graft.expressions.trees import walk
from graft.plan.actions import TASK_KINDS
from graft.plan.error_types import InvalidErrorType, canonical_type
from graft.plan.hooks import step_name as hook_name
from graft.plan.params import limit_problems
from graft.plan.sim_settings import (
    INTERACTION_VARIABLES,
    INVARIANT_KINDS,
    LATE_ERROR,
    LOST_REPLY,
    MAX_STEPS,
    MEASURES,
    MODELS,
    NO_ANSWER,
    OCCURRENCE,
    STATE_VARIABLES,
    CallResults,
    FlowInvariant,
    HttpRoute,
    Mock,
    OtherRunSpec,
    OverlapQuery,
    RunSpec,
    Simulation,
    TaskEnvironment,
    is_call_name,
    is_service_variable,
    too_many_steps,
    world_name,
)
from graft.plan.state import update_type
from graft.plan.trees import Tree
from graft.plan.types import convert, optional, render_type
from graft_dsl.checks.dependencies import ref_span
from graft_dsl.checks.expression_types import RUN, RUN_STATUS, ExpressionTyper
from graft_dsl.declarations import BROKEN, BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import At
from graft_dsl.expressions import ExpressionScope, check, parse_key
from graft_dsl.grammar.keys import SIM
from graft_dsl.kinds.commands import tree
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import quoted

_PREFIX = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:[0-9]+)?(/[^\s?#*]*)?")
_TARGET = re.compile(r"[\w.-]+:[\w.]+")

_RUN: Any = ("record", (*RUN[1][:2], ("status", RUN_STATUS)))
_NEXT: Any = ("list", ("record", (("node", "string"), ("with", ("optional", "record")))))
_PUBLISHED: Any = "any"
_STREAM: Any = ("list", "any")
_REPLY_STATUS: Any = ("enum", ("pending", "replied", "rejected", "invalid", "unanswered"))
_REPLIES: Any = ("list", ("record", (("name", "string"), ("data", "any"), ("status", _REPLY_STATUS), ("value", "any"))))
_OTHER_FIELDS: Any = {
    **dict.fromkeys(("id", "alias", "flow", "error"), "string"),
    "status": RUN_STATUS,
    "outputs": "any",
    "published": _PUBLISHED,
    "replies": _REPLIES,
    "stream": _STREAM,
}
_OTHERS: Any = ("list", ("record", tuple(_OTHER_FIELDS.items())))
_WAIT_ERRORS = ("rejected", NO_ANSWER)

SIM_EXAMPLE = """always = "effects('charge') <= 1\""""


# Keys for real tasks: `http`, `services`, `setup`, `snapshot` and `ignore`.


def check_environment(flow: FlowDecl) -> None:
    for key in ("migrate", "lifespan", "setup", "snapshot"):
        _check_target(flow, flow.sim.get(key), ("sim", key))
    for prefix, route in flow.sim.get("http", {}).items():
        at = ("sim", "http", prefix)
        if not _PREFIX.fullmatch(prefix):
            example = 'a URL without a query or wildcards, such as "https://api.example/v1"'
            flow.report.error("GR014", f"{quoted(prefix)} is not a URL prefix", at, part="key", expected=example)
        if len(route) != 1 and flow.sim["knows_models"]:
            flow.report.error("GR023", "a route needs exactly one of `model`, `recording` and `app`", at, part="key")
        _check_target(flow, route.get("app"), (*at, "app"))
    for variable in flow.sim.get("services", {}):
        if not is_service_variable(variable):
            text = f"{quoted(variable)} cannot hold the URL of a service"
            expected = "the name of your own environment variable, such as `DATABASE_URL`"
            flow.report.error("GR014", text, ("sim", "services", variable), part="key", expected=expected)
    for name, mock in flow.sim.get("mock", {}).items():
        if mock.get("real") and mock.get("model") in routed_models(flow):
            text = f"the model would receive both the call of {quoted(name)} and its requests"
            hint = "remove this `model`: `[sim.http]` already routes requests to it"
            flow.report.error("GR023", text, ("sim", "mock", name, "model"), part="key", suggestion=hint)


def _check_target(flow: FlowDecl, target: str | None, at: At) -> None:
    if target is not None and not _TARGET.fullmatch(target):
        flow.report.error("GR014", f"{quoted(target)} is not an import path", at, expected='"module:name"')


def routed_models(flow: FlowDecl) -> list[str]:
    return [route["model"] for route in flow.sim.get("http", {}).values() if "model" in route]


def build_environment(flow: FlowDecl) -> TaskEnvironment:
    sim = flow.sim
    routes = tuple(HttpRoute(prefix, **route) for prefix, route in sim.get("http", {}).items())
    services = tuple(sorted(sim.get("services", {}).items()))
    return TaskEnvironment(
        routes,
        sim.get("setup", ""),
        sim.get("snapshot", ""),
        tuple(sim.get("ignore", ())),
        services,
        sim.get("migrate", ""),
        sim.get("lifespan", ""),
    )


# Reading


def read_simulation(values: ValueReader, flow: FlowDecl, value: Any) -> None:
    """Read `[sim]` without resolving names."""
    values.key, values.leaves = "sim", []
    read = values.read(SIM, value, ("sim",))
    values.leaves = []
    if read is INVALID:
        return
    flow.sim = read
    flow.sim["knows_models"] = _count_models(value) == _count_models(read)
    for index, invariant in enumerate(read.get("invariant", ())):
        if not invariant:
            at = ("sim", "invariant", index)
            values.report.error("GR019", "the invariant is empty", at, suggestion=SIM_EXAMPLE)


def _count_models(sim: dict[str, Any]) -> int:
    tables = [table for key in ("mock", "http") if isinstance(table := sim.get(key), dict)]
    return sum(isinstance(entry, dict) and "model" in entry for table in tables for entry in table.values())


# Names


class SimulatedStep(msgspec.Struct, frozen=True):
    """A step that `[sim]` can name. `is_own` is false in sub-flows, whose variables are unknown here."""

    block: BlockDecl
    node: NodeDecl
    is_own: bool


def iter_steps(flow: FlowDecl, prefix: str = "") -> Iterator[tuple[str, SimulatedStep]]:
    """Yield all nodes and hooks by step name, descending into groups and sub-flows."""
    for event, hook in flow.hooks.items() if not prefix else ():  # sub-flow hooks never run
        yield hook_name(event), SimulatedStep(flow.outside, hook, is_own=True)
    todo = [(prefix, flow.root)]
    while todo:
        before, block = todo.pop()
        for node in (*block.nodes.values(), *block.finals.values()):
            name, is_own = before + node.name, not prefix
            yield name, SimulatedStep(block, node, is_own)
            for key, attached in node.attached.items():
                yield f"{name}{'.' if key == 'undo' else '/'}{key}", SimulatedStep(block, attached, is_own)
                if "check" in attached.attached:
                    yield f"{name}.undo/check", SimulatedStep(block, attached.attached["check"], is_own)
            if node.block is not None:
                todo.append((f"{name}/", node.block))
            if node.flow is not None:
                yield from iter_steps(node.flow, f"{name}/")


def _steps_by_name(flow: FlowDecl) -> dict[str, SimulatedStep]:
    """Index the steps, or raise UsageError beyond MAX_STEPS: repeated sub-flows can grow exponentially."""
    steps = dict(islice(iter_steps(flow), MAX_STEPS + 1))
    if len(steps) > MAX_STEPS:
        raise too_many_steps(flow.name)
    return steps


def _has_calls(flow: FlowDecl, steps: dict[str, SimulatedStep]) -> bool:
    """Return whether a flow has further steps, which an async flow creates, or the runs that tasks start."""
    return flow.may_start_runs or any(step.node.keys.get("async_flow") for step in steps.values())


def _is_call(flow: FlowDecl, name: str, steps: dict[str, SimulatedStep]) -> bool:
    return name not in steps and is_call_name(name) and _has_calls(flow, steps)


# Checks


def check_simulation(flow: FlowDecl) -> None:
    """Check the names and types in `[sim]`."""
    if not flow.sim:
        return
    try:
        steps, typing = _steps_by_name(flow), ExpressionTyper(flow)
    except UsageError as error:
        flow.report.error("GR005", error.message, ("sim",), part="key", suggestion=error.hint)
        return
    for name, mock in flow.sim.get("mock", {}).items():
        _check_mock(flow, typing, steps, name, mock)
    check_environment(flow)
    flow.sim["overlaps"] = {}
    for invariant in flow.sim.get("invariant", ()):
        for expr in invariant.values():
            _check_invariant(flow, typing, steps, expr)
    _read_params(flow, flow.sim, ("sim", "params"))
    for index, run in enumerate(flow.sim.get("runs", ())):
        _read_params(flow, run, ("sim", "runs", index, "params"))
    for index, run in enumerate(flow.sim.get("others", ())):
        _check_other_run(flow, run, ("sim", "others", index))


def _check_other_run(flow: FlowDecl, run: dict[str, Any], at: tuple[str | int, ...]) -> None:
    """Check an entry of `others`, and replace its params by their values. Their types belong to another flow."""
    if ("id" in run) == ("alias" in run):
        flow.report.error("GR023", "another run needs exactly one of `id` and `alias`", at)
    try:
        run["params"] = _literal_value(run["params"]) if "params" in run else {}
    except ValueError as error:
        flow.report.error("GR303", str(error), (*at, "params"))


def _report_unknown_step(flow: FlowDecl, name: str, steps: dict[str, SimulatedStep], at: At, **extra: Any) -> None:
    guess = next((path for path in steps if path.endswith(f"/{name}")), None) or flow.report.closest(name, steps)
    if _has_calls(flow, steps) and is_call_name(bare := OCCURRENCE.sub("", name).rpartition("/")[2]):
        guess = bare
    hint = f"did you mean {quoted(guess)}?" if guess else None
    flow.report.error("GR507", f"unknown step {quoted(name)}", at, suggestion=hint, **extra)


def _check_mock(flow: FlowDecl, typing: ExpressionTyper, steps: dict[str, SimulatedStep], name: str, mock: Any) -> None:
    at, step = ("sim", "mock", name), steps.get(name)
    if _is_call(flow, name, steps):
        _check_call_mock(flow, typing, mock, at)
        return
    if step is None:
        _report_unknown_step(flow, name, steps, at, part="key")
        return
    node = step.node
    if node.kind == BROKEN:  # already reported
        return
    if node.keys.get("async_flow"):
        text = f"cannot mock {quoted(name)}: the function of an async flow always runs"
        flow.report.error("GR022", text, at, part="key", suggestion="mock the tasks that it calls")
        return
    if node.kind not in (*TASK_KINDS, "wait"):
        text = f"cannot mock {quoted(name)}: a `{node.kind}` node has no external effects"
        flow.report.error("GR022", text, at, part="key")
        return
    if "returns" in mock:
        block, reader = (step.block, node) if step.is_own else (None, None)
        expected = node.each if node.kind != "wait" or "signal" in node.keys["wait"] else None
        typing.type_of(block, reader, mock["returns"], expected, f"the result of {quoted(name)}")
    if "state" in mock:
        _check_state_update(flow, typing, step, name, mock["state"])
    if "next" in mock:
        block, reader = (step.block, node) if step.is_own else (None, None)
        typing.type_of(block, reader, mock["next"], _NEXT, f"the steps added by {quoted(name)}")
        if not node.keys.get("expands"):
            flow.report.error("GR023", "`next` requires a step with `expands = true`", (*at, "next"), part="key")
    if mock.get("real") and node.kind != "python":
        flow.report.error("GR023", "`real` requires a `python` step", (*at, "real"), part="key")
    if "model" in mock and node.kind == "wait":
        flow.report.error("GR023", "`model` does not apply to a `wait` step", (*at, "model"), part="key")
    _check_failures(flow, node.kind, mock, (*at, "fails"))


def _check_call_mock(flow: FlowDecl, typing: ExpressionTyper, mock: Any, at: tuple[str, ...]) -> None:
    """Check the mock of a step of an async flow, whose kind and type are not known yet."""
    for key in ("returns", "state", "next"):
        if key in mock:
            typing.type_of(None, None, mock[key])
    is_wait = not mock.get("fails", {}).keys().isdisjoint(_WAIT_ERRORS)
    _check_failures(flow, "wait" if is_wait else "python", mock, (*at, "fails"))


def _check_state_update(flow: FlowDecl, typing: ExpressionTyper, step: SimulatedStep, name: str, update: Expr) -> None:
    """Check a mock's state update. Fields are checked only for steps of this file."""
    if not step.is_own:
        typing.type_of(None, None, update)
        return
    expected = ("record", tuple((entry.name, optional(update_type(entry))) for entry in flow.state.values()))
    typing.type_of(step.block, step.node, update, expected, f"the state update of {quoted(name)}")
    for field in update.items if isinstance(update.items, dict) else ():
        if field not in flow.state:
            guess = flow.report.closest(field, flow.state)
            hint = f"did you mean {quoted(guess)}?" if guess else f"declare it: `[state.{field}]`"
            text = f"{quoted(field)} is not declared in `[state]`"
            flow.report.error("GR302", text, ("sim", "mock", name, "state", field), part="key", suggestion=hint)


def _check_failures(flow: FlowDecl, kind: str, mock: Any, at: At) -> None:
    probabilities: dict[str, float] = {}
    own = _WAIT_ERRORS if kind == "wait" else (LOST_REPLY, LATE_ERROR)
    for name, chance in mock.get("fails", {}).items():
        try:
            if kind == "wait" and name not in own:
                raise InvalidErrorType("a `wait` cannot fail with this error type")
            probabilities[name if name in own else canonical_type(name)] = chance
        except InvalidErrorType as error:
            expected = " or ".join(map(quoted, _WAIT_ERRORS)) if kind == "wait" else 'a type such as "http.503"'
            flow.report.error("GR027", f"{quoted(name)}: {error}", (*at, name), part="key", expected=expected)
    if sum(probabilities.values()) > 1:
        flow.report.error("GR014", "the probabilities in `fails` add up to more than 1", at, part="key")
    mock["fails"] = probabilities


def _check_invariant(flow: FlowDecl, typing: ExpressionTyper, steps: dict[str, SimulatedStep], expr: Expr) -> None:
    types: dict[str, Any] = {"params": typing.params, "run": _RUN, "outputs": flow.result or "any"}
    types |= {"world": _world_type(flow, expr), **dict.fromkeys(STATE_VARIABLES, "any")}
    types |= dict(zip(INTERACTION_VARIABLES, (_PUBLISHED, _REPLIES, _STREAM, _OTHERS), strict=True))
    for ref in expr.parsed.refs:
        name, _, arguments = ref.partition(" ")
        if not arguments:
            continue
        measure = MEASURES[name]
        types[ref] = measure.gives
        named = arguments.split(" ", measure.steps)
        unknown = [step for step in named[: measure.steps] if step not in steps and not _is_call(flow, step, steps)]
        for step in unknown:
            _report_unknown_step(flow, step, steps, expr.at, span=ref_span(expr, ref))
        if name == "overlap" and not unknown:
            key = _key_tree(typing, steps.get(named[0]), expr, ref, named[1]) if named[1:] else None
            flow.sim["overlaps"][ref] = OverlapQuery(named[0], ref, key)
    checked = check(expr.parsed, ExpressionScope(types, {"outputs"}))
    for problem in checked.problems:
        typing.report_problem(None, None, expr, problem, "")


def _world_type(flow: FlowDecl, expr: Expr) -> Any:
    """Return the type of `world`. Custom models have type `any`."""
    if not flow.sim["knows_models"]:
        return "any"  # an invalid model was already reported
    used = dict.fromkeys(mock["model"] for mock in flow.sim.get("mock", {}).values() if "model" in mock)
    types = {world_name(model): _model_type(model) for model in (*used, *routed_models(flow))}
    for subtree in walk(expr.parsed.tree):
        if subtree[:2] == ("attr", ("var", "world")) and subtree[2] in MODELS.keys() - types.keys():
            message, span = f"no step has the model {quoted(subtree[2])}", expr.parsed.span(subtree)
            flow.report.error(
                "GR121", message, expr.at, span=span, suggestion=f'`[sim.mock.STEP] model = "{subtree[2]}"`'
            )
            types[subtree[2]] = "any"
    return ("record", tuple(types.items()))


def _model_type(model: str) -> Any:
    if model not in MODELS:
        return "any"
    return ("record", tuple((name, entry.type) for name, entry in MODELS[model].fields.items()))


def _key_tree(typing: ExpressionTyper, step: SimulatedStep | None, expr: Expr, ref: str, key: str) -> Tree:
    """Compile the key expression of `overlap()` in the step's scope."""
    parsed = parse_key(expr.parsed.text, ref_span(expr, ref) or (0, 1), key)
    written = Expr(parsed.tree, expr.at, expr.key, parsed=parsed)
    for problem in parsed.problems:
        typing.report_problem(None, None, written, problem, "")
    if not parsed.problems:
        block, reader = (step.block, step.node) if step is not None and step.is_own else (None, None)
        typing.type_of(block, reader, written)
    return written.tree


def _read_params(flow: FlowDecl, table: dict[str, Any], params_at: tuple[str | int, ...]) -> None:
    """Convert `table["params"]` to the declared param types, in place."""
    params = table.get("params")
    written = params.items if isinstance(params, Expr) and isinstance(params.items, dict) else {}
    values: dict[str, Any] = {}
    for name, entry in written.items():
        at, param = (*params_at, name), flow.params.get(name)
        if param is None:
            guess = flow.report.closest(name, flow.params)
            hint = f"did you mean {quoted(guess)}?" if guess else None
            flow.report.error("GR302", f"unknown param {quoted(name)}", at, part="key", suggestion=hint)
            continue
        try:
            values[name] = convert(param.type, _literal_value(entry))
        except ValueError as error:
            flow.report.error("GR303", f"{quoted(name)}: {error}", at, expected=render_type(param.type))
            continue
        for problem in limit_problems(param.record(default=None), values[name]):
            flow.report.error("GR308", f"{quoted(name)}: {problem}", at)
    table["params"] = values


def _literal_value(expr: Expr) -> Any:
    """Return the literal value of `expr`, or raise ValueError if it contains a template."""
    if expr.parsed is not None:
        raise ValueError("simulation params must be constants")
    if isinstance(expr.items, list):
        return [_literal_value(entry) for entry in expr.items]
    if expr.items is not None:
        return {name: _literal_value(entry) for name, entry in expr.items.items()}
    return expr.tree[1]


# Building


def build_simulation(flow: FlowDecl) -> Simulation:
    """Build the simulation settings of a valid flow. Raises UsageError if it has too many steps."""
    sim, steps = flow.sim, _steps_by_name(flow)
    results = {name: step.node.each or "any" for name, step in steps.items()}
    return Simulation(
        members=sim.get("members", 3),
        faults=tuple(dict.fromkeys(sim.get("faults", ()))),
        params=sim.get("params", {}),
        mocks={name: _mock(entry) for name, entry in sim.get("mock", {}).items()},
        invariants=tuple(
            FlowInvariant(phase, entry[phase].tree, entry[phase].parsed.text)
            for entry in sim.get("invariant", ())
            for phase in INVARIANT_KINDS
            if phase in entry
        ),
        results=CallResults(results) if _has_calls(flow, steps) else results,
        declared=frozenset(
            name
            for name, step in steps.items()
            if _declares_idempotency(step.node) or _is_deduplicated(step.node, name, sim)
        ),
        runs=tuple(RunSpec(entry["params"], entry.get("after", 0)) for entry in sim.get("runs", ())),
        others=tuple(OtherRunSpec(**entry) for entry in sim["others"]) if "others" in sim else None,
        deployed=tuple(sim["deployed"]) if "deployed" in sim else None,
        overlaps=tuple(sim.get("overlaps", {}).values()),
        base=str(flow.base),
        honor_keys=tuple(sim.get("honor_keys", ())),
        shared_mocks=flow.shared_mocks,
        environment=build_environment(flow),
        python_results={name: step.node.python_result for name, step in steps.items()},
    )


def _mock(read: dict[str, Any]) -> Mock:
    return Mock(
        returns=tree(read.get("returns")),
        state=tree(read.get("state")),
        next=tree(read.get("next")),
        latency_ms=read.get("latency"),
        fails=tuple(read["fails"].items()),
        errors=tuple(read.get("errors", ())),
        may_stay=read.get("may_stay", False),
        real=read.get("real"),
        may_fall_back=read.get("may_fall_back", False),
        model=read.get("model", ""),
    )


def _declares_idempotency(node: NodeDecl) -> bool:
    """Return whether the node declares its `effect` or passes on its idempotency key."""
    return "effect" in node.keys or any(f"{node.name}.key" in leaf.parsed.refs for leaf in node.leaves)


def _is_deduplicated(node: NodeDecl, name: str, sim: dict[str, Any]) -> bool:
    """Return whether the node is an HTTP request to a model that honors idempotency keys."""
    model = sim.get("mock", {}).get(name, {}).get("model")
    honors_keys = model in sim.get("honor_keys", ()) or (model in MODELS and MODELS[model].is_idempotent)
    return node.kind == "http" and honors_keys
