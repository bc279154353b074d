"""The options that an undo, a check or a hook inherits from its task's decorator.

It inherits only those that decide how hard it tries. The others describe the task as a step, and could do harm here: a
cached check could repeat a payment, and `runs_on` could strand a rollback. They get a warning instead, since a task
may be written for another flow. But it is an error if an undo would lose its `concurrency`, and so overlap.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from attrs import define, field

from graft.plan.pools import CLUSTER_PREFIX
from graft_dsl.grammar.keys import ONCE_KEYS, is_inner_key
from graft_dsl.python.app_tasks import AppTask
from graft_dsl.python.lint import resolve_name
from graft_dsl.python.references import Misuse, Reference
from graft_dsl.python.sources import Position, nodes_of, span_of
from graft_dsl.python.steps import FlowFunction, Task

NOT_INHERITED: Final = "GR615"
DROPPED_PROTECTION: Final = "GR227"

_FROM_STEP: Final = ("executor_options", "queue", "runs_on")
"""The options that an undo or a check takes from its step. It also takes an `executor` that is not local."""


@define
class Attachment:
    """A task in the role of an "undo", a "check" or a "hook" of a flow."""

    task: Task[..., Any]
    role: str
    flow: FlowFunction
    # The options of the step that it belongs to.
    step: Mapping[str, Any]
    # The pools that it uses and only its task declares, which the flow then has to declare too.
    pools: dict[str, Any] = field(factory=dict, init=False)
    warnings: list[Misuse] = field(factory=list, init=False)

    def complete(self, own: Mapping[str, Any]) -> dict[str, Any]:
        """Return its `own` options together with the inherited ones, and fill in `pools` and `warnings`."""
        options = with_once_options(self.task, own) if self.role == "undo" else own
        declared = {key.rstrip("_"): value for key, value in self.task.options().items()}
        is_once = options.get("effect", declared.get("effect")) == "once"
        inherited = {}
        for key, value in declared.items():
            if key in options:
                continue
            if key == "retry":
                inherited[key] = self._retry(value, is_once=is_once)
            elif key == "timeout":
                inherited[key] = self._timeout(value)
            elif key == "uses":
                inherited[key] = self._uses(value) or None
            elif not self._holds_anyway(key, value):
                self._warn(f"`{key}`", self._hint(key), is_limit=key == "concurrency")
        return {**options, **{key: value for key, value in inherited.items() if value is not None}}

    def _retry(self, retry: Any, *, is_once: bool) -> Any:
        if not isinstance(retry, Mapping):
            return retry
        if is_once and "*" in retry.get("on", "*"):
            self._warn("`retry`", "it runs at most once, so list the errors that are safe to retry in `on`")
            return None
        if self.role == "check":
            # A check that gives up leaves its step to an operator. A parked one would block `graft resolve`.
            return {key: value for key, value in retry.items() if key != "then"}
        return retry

    def _timeout(self, timeout: Any) -> Any:
        if isinstance(timeout, Reference) or (isinstance(timeout, str) and "${" in timeout):
            self._warn("computed `timeout`", self._hint("timeout"))
            return None
        return timeout

    def _uses(self, uses: Any) -> Any:
        if not isinstance(uses, Mapping):
            return uses
        settings = self.flow.options()
        of_flow = settings.get("resources") or {}
        of_task: Mapping[str, Any] = {}
        # An included file may declare the same pool, and its limit must not be replaced.
        if isinstance(self.task, AppTask) and "include" not in settings:
            of_task = self.task.flow.options().get("resources") or {}
        usable = {}
        for name, count in uses.items():
            if f"{name}.".startswith(CLUSTER_PREFIX) or _has_room(of_flow.get(name, of_task.get(name)), count):
                usable[name] = count
            else:
                self._warn(f"pool `{name}`", f"declare it in the flow's `resources`, with a limit of {count} or more")
        self.pools = {name: of_task[name] for name in usable if name in of_task}
        return usable

    def _holds_anyway(self, key: str, value: Any) -> bool:
        if key == "effect":
            return bool(value != "once")
        if key in _FROM_STEP or (key == "executor" and value != "process"):
            return bool(self.step.get(key) == value)
        return False

    def _hint(self, key: str) -> str:
        if is_inner_key("python", key):
            return f"to set it here, attach `{self.task.function.__name__}.using({key}=…)`"
        return f"no {self.role} can have it, so attach a task that does not declare it"

    def _warn(self, option: str, hint: str, *, is_limit: bool = False) -> None:
        text = f"the {self.role} `{self.task.function.__name__}` does not inherit the {option} of its task"
        code = DROPPED_PROTECTION if is_limit and self.role == "undo" else NOT_INHERITED
        self.warnings.append(Misuse(text, hint, code=code))


def _has_room(pool: Any, count: Any) -> bool:
    """Return whether a pool is declared, and large enough. The compiler reports values of the wrong type."""
    limit = pool.get("limit") if isinstance(pool, Mapping) else pool
    if isinstance(limit, int) and isinstance(count, int):
        return count <= limit
    return pool is not None


def with_once_options(task: Any, options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Complete an undo's options with the effect and the check of its task, if that is `once`."""
    declared = task.options() if isinstance(task, Task) else {}
    if options.get("effect", declared.get("effect")) != "once":
        return options
    return {**options, **{key: declared[key] for key in ONCE_KEYS if key in declared and key not in options}}


def find_uninherited_options(flow: FlowFunction) -> Iterator[tuple[Misuse, Position]]:
    """Yield the warnings about the undos and checks that an async flow names. Others are known only when it runs."""

    def resolve(node: ast.expr) -> Any:
        return resolve_name(node, flow.function.__globals__)

    for call in nodes_of(flow.function):
        if not isinstance(call, ast.Call):
            continue
        for role, node, keywords in _attached_in(call):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "using":
                keywords = [*keywords, *node.keywords]
                node = node.func.value
            if isinstance(task := resolve(node), Task) and all(keyword.arg for keyword in keywords):
                attachment = Attachment(task, role, flow, _options_of_step(call, resolve))
                attachment.complete(
                    {str(item.arg).rstrip("_"): getattr(item.value, "value", None) for item in keywords}
                )
                yield from ((warning, span_of(node)) for warning in attachment.warnings)


def _attached_in(call: ast.Call) -> Iterator[tuple[str, ast.expr, list[ast.keyword]]]:
    """Yield the role, the expression and the options of each function that a call attaches."""
    method = call.func.attr if isinstance(call.func, ast.Attribute) else ""
    if method == "undo" and call.args:
        yield "undo", call.args[0], call.keywords
    for keyword in call.keywords:
        if (role := str(keyword.arg).rstrip("_")) in ("undo", "check"):
            yield role, keyword.value, []


def _options_of_step(node: ast.expr, resolve: Callable[[ast.expr], Any]) -> dict[str, Any]:
    """Return the options of the task at the start of a chain such as `book.map(seats).undo(cancel)`."""
    while not isinstance(task := resolve(node), Task):
        if not isinstance(node, (ast.Call, ast.Attribute)):
            return {}
        node = node.func if isinstance(node, ast.Call) else node.value
    return task.options()
