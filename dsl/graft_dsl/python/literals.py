"""Follow the literals of a flow function to the parameters that receive them.

A plan stores a literal in its JSON form, which has no subclass or named time zone. Whether that matters depends on the
annotation of the receiving parameter, which may be several `value` steps, maps and sub-flows away. Fields and items are
followed exactly. After any other operation, a literal may be anywhere in the result.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from attrs import define, field

from graft.plan.python_types import field_values, is_model
from graft_dsl.declarations import MAPPING
from graft_dsl.python.recording import NodeField, RecordedNode, Recording, enclosing_scopes, iter_nodes
from graft_dsl.python.references import LiteralTree, Reference
from graft_dsl.python.scope_variables import resolve_variable
from graft_dsl.python.steps import is_table

_SCALARS: Final = (str, int, float, bool, type(None))
_TEXTS_AND_BOOLS: Final = ("const", "compare", "format")


class Source(NamedTuple):
    """A literal that reaches a value. It is the whole value if `is_whole`, and otherwise any part of it."""

    literal: Any
    is_whole: bool = True
    param: str = ""  # whose default it is


Sources = list[Source]


@define(eq=False)
class LiteralTracer:
    """The literals that reach the values of one call of a flow, which must have been written without errors.

    `arguments` has the arguments of each sub-flow by the `id` of its node, and the defaults of each flow by the `id` of
    its recording. The tracers of a plan share `calls`, so that a sub-flow is traced once for the same literals.
    """

    flow: Recording
    params: dict[str, Sources]
    arguments: Mapping[int, Mapping[str, Any]]
    calls: dict[Any, LiteralTracer] = field(factory=dict)
    _results: dict[int, Sources] = field(factory=dict, init=False)  # of one item, by `id` of the node
    _outputs: dict[int, dict[str, Sources]] = field(factory=dict, init=False)  # of sub-flows

    def __attrs_post_init__(self) -> None:
        for name, default in self.arguments.get(id(self.flow), {}).items():
            if name not in self.params:
                self.params[name] = [source._replace(param=name) for source in self.sources(default, None)]
        for key in ("schedules", "triggers"):
            for rule in _parts(self._setting(key)):
                for name, value in _table(_table(rule).get("params")).items():
                    self.params[name] = self.params.get(name, []) + self.sources(value, None)
        nodes = list(iter_nodes(self.flow.root))
        for _ in range(1 + any(node.must_repeat for node in nodes)):  # a carried value is read before it is assigned
            for node in nodes:
                self._results[id(node)] = self._trace(node)

    def sources(self, value: Any, reader: RecordedNode | None, key: str = "") -> Sources:
        """Return the literals in a value under the option `key` of `reader`, unless JSON represents them exactly."""
        if isinstance(value, Reference):
            return self._follow(value._tree, reader, key)
        parts = list(_walk(value))
        trees = (part._tree for part in parts if isinstance(part, Reference))
        own = [] if all(map(_is_json, parts)) else [Source(value)]
        return own + _mixed(self._follow(tree, reader, key) for tree in trees)

    def _setting(self, key: str) -> Any:
        return getattr(self.flow.flow.keys.get(key), "value", None)

    def _trace(self, node: RecordedNode) -> Sources:
        if node.kind == "value":
            return self.sources(node.payload, node)
        if node.kind == "wait":
            return _mixed(self.sources(node.options().get(key), node) for key in ("fields", "on_timeout"))
        if not isinstance(inner := node.payload, Recording):
            return []
        params = {name: self.sources(value, node) for name, value in self.arguments[id(node)].items()}
        call = (id(inner), *((name, *map(_identity, sources)) for name, sources in params.items()))
        if call not in self.calls:
            self.calls[call] = LiteralTracer(inner, params, self.arguments, self.calls)
        outputs = (inner.result or {}) if is_table(inner.result) else {"result": inner.result}
        self._outputs[id(node)] = {name: self.calls[call].sources(value, None) for name, value in outputs.items()}
        return _mixed(self._outputs[id(node)].values())

    def _follow(self, tree: Any, reader: RecordedNode | None, key: str) -> Sources:
        if isinstance(tree, LiteralTree):
            return self.sources(tree.literal, reader, key)
        match tree:
            case ("attr", ("var", "params"), str(name)):
                return self.params.get(name, [])
            case ("attr", ("var", NodeField(node, "out")), str(name)) if node.kind in ("nodes", "flow"):
                children = (child for child in (node.inner.nodes if node.inner else ()) if child.name == name)
                outputs = {child.name: self._result(child, reader) for child in children}
                return self._outputs.get(id(node), outputs).get(name, [])
            case ("var", NodeField(node, name)):
                return self._result(node, reader) if name == "out" else []
            case ("var", str(name)):
                return self._variable(name, reader, key)
            case ("attr", inner, name) | ("index", inner, ("const", name)):
                return _select(self._follow(inner, reader, key), name)
            case ("index", inner, _):
                return _select(self._follow(inner, reader, key))
            case ("if", _, *parts) | ("call", "default", parts, _):
                return [source for part in parts for source in self._follow(part, reader, key)]
            case tuple() if tree and tree[0] not in _TEXTS_AND_BOOLS:
                return _mixed(self._follow(part, reader, key) for part in tree)
        return []

    def _result(self, node: RecordedNode, reader: RecordedNode | None) -> Sources:
        if node.inner is not None:
            return _mixed(self._result(child, reader) for child in node.inner.nodes)
        sources = self._results.get(id(node), [])
        return sources if not sources or node is reader or MAPPING.isdisjoint(node.options()) else _mixed([sources])

    def _variable(self, name: str, reader: RecordedNode | None, key: str) -> Sources:
        if name in ("params", "state"):
            state = (self.sources(_table(spec).get("default"), None) for spec in _parts(self._setting("state")))
            return _mixed(state if name == "state" else self.params.values())
        if reader is None or name == "index":
            return []
        alias = resolve_variable(self.flow, name, reader, key, lambda _: None)[1]
        for node in (reader, *enclosing_scopes(reader.block)):
            if node.binds(name, key if node is reader else "") and (node.item_alias or name) == alias:
                items = _select(self.sources(node.options().get("for_each"), node, "for_each"))
                return items + _mixed([self.sources(node.options().get("matrix"), node, "matrix")])
        return []


def trees_in(value: Any) -> Iterator[Any]:
    """Yield the expressions in a literal."""
    return (part._tree for part in _walk(value) if isinstance(part, Reference))


def _table(value: Any) -> Mapping[Any, Any]:
    return value if isinstance(value, Mapping) else {}


def _fields(value: Any) -> Mapping[Any, Any]:
    """Return the parts of a literal by their key, position or name. A model is restored from its JSON as a whole."""
    if type(value) in _SCALARS or isinstance(value, (Reference, type)) or is_model(type(value)):
        return {}
    if isinstance(value, (list, tuple, set, frozenset)):
        return dict(enumerate(value))
    return value if isinstance(value, Mapping) else field_values(value)


def _parts(value: Any) -> Iterable[Any]:
    return _fields(value).values()


def _walk(value: Any) -> Iterator[Any]:
    yield value
    for part in _parts(value):
        if type(part) not in _SCALARS:
            yield from _walk(part)


def _is_json(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str for key in value)
    return type(value) in (*_SCALARS, list, tuple, range) or isinstance(value, Reference)


def _identity(source: Source) -> tuple[int, bool]:
    return id(source.literal), source.is_whole


def _mixed(groups: Iterable[Sources]) -> Sources:
    """Return the sources of a value that is computed from others."""
    return list({id(source.literal): source._replace(is_whole=False) for group in groups for source in group}.values())


def _select(sources: Sources, key: Any = None) -> Sources:
    """Return the sources of the part `key` of a value, or of any part."""
    selected = [source for source in sources if not source.is_whole]
    for source in sources:
        fields = _fields(source.literal) if source.is_whole else {}
        parts = [fields[key]] if key in fields else fields.values()
        selected += [source._replace(literal=part) for part in parts if not all(map(_is_json, _walk(part)))]
    return selected
