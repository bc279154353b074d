"""Snapshots of undo inputs and the identity of map items, which a retry or an upgrade must preserve.

An undo is evaluated when it starts. By then a later generation may have replaced the results, items and params that it
reads, and the `env` and `cwd` that it inherits. So the command that opens a generation carries a snapshot of them for
every effect not yet undone. A run that is never retried or upgraded pays nothing. Secret params stay encrypted.

A map position that reruns with another item has several effects. Its undo step takes one successful attempt for each,
oldest first, and the engine counts them (`Step.replaced_undone`).

The engine remembers the effects of earlier generations by position. At another position a `once` item would look new,
and another item at the same position would hide an effect from its undo.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec
from attrs import evolve
from msgspec.structs import replace

from graft.engine.driver.state.idempotency_keys import IdempotencyKeys
from graft.engine.driver.state.map_items import MapItems
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import level_in
from graft.engine.records import NONE, UNDO, Run, Scope, Step
from graft.engine.undo import has_effect
from graft.errors import AbsentValue, ExpressionError, RunConflict
from graft.ids import StepKey
from graft.plan import Node, Param, Tree
from graft.plan.actions import ExecAction, PythonAction, RunAction
from graft.plan.calls import ARGUMENTS
from graft.plan.parts import Selection
from graft.plan.spilled import decode_stored, fingerprint
from graft.utilities.caches import LruCache
from graft.worker.inputs import names_read

MAX_BYTES: Final = 4 << 20  # of a snapshot, which has to fit in a log entry
CACHED_RUNS: Final = 8
TOO_LARGE: Final = "the inputs that the step had before the retry or upgrade were too large to save"

_Inputs = dict[str, int | str]  # by variable: an index into `_Snapshot.values`, or the reason why it has no value


def find_moved_item(values: Values, key: StepKey, data: bytes) -> str | None:
    """Return the path of a `once` item that would run twice if the map step `key` starts with the items `data`."""
    displaced = _displaced_effects(values, key, data)
    return next((path for path, node, has_moved in displaced if has_moved and node.effect == "once"), None)


def find_replaced_item(values: Values, key: StepKey, data: bytes) -> str | None:
    """Return the path of an item that may need its undo, and whose position another item of `data` takes."""
    return next((path for path, node, _ in _displaced_effects(values, key, data) if node.undo is not None), None)


def _displaced_effects(values: Values, key: StepKey, data: bytes) -> Iterator[tuple[str, Node, bool]]:
    """Yield `(item path, node, whether the item moved)` for each effect of an item that is moved or replaced."""
    step = values.step(*key)
    if step is None or step.child == NONE:
        return
    for position, has_moved in values.items(step.run, step.child).displaced_by(MapItems(data)):
        for node in nodes_with_effects(values, values.step(step.run, step.child, position)):
            yield values.paths.path(step.run, step.child, position), node, has_moved


def item_digests(values: Values, step: Step) -> tuple[str, ...]:
    """Return the identity of the step's item in each enclosing map, outermost first."""
    maps = ((values.items(step.run, scope.no), i) for scope, i in _ancestry(values, step) if scope.kind == "map")
    return tuple(items.digest(i) if i < len(items) else "" for items, i in maps)


def find_counterpart(values: Values, step: Step, digests: tuple[str, ...]) -> Step | None:
    """Return the step of the same node that now has the items `digests`."""
    remaining, no, counterpart = iter(digests), 0, None
    for scope, ordinal in _ancestry(values, step):
        if no == NONE or values.scope(step.run, no).kind != scope.kind:
            return None
        position = values.items(step.run, no).positions.get(next(remaining, "")) if scope.kind == "map" else ordinal
        if position is None or (counterpart := values.step(step.run, no, position)) is None:
            return None
        no = counterpart.child
    return counterpart


def _ancestry(values: Values, step: Step) -> list[tuple[Scope, int]]:
    """Return the scopes and ordinals that lead from the root to `step`."""
    chain, no, ordinal = [], step.scope, step.ordinal
    while no != NONE:
        chain.append((scope := values.scope(step.run, no), ordinal))
        no, ordinal = scope.parent_scope, scope.parent_ordinal
    return chain[::-1]


def nodes_with_effects(values: Values, step: Step | None) -> Iterator[Node]:
    """Yield the nodes of a step and of its descendants whose effects a retry has retained."""
    if step is None:
        return
    if step.may_have_effect or step.is_unchecked:
        node = values.paths.node(values.scope(step.run, step.scope), step.ordinal)
        if step.may_have_effect or node.check is not None:
            yield node
    for ordinal in () if step.child == NONE else range(values.scope(step.run, step.child).retained_bound):
        yield from nodes_with_effects(values, values.step(step.run, step.child, ordinal))


class _Effect(msgspec.Struct, array_like=True):
    """The attempt that had an effect, its idempotency key, the location of its node, and its inputs."""

    token: int
    key: str
    plan: int
    block: int
    inputs: _Inputs
    items: tuple[str, ...] = ()  # see `item_digests`
    own: _Inputs = {}  # in a map: what the undo reads of the step itself, for when the item is replaced
    replaced: tuple[_Effect, ...] = ()  # earlier effects at its position, oldest first


class _Snapshot(msgspec.Struct):
    effects: dict[int, dict[int, _Effect]] = {}  # by scope and ordinal
    values: list[msgspec.Raw] = []
    is_too_large: bool = False


OVERFLOWED: Final = msgspec.json.encode(_Snapshot(is_too_large=True))
"""The stored substitute for a snapshot above `MAX_BYTES`."""


class _SavedLookup(Lookup):
    """The variables of an undo, with saved values in place of the current ones."""

    def __init__(self, values: Values, step: Step, effect: _Effect, saved: list[msgspec.Raw]) -> None:
        super().__init__(values, step.run, step.scope, step.ordinal, effect.key, role="undo")
        self._inputs, self._saved = effect.inputs, saved

    def __call__(self, name: str) -> Any:
        index = self._inputs.get(name)
        if isinstance(index, str):
            raise AbsentValue(index)
        return super().__call__(name) if index is None or name == "params" else decode_stored(bytes(self._saved[index]))

    def select(self, name: str, selection: Selection) -> Any:
        return self(name)

    def encoded(self, name: str) -> bytes:
        """Return a variable as JSON, with secret params still encrypted."""
        return msgspec.json.encode(self.stored_params()[1] if name == "params" else self(name))

    def stored_params(self, selection: Selection = None) -> tuple[tuple[Param, ...], dict[str, Any]]:
        declared, params = super().stored_params()
        index = self._inputs.get("params")
        saved = decode_stored(bytes(self._saved[index])) if isinstance(index, int) else {}
        return declared, saved | params if self._flow_scope().no == 0 else params | saved  # only a sub-flow's change


class UndoInputs:
    """The snapshots of runs: their capture, and their use when an undo starts."""

    def __init__(self, view: StateView, values: Values) -> None:
        self._view, self._values, self._paths = view, values, values.paths
        self._keys = IdempotencyKeys(view, values, values.paths)
        self._snapshots = LruCache[tuple[int, int], _Snapshot](CACHED_RUNS)  # by run and generation

    def restore(self, run: Run, key: StepKey, undo: Node) -> tuple[Node, Lookup, str, bool]:
        """Return the node and the variables for the next attempt of the undo step `key`, the idempotency key that it
        undoes, and whether that is the effect of a replaced item."""
        step = self._values.step(*self._paths.subject(*key))
        if step is None:
            return undo, self._values.lookup(*key), "", False
        scope = self._values.scope(run.no, step.scope)
        effect = self._effect(run, scope, step)
        replaced = self._replaced(run, step, effect, self._values.step(*key))
        effect = replaced[0] if replaced else effect
        if effect.plan != scope.plan:
            before = self._paths.node(replace(scope, plan=effect.plan, block=effect.block), step.ordinal)
            undo = _inherit_again(undo, before, self._paths.node(scope, step.ordinal))
        return undo, _SavedLookup(self._values, step, effect, self._snapshot(run).values), effect.key, bool(replaced)

    def capture(self, run: Run) -> bytes:
        """Return the snapshot for the next generation of `run`; empty if it needs none.

        Raises RunConflict if the snapshot is too large and is the only record of replaced items.
        """
        previous = self._snapshot(run)
        snapshot = _Snapshot()
        indexes: dict[bytes, int] = {}  # Each distinct value is stored once, and effects refer to it by index.
        shared: dict[object, int | str] = {}  # the items of a map read the same results

        def save(step: Step, effect: _Effect, names: set[str], *, is_own: bool = False) -> _Inputs:
            """Save variables as the effect saw them: from the previous snapshot if it has them, else as they are."""
            lookup = _SavedLookup(self._values, step, effect, previous.values)
            inputs = _Inputs()
            for name in sorted(names):
                is_shared = not is_own and ("." in name or name == "params")
                source = (step.scope, NONE if is_shared else step.ordinal, name, effect.inputs.get(name))
                if source not in shared:
                    try:
                        shared[source] = indexes.setdefault(lookup.encoded(name), len(indexes))
                    except ExpressionError as error:
                        # The error is saved in place of the value, and raised only if the undo reads it.
                        shared[source] = error.message
                inputs[name] = shared[source]
            return inputs

        for scope, step, node, undo in self._uncompensated(run):
            effect = self._effect(run, scope, step)
            replaced = self._replaced(run, step, effect, undo)
            snapshot.effects.setdefault(scope.no, {})[step.ordinal] = replace(
                effect,
                inputs=save(step, effect, {*effect.inputs, *_variables(node)}),
                own=save(step, effect, _variables(node, own=True), is_own=True) if effect.items else {},
                replaced=tuple(replace(old, inputs=save(step, old, set(old.inputs))) for old in replaced),
            )

        snapshot.values = [msgspec.Raw(value) for value in indexes]
        data = b"" if snapshot == previous else msgspec.json.encode(snapshot)
        if len(data) <= MAX_BYTES:
            return data
        if any(effect.replaced for effects in snapshot.effects.values() for effect in effects.values()):
            raise RunConflict(
                f"the undo inputs of run {run.id} are too large to save, so its replaced map items could not be undone",
                hint="start a new run instead",
            )
        return OVERFLOWED

    def _snapshot(self, run: Run) -> _Snapshot:
        key = (run.no, run.generation)
        if (snapshot := self._snapshots.get(key)) is None:
            data = self._values.undo_inputs(run.no)
            snapshot = self._snapshots.put(key, msgspec.json.decode(data or b"{}", type=_Snapshot))
        return snapshot

    def _effect(self, run: Run, scope: Scope, step: Step) -> _Effect:
        """Return the saved effect of a step, unless a later attempt has replaced it."""
        snapshot = self._snapshot(run)
        is_old = step.earlier or step.status == "failed" or (step.status != "succeeded" and not step.attempt)
        saved = snapshot.effects.get(step.scope, {}).get(step.ordinal)
        if saved is not None and (is_old or saved.token == step.token):
            return saved
        lost = _variables(self._paths.node(scope, step.ordinal)) if is_old and snapshot.is_too_large else ()
        key = self._keys.for_subject(run, (run.no, step.scope, step.ordinal))
        items = item_digests(self._values, step)
        effect = _Effect(step.token, key, scope.plan, scope.block, dict.fromkeys(lost, TOO_LARGE), items)
        if saved is not None:
            effect.replaced = saved.replaced
            if saved.items != items:
                effect.replaced += (replace(saved, inputs=saved.inputs | saved.own, own={}, replaced=()),)
        return effect

    def _replaced(self, run: Run, step: Step, effect: _Effect, undo: Step | None) -> list[_Effect]:
        """Return the effects of replaced items that the step's `undo` has yet to undo."""
        effects = [old for old in effect.replaced if not self._is_covered(run, step, old)]
        return effects[0 if undo is None else undo.replaced_undone :]

    def _is_covered(self, run: Run, step: Step, old: _Effect) -> bool:
        """Return whether the same undo runs anyway: for the step's current item, or where the old item has moved."""
        node = self._paths.node(self._values.scope(run.no, step.scope), step.ordinal)
        names = _variables(node) | _variables(node, own=True)
        if node.undo is not None and isinstance(node.undo.action, PythonAction):
            names.discard("index")  # every function may read it

        def inputs(subject: Step, effect: _Effect) -> dict[str, str]:
            lookup, values = _SavedLookup(self._values, subject, effect, self._snapshot(run).values), {}
            for name in names:
                with suppress(ExpressionError):
                    values[name] = fingerprint(lookup.encoded(name))
            return values

        return any(
            inputs(other, self._effect(run, self._values.scope(run.no, other.scope), other)) == inputs(step, old)
            for other in (step, find_counterpart(self._values, step, old.items))
            if other is not None and has_effect(other)
        )

    def _uncompensated(self, run: Run) -> Iterator[tuple[Scope, Step, Node, Step | None]]:
        """Yield the steps that have had their effect, or may be having it, and are not undone; with their undo step."""
        if not self._values.plan(run.no).blocks[0].undoable:
            return
        undone, undos = set(), {}
        for scope in sorted(self._view.scopes_of(run.no), key=lambda scope: scope.of == NONE):  # undo scopes first
            for step in self._view.steps_in(run.no, scope.no):
                key = (run.no, scope.no, step.ordinal)
                if scope.of != NONE:
                    if step.replaced_undone:
                        undos[self._paths.subject(*key)] = step
                    if step.is_plain:
                        undone.add(self._paths.subject(*key))
                elif step.ordinal != UNDO and key not in undone and (has_effect(step) or step.member):
                    node = self._paths.node(scope, step.ordinal)
                    if node.undo is not None and node.layer(level_in(scope, node)) is None:
                        yield scope, step, node, undos.get(key)


def _variables(node: Node, *, own: bool = False) -> set[str]:
    """Return the variables to save for the undo of `node`: the step's `own` attributes, or the others."""
    if node.undo is None:
        return set()
    readers = filter(None, (node.undo, node.undo.check))
    names = [name for task in readers for name in names_read(evolve(task, for_each=node.for_each, repeat=node.repeat))]
    return {
        name for name in names if name not in ("run", "state", ARGUMENTS) and name.startswith(f"{node.name}.") == own
    }


def _inherit_again(undo: Node, before: Node, now: Node) -> Node:
    """Revert the `cwd` and variables of `undo` that an upgrade changed along with those of its step."""
    if not isinstance(undo.action, (RunAction, ExecAction)) or undo.action.env[0] != "dict":
        return undo
    settings, old_undo, old_step, new_step = map(_settings, (undo, before.undo, before, now))
    for name, value in old_step.items():
        if settings.get(name) == new_step.get(name) != old_undo.get(name):
            settings[name] = value
    cwd = settings.pop("cwd")
    return evolve(undo, action=evolve(undo.action, cwd=cwd, env=("dict", *settings.items())))


def _settings(node: Node | None) -> dict[Tree | str, Any]:
    """Return the `env` entries of a command, and its directory under "cwd"."""
    if node is None or not isinstance(node.action, (RunAction, ExecAction)) or node.action.env[0] != "dict":
        return {}
    return {**dict(node.action.env[1:]), "cwd": node.action.cwd}
