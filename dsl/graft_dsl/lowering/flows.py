"""Propagate Python types through a linked flow, and replace its expressions with their lowered forms."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from attrs import define, field

from graft.errors import ExpressionError
from graft.expressions import walk
from graft.plan.python_types import (
    ANY,
    INT,
    MAPPINGS,
    NEVER,
    STR,
    PythonType,
    from_stored,
    generic,
    key_type,
    part_type,
    record,
    sequence,
    type_at,
    without_models,
)
from graft.plan.signature import Signature
from graft.plan.types import infer
from graft_dsl.checks.dependencies import index_source, item_names, resolve_node
from graft_dsl.checks.expression_types import RUN
from graft_dsl.checks.signatures import Signatures
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.expressions import Parsed, Problem
from graft_dsl.grammar.triggers import ANY_EVENT_TYPE
from graft_dsl.kinds.python import is_target
from graft_dsl.lowering.inference import ExpressionLowering
from graft_dsl.reader.schedules import SCHEDULE_TYPE
from graft_dsl.suggest import quoted

MAX_PASSES: Final = 8
"""Bounds the fixed-point passes over a loop whose types depend on its previous iteration."""


def lower_flow(flow: FlowDecl, signatures: Signatures) -> None:
    """Lower every expression of a flow whose sub-flows are compiled. Problems go to its report."""
    flow.lowering = _FlowLowering(flow, signatures)
    flow.lowering.analyze(ANY).apply()


def specialize_sub_flows(root: FlowDecl) -> None:
    """Lower the sub-flows of a compiled flow again, with the types of their arguments."""
    root.lowering.analyze(ANY).specialize_sub_flows()


@define(eq=False)
class _FlowLowering:
    """The analyses of one flow. Its callers supply the types of the params that it does not declare."""

    flow: FlowDecl
    signatures: Signatures
    originals: dict[Expr, Parsed] = field(factory=dict)
    analyses: dict[PythonType, _Analysis] = field(factory=dict)
    first_call: _Analysis | None = None

    def analyze(self, arguments: PythonType) -> _Analysis:
        types = {}
        for name, param in self.flow.params.items():
            declared, actual = from_stored(param.type), part_type(arguments, name)
            types[name] = actual if actual.rich_names and _is_loose(declared) else declared
        params = record(types)
        if params not in self.analyses:
            self.analyses[params] = _Analysis(self, self.flow, params)
            self.analyses[params].run()
        return self.analyses[params]


def _is_loose(type_: PythonType) -> bool:
    return type_ == ANY or any(map(_is_loose, type_.args))


@define(eq=False)
class _Analysis:
    """The types and lowered expressions of a flow for one type of its params. Only `apply` changes the flow."""

    owner: _FlowLowering
    flow: FlowDecl
    params: PythonType
    result: PythonType = field(default=ANY, init=False)
    lowered: dict[Expr, tuple[Parsed, list[Problem]]] = field(factory=dict, init=False)
    containers: dict[Expr, None] = field(factory=dict, init=False)  # innermost first
    types: dict[Expr, PythonType] = field(factory=dict, init=False)
    results: dict[NodeDecl, PythonType] = field(factory=dict, init=False)  # per item or iteration
    calls: dict[NodeDecl, _Analysis] = field(factory=dict, init=False)
    read_early: dict[NodeDecl, None] = field(factory=dict, init=False)  # loops that read their previous iteration

    @property
    def document(self) -> Any:
        """The `WrittenDocument` of a flow in Python; None for a flow file."""
        return getattr(self.flow.source, "document", None)

    def run(self) -> None:
        flow = self.flow
        for node in flow.root.order:
            self.node(flow.root, node)
        if flow.outputs is not None:
            self.result = self.expression(flow.root, None, flow.outputs)
        for hook in flow.hooks.values():
            self.node(flow.outside, hook)
        others = [flow.default_leaves, flow.concurrency, [rule.keys for rule in (*flow.schedules, *flow.triggers)]]
        for expr in _expressions(others):
            self.expression(flow.outside, None, expr)

    def node(self, block: BlockDecl, node: NodeDecl) -> None:
        if "for_each" in node.keys:
            self.expression(block, node, node.keys["for_each"])
        for _ in range(MAX_PASSES):
            for inner in node.block.order if node.block else ():
                self.node(node.block or block, inner)
            for expr in _expressions(node.keys):
                self.expression(block, node, expr)
            previous, self.results[node] = self.results.get(node), self.result_of(node)
            if node not in self.read_early or previous == self.results[node]:
                break
        for attached in node.attached.values():
            self.node(block, attached)

    def result_of(self, node: NodeDecl) -> PythonType:
        keys, type_ = node.keys, ANY
        if node.block is not None:
            type_ = record({name: self.out(inner) for name, inner in node.block.nodes.items()})
        elif node.flow is not None:
            self.calls[node] = node.flow.lowering.analyze(self.types[keys["with"]] if "with" in keys else ANY)
            type_ = self.calls[node].result
        elif "value" in keys:
            type_ = self.types[keys["value"]]
        elif (signature := self.signature(node)) is not None:
            type_ = signature.python_returns
        elif node.kind in ("run", "exec") and keys.get("output", "text") == "text":
            type_ = STR
        return from_stored(keys["returns"]) if "returns" in keys and not type_.rich_names else type_

    def signature(self, node: NodeDecl) -> Signature | None:
        target = node.keys.get("python", "")
        signature = self.owner.signatures.lookup(target) if is_target(target) else None
        if signature is None and self.document is not None:
            signature = self.document.signatures.get(target)
        return signature if isinstance(signature, Signature) else None

    def items(self, node: NodeDecl) -> PythonType:
        return self.types.get(node.keys["for_each"], ANY) if "for_each" in node.keys else ANY

    def out(self, node: NodeDecl) -> PythonType:
        item_type = self.results.get(node, ANY)
        if not node.is_mapped:
            return item_type
        items = self.items(node)
        return generic("dict", key_type(items), item_type) if items.names & MAPPINGS else generic("list", item_type)

    def expression(self, block: BlockDecl, node: NodeDecl | None, expr: Expr) -> PythonType:
        if expr.parsed is not None:
            original = self.owner.originals.setdefault(expr, expr.parsed)
            variable = partial(self.variable, block, node, expr.key)
            lowering = ExpressionLowering(original, variable, strict=self.flow.has_python_operators)
            parsed, type_ = lowering.run(is_condition=expr.key in ("when", "repeat.until"))
            self.lowered[expr] = parsed, lowering.problems
        elif expr.items is None:
            type_ = from_stored(infer(expr.tree[1])) if expr.tree[0] == "const" else ANY
        else:
            parts = [self.expression(block, node, part) for part in _expressions(expr.items)]
            type_ = (
                sequence(parts) if isinstance(expr.items, list) else record(dict(zip(expr.items, parts, strict=True)))
            )
            self.containers[expr] = None
        self.types[expr] = type_
        return type_

    def variable(self, block: BlockDecl, node: NodeDecl | None, key: str, name: str) -> PythonType:
        if name == "params":
            return self.params
        if name == "run":
            return record({**{name: from_stored(type_) for name, type_ in RUN[1]}, "outputs": self.result})
        if name == "state" and self.flow.state:
            return record({name: from_stored(declared.type) for name, declared in self.flow.state.items()})
        if name.endswith(".out"):
            return self.node_variable(block, node, name.removesuffix(".out"))
        if node is None:
            return from_stored({"schedule": SCHEDULE_TYPE, "trigger": ANY_EVENT_TYPE}.get(name, "any"))
        if name == "index" and (layer := index_source(block, node, key)) is not None:
            items = self.items(layer[0])
            return key_type(items) if layer[1] == "map" and items.names & MAPPINGS else INT
        mapped = item_names(block, node, key).get(name)
        return ANY if mapped is None else part_type(self.items(mapped))

    def node_variable(self, block: BlockDecl, node: NodeDecl | None, name: str) -> PythonType:
        source, waiting = (block.nodes.get(name), None) if node is None else resolve_node(block, node, name)
        if source is None:
            return ANY
        if source is waiting:
            self.read_early[source] = None
            return self.results.get(source, NEVER)
        is_attached = node is not None and node.of is not None and node.step is source
        return self.results.get(source, ANY) if is_attached else self.out(source)

    def apply(self) -> None:
        """Store the lowered expressions in the flow, and report their problems."""
        is_changed = False
        for expr, (parsed, problems) in self.lowered.items():
            for problem in problems:
                span = (problem.start, problem.end)
                self.flow.report.error(problem.code, problem.message, expr.at, span=span, suggestion=problem.suggestion)
            if parsed is not expr.parsed:
                expr.parsed, expr.tree, is_changed = parsed, parsed.tree, True
                self.check_lowered(expr)
        for expr in self.containers if is_changed else ():
            if isinstance(expr.items, dict):
                expr.tree = ("dict", *((("const", key), part.tree) for key, part in expr.items.items()))
            else:
                expr.tree = ("list", *(part.tree for part in expr.items or ()))
        for node, type_ in self.results.items():
            node.python_result = type_
            self.check_arguments(node)

    def check_lowered(self, expr: Expr) -> None:
        try:
            forms = {tree[0] for tree in walk(expr.tree)}
        except ExpressionError as error:
            self.flow.report.error("GR102", error.message, expr.at, suggestion="compute parts of it in `value` steps")
            expr.parsed, expr.type = self.owner.originals[expr], "any"
            expr.tree = expr.parsed.tree
            return
        if "python" in forms and self.document is not None:
            self.document.table["operators"] = "python"  # so that `graft export` writes a file with the same plan

    def check_arguments(self, node: NodeDecl) -> None:
        """Report a Decimal that a function would receive as a string: it has no annotation, or visibly computes."""
        arguments, signature = node.keys.get("with"), self.signature(node)
        if arguments is None or signature is None or not isinstance(arguments.items, dict):
            return
        exposed = dict(arguments.items)
        for name, value in arguments.items.items() if node.keys.get("async_flow") else ():
            if self.types[value].name == "Decimal" and not part_type(self.params, name).rich_names:
                del exposed[name]  # The type is not a caller's but the default's, to which an async flow converts.
        for operand in signature.untyped_operands:
            name = str(operand.path[0])
            if name in exposed and "Decimal" in type_at(without_models(self.types[arguments]), operand.path).names:
                message = (
                    f"the parameter {quoted(name)} receives a Decimal as a string, so `{operand.expression}` is wrong"
                )
                advice = "declare the Decimal in the parameter's annotation"
                self.flow.report.error("GR303", message, arguments.items[name].at, suggestion=advice)
                return
        for name, type_, _ in signature.params:
            if type_ is None and (argument := exposed.get(name)):
                names = without_models(self.types[argument]).rich_names
                subject = f"the parameter {quoted(name)} has no annotation, so it receives"
                hint = "annotate the parameter"
                if "Decimal" in names:
                    self.flow.report.error("GR310", f"{subject} a Decimal as a string", argument.at, suggestion=hint)
                elif "key" in names:
                    message = f"{subject} the numeric keys of a dict as strings"
                    self.flow.report.warning("GR303", message, argument.at, suggestion=hint)

    def specialize_sub_flows(self) -> None:
        """Apply the analysis of each sub-flow's first call. Other calls share its block, so they must agree."""
        for node, called in self.calls.items():
            first = called.owner.first_call
            if first is None:
                called.owner.first_call = called
                if called is not called.owner.analyze(ANY):
                    called.apply()
                called.specialize_sub_flows()
            elif self.owner.signatures.resolver is not None and not first.is_equivalent(called):
                message = f"the flow {quoted(called.flow.name)} computes with untyped params whose types differ by call"
                self.flow.report.error("GR303", message, node.at, suggestion="annotate the params of that flow")

    def is_equivalent(self, other: _Analysis) -> bool:
        return self is other or (
            all(parsed.tree == other.lowered[expr][0].tree for expr, (parsed, _) in self.lowered.items())
            and all(called.is_equivalent(other.calls[node]) for node, called in self.calls.items())
        )


def _expressions(value: Any) -> Iterator[Expr]:
    """Yield the outermost expressions in the value of a key."""
    if isinstance(value, Expr):
        yield value
    elif isinstance(value, (dict, list, tuple)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _expressions(part)
