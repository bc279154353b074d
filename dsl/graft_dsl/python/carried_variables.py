"""Reject Python variables that would carry a value from one iteration of a loop to the next.

The body of a repeated or mapped scope runs once, when the flow is compiled, so `n = add_one(n)` gives every iteration
the initial `n`. The source tells which variables the body reads before it assigns them; their values before and after
the body tell which of those it changed.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from graft_dsl.python.recording import NodeField, RecordedNode
from graft_dsl.python.references import Misuse, Reference, async_or, is_internal
from graft_dsl.python.snapshots import snapshot
from graft_dsl.python.sources import statements_at

MAX_SLOTS: Final = 2000
"""Bounds the parts of one variable that are watched."""
_MUTATORS: Final = frozenset({"append", "extend", "insert", "pop", "remove"})
_UNSET: Final = object()


class _Accesses(ast.NodeVisitor):
    """The variables, attributes and items that statements use, by their source text, in the order of evaluation."""

    def __init__(self, statements: list[ast.stmt]) -> None:
        self.read_first: dict[str, str] = {}  # source text -> root variable
        self.written: set[str] = set()
        self.consumed: set[str] = set()  # read for more than its own update
        self.passed: set[str] = set()  # read inside a call
        self._updating: set[str] = set()
        self._calls = 0
        for statement in statements:
            self.visit(statement)

    def visit(self, node: ast.AST) -> None:
        match node:
            case ast.Assign(targets, value):
                self._assign(targets, [value])
            case ast.AnnAssign(target, _, ast.expr() as value) | ast.NamedExpr(target, value):
                self._assign([target], [value])
            case ast.AugAssign(target, _, value):
                self._read(target, is_consumed=False)
                self._assign([target], [value])
            case ast.Expr(ast.Call(ast.Attribute(target, name), args)) if name in _MUTATORS:
                self._read(target, is_consumed=False)
                self._assign([target], args)
            case ast.Call(ast.Attribute(step, "after")):  # orders steps, and carries no value
                self.visit(step)
            case ast.Call(ast.Attribute(table, "get" | "setdefault"), [key, *rest]):
                self._visit_all([ast.Subscript(table, key, ast.Load()), *rest])
            case ast.Call(
                ast.Name("shell" | "exec_" | "http" | "value" | "sleep" | "approval"), [_, argument], keywords
            ):
                self.generic_visit(ast.Call(ast.Constant(None), [argument], keywords))  # without the name of the step
            case ast.keyword("name" | "name_" | "needs") | ast.Compare(_, [ast.Is() | ast.IsNot()]):
                pass
            case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
                written = set(self.written)
                self._visit_all(list(ast.iter_child_nodes(node))[::-1])
                self.written = written
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()) | ast.Subscript(ctx=ast.Load()):
                self._read(node)
            case ast.Name() | ast.Attribute() | ast.Subscript():
                self.written.add(ast.unparse(node))
            case ast.If(test, body, other):
                before = set(self.written)
                self._visit_all([test, *body])
                first, self.written = self.written, before
                self._visit_all(other)
                self.written |= first
            case _:
                self.generic_visit(node)

    def generic_visit(self, node: ast.AST) -> None:
        self._calls += isinstance(node, ast.Call)
        super().generic_visit(node)
        self._calls -= isinstance(node, ast.Call)

    def _visit_all(self, nodes: list[Any]) -> None:
        for node in nodes:
            self.visit(node)

    def _assign(self, targets: list[ast.expr], values: list[ast.expr]) -> None:
        self._updating = set(map(ast.unparse, targets))
        self._visit_all(values)
        self.written |= self._updating
        self._visit_all(targets)
        self._updating = set()

    def _read(self, node: ast.expr, *, is_consumed: bool = True) -> None:
        chain = [node]
        while isinstance(node, (ast.Attribute, ast.Subscript)):
            if isinstance(node, ast.Subscript):
                self.visit(node.slice)
            chain.append(node := node.value)
        if not isinstance(node, ast.Name):
            self.visit(node)
            return
        texts = list(map(ast.unparse, chain))
        if self.written.isdisjoint(texts):
            self.read_first |= dict.fromkeys(texts, node.id)
        if self._calls:
            self.passed.update(texts)
        if is_consumed:
            self.consumed |= set(texts) - self._updating


class ScopeWatch:
    """A snapshot of the variables that the body of the `with` statement being entered reads."""

    def __init__(self) -> None:
        frame = sys._getframe(1)
        while frame.f_back is not None and _is_helper(frame):
            frame = frame.f_back
        self._frame, line = frame, frame.f_lineno
        enclosing = statements_at(frame.f_code.co_filename, line)
        statement = next((node for node in reversed(enclosing) if isinstance(node, ast.With)), None)
        self._body = _Accesses([node for node in statement.body if node.lineno >= line] if statement else [])
        self._function = next((node for node in reversed(enclosing) if isinstance(node, ast.FunctionDef)), None)
        self._line = line
        self._before = {name: self._slots(name) for name in set(self._body.read_first.values())}

    def _slots(self, name: str) -> dict[Any, Any]:
        return _slots(self._frame.f_locals.get(name, self._frame.f_globals.get(name, _UNSET)))

    def carried(self, scope: RecordedNode) -> tuple[str, Any] | None:
        """Return the source text and the new value of a variable that the body read, and then changed."""
        for text, name in self._body.read_first.items():
            before, variable = self._before[name], self._frame.f_locals.get(name)
            if isinstance(variable, Reference) and getattr(variable, "_node", None) is scope:
                continue  # the target of `as`, which may have named another scope before
            changes = [
                (before.get(slot, _UNSET), new)
                for slot, new in self._slots(name).items()
                if before[()] is not _UNSET and not _is_same(before.get(slot, _UNSET), new)
            ]
            for old, new in changes:
                is_replaced = isinstance(new, Reference) and old is not _UNSET
                if text in self._body.written:
                    is_passed = text in self._body.passed and old is not None and not isinstance(old, Reference)
                    if is_passed or (is_replaced and _is_input(old, new, scope)) or self._is_consumed(text):
                        return text, new
                elif is_replaced and old is not None and _is_input(old, new, scope) and not self._is_assigned(name):
                    return text, new  # changed by a function or a method
        return None

    def _is_assigned(self, name: str) -> bool:
        return any(text == name or text.startswith((f"{name}.", f"{name}[")) for text in self._body.written)

    def _is_consumed(self, text: str) -> bool:
        rest = [node for node in self._function.body if (node.end_lineno or 0) >= self._line] if self._function else []
        return text in self._body.consumed or text in _Accesses(rest).consumed


def _is_helper(frame: FrameType) -> bool:
    """Return whether a frame enters a scope on behalf of its caller."""
    is_manager = frame.f_code.co_flags & inspect.CO_GENERATOR or frame.f_code.co_name in ("__enter__", "enter_context")
    return bool(is_manager) or is_internal(frame.f_globals)


def _slots(root: Any) -> dict[Any, Any]:
    """Return `root` and the values reachable from it, by their paths."""
    slots: list[tuple[tuple[Any, ...], Any]] = [((), root)]
    seen = set()
    for path, value in slots:
        if id(value) not in seen and len(slots) < MAX_SLOTS:
            seen.add(id(value))
            slots += [((*path, key), part) for (key, part), _ in zip(_parts(value), range(MAX_SLOTS), strict=False)]
    return dict(slots)


def _parts(value: Any) -> Iterator[tuple[Any, Any]]:
    if isinstance(value, (type, ModuleType)) or str(getattr(type(value), "__module__", "")).startswith("graft_dsl"):
        return
    if isinstance(value, dict):
        yield from value.items()
    elif isinstance(value, (list, tuple)):
        yield "length", len(value)
        yield from enumerate(value)
    elif isinstance(value, FunctionType):
        for index, cell in enumerate(value.__closure__ or ()):
            with suppress(ValueError):  # not assigned yet
                yield index, cell.cell_contents
        if not is_internal(names := value.__globals__):
            yield from ((name, names[name]) for name in value.__code__.co_names if name in names)
    else:
        yield from getattr(value, "__dict__", {}).items()
        yield from ((name, getattr(value, name, None)) for name in getattr(type(value), "__slots__", ()))


def _is_same(old: Any, new: Any) -> bool:
    if isinstance(old, Reference) and isinstance(new, Reference):
        return old is new or old._tree is new._tree
    return old is new or (type(old) is type(new) and type(old) in (int, float, str) and old == new)


def _is_input(old: Any, new: Reference, scope: RecordedNode) -> bool:
    """Return whether `old` occurs in the expression `new` or in the inputs of a step of `scope`."""
    needle = old._tree if isinstance(old, Reference) else old
    parts = _leaves([new, scope.inner.nodes if scope.inner else ()])
    if snapshot(old) is not old:  # steps hold copies of it
        return any(type(part) is type(old) and repr(part) == repr(old) for part in parts)
    return any(_is_same(needle, part) for part in parts)


def _leaves(root: Any) -> Iterator[Any]:
    queue, seen = [root], set()
    for value in queue:
        if id(value) in seen:
            continue
        seen.add(id(value))
        yield value
        if isinstance(value, RecordedNode):
            queue += [value.payload, *value.args, *value.kwargs.values(), *(value.inner.nodes if value.inner else ())]
            queue += [argument.value for argument in (*value.keys.values(), *value.overrides.values())]
        elif isinstance(value, Reference):
            queue.append(value._tree)
        elif isinstance(value, (list, tuple, dict)):
            queue += value.values() if isinstance(value, dict) else value


def reject_carried(scope: RecordedNode, *, is_map: bool) -> None:
    """Raise Misuse if the loop `scope` has a carried variable."""
    if scope.carried is None:
        return
    text, new = scope.carried
    step = next((part.node.name for part in _leaves(new) if isinstance(part, NodeField)), "step")
    opening = f'with scope("{scope.name}", …) as loop:'
    advice = (
        f'items run independently; after `{opening}`, combine their results: `fn.sum(loop.column("{step}"))`'
        if is_map
        else _carry_hint(scope.name, text)
    )
    unit = "item" if is_map else "iteration"
    raise Misuse(
        f"`{text}` changes in the scope `{scope.name}`, but every {unit} would start with its initial value",
        advice if is_map else async_or(advice),
        code="GR608",
    )


def reject_self_feeding(step: RecordedNode, until: Any) -> None:
    """Raise Misuse for `n = add_one(n).repeat(…)`. With a condition on the result it is a poll, which is valid."""
    if any(isinstance(part, NodeField) and part.node is step for part in _leaves(until)):
        return
    code = step.site.code
    line = next((line for start, end, line in code.co_lines() if start <= step.site.offset < end), None)
    for statement in statements_at(code.co_filename, line or 0)[-1:]:
        accesses = _Accesses([statement] if isinstance(statement, (ast.Assign, ast.AnnAssign, ast.AugAssign)) else [])
        for text in sorted(accesses.written & accesses.read_first.keys()):
            raise Misuse(
                f"every iteration of `{step.name}` would get the initial value of `{text}`",
                async_or(f"{_carry_hint('loop', text)}; otherwise assign the result to another name"),
                code="GR608",
            )


def _carry_hint(scope: str, variable: str) -> str:
    name = variable if variable.isidentifier() else "value"
    return f'repeat `with scope("{scope}", carry={{"{name}": …}}) as loop:`, and read and assign `loop.{name}` in it'
