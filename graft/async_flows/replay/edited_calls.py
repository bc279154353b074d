"""The pairing of calls that another release of an app has recorded with those of this release, if none is equal.

A new call can stand for a recorded one that it *extends*: it has only gained arguments or fields (`arguments`). If its
task declares `arguments_may_change`, it can also stand for one with other arguments, provided that it has kept every
fact of that call which any candidate has kept.

A task that was renamed is the same task if its recorded target still leads to it. For other names, see `renames`.

A wrong pair would give one call the result of another. So the arguments alone must decide it, in both directions: a
recorded call has one candidate, and no different recorded call wants that. Branches and order only choose among equal
calls, as in `matching`, because an edit may have changed them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property, lru_cache
from typing import Any, Final, NamedTuple

from attrs import evolve

from graft.async_flows.pending import StepCall
from graft.async_flows.replay.arguments import ArgumentReader, Fact, Facts, message_facts
from graft.async_flows.replay.renames import aliased_annotations, argument_names, by_name
from graft.async_flows.services import Services
from graft.async_flows.specs import UNDO_PREFIX, PeerCall, marked_arguments, without_derived
from graft.async_flows.step_loop import call_digest, encode_arguments
from graft.plan import Node, Plan, decode
from graft.plan.actions import FlowAction, PeerAction, PythonAction
from graft.plan.calls import PageEntry
from graft.plan.defaults import PATHS_ARGUMENT, FieldPath, differs_only_in_defaults
from graft.plan.tags import Body
from graft.values.classes import class_reference
from graft_dsl.grammar.names import sanitize_name
from graft_dsl.python.steps import Task

_PAYLOAD: Final = "data"  # the argument with a message to another run


@lru_cache(maxsize=256)
def decode_template(data: bytes) -> Plan:
    """Decode the template of a call."""
    return decode(data)


def argument_reader(services: Services) -> ArgumentReader:
    """Return a reader that finds classes as the flow does."""
    root_models: dict[str, bool] = {}

    def is_root_model(body: Body) -> bool:
        name = body["type"]
        if name not in root_models:
            root_models[name] = False
            # Importing may raise anything. If the class is gone, no new call has it, so the answer does not matter.
            with suppress(Exception):
                root_models[name] = services.decoder(False).class_of(body).__pydantic_root_model__
        return root_models[name]

    @cache
    def current_name(reference: str) -> str:
        # Importing may raise anything.
        with suppress(Exception):
            return class_reference(services.decoder(False).find_class(reference))
        return reference

    return ArgumentReader(is_root_model, current_name)


class RecordedCall:
    """A recorded call with its details. What needs its arguments may raise the errors of `Services.load`."""

    def __init__(self, entry: PageEntry, services: Services) -> None:
        assert entry.call is not None
        assert entry.details is not None
        self.call = entry.call
        self.ordinal = entry.ordinal
        self.path = entry.path
        self.details = entry.details
        self._services = services
        # For each `StepSpec.identity` that was tried, whether the call has it.
        self._identities: dict[str, bool] = {}

    @property
    def template(self) -> Plan:
        return decode_template(self.details.template.encode())

    def stored(self) -> dict[str, Any]:
        """Load the stored arguments, with the derived ones. They may be large, so they are not kept."""
        stored: dict[str, Any] = self._services.load(self.details.arguments)
        return stored

    def arguments(self) -> dict[str, Any]:
        """Load the arguments that the digest covers."""
        return without_derived(self.stored())

    @property
    def is_peer_call(self) -> bool:
        return isinstance(self.template.root.nodes[0].action, PeerAction)

    @cached_property
    def current_name(self) -> str:
        """The name that its step would get now, which differs if it was named after a task that has been renamed."""
        if self._task is None or self.call.name != sanitize_name(self._task_name.rpartition(".")[2]):
            return self.call.name
        return sanitize_name(self._task.step_name)

    @cached_property
    def _target(self) -> str:
        action = self.template.root.nodes[0].action
        return action.target if isinstance(action, PythonAction) else ""

    @property
    def _task_name(self) -> str:
        return self._target.rpartition(":")[2]

    @cached_property
    def _task(self) -> Task[..., Any] | None:
        """The task that its target leads to now."""
        found = self._services.find_target(self._target) if self._target else None
        # There may be decorators above `@task`.
        while found is not None and not isinstance(found, Task):
            found = getattr(found, "__wrapped__", None)
        return found

    def _leads_to(self, new: StepCall) -> bool:
        task = new.spec.target
        return isinstance(task, Task) and self._task is not None and self._task.function is task.function

    def has_identity_of(self, new: StepCall) -> bool:
        """Return whether a new call differs from this one at most in stored arguments, added secrets and aliases."""
        return any(map(self._has_identity, self._former_identities(new)))

    def has_secrets_of(self, new: StepCall) -> bool:
        """Return whether this call has each argument in which a new one passes a secret."""
        names = argument_names([new.spec])
        return by_name(new.spec.expressions, names).keys() <= by_name(dict.fromkeys(self._argument_names), names).keys()

    def _has_identity(self, identity: str) -> bool:
        if identity not in self._identities:
            self._identities[identity] = call_digest(identity, encode_arguments(self.arguments())) == self.call.digest
        return self._identities[identity]

    def _former_identities(self, new: StepCall) -> Iterator[str]:
        """Yield the identities that a new call may have had when this one was recorded."""
        spec = new.spec
        recorded = self._argument_names
        if spec.expressions:
            names = argument_names([spec])
            spellings = by_name({name: name for name in recorded}, names)
            spec = evolve(spec, expressions=by_name(by_name(spec.expressions, names), spellings))
        names_modules = new.history_version == 0
        yield spec.identity(recorded, names_modules=names_modules)
        if self._leads_to(new):
            yield spec.identity(recorded, names_modules=names_modules, former_name=self._task_name)
        if spec.has_python_type:
            for annotation in aliased_annotations(spec.options["returns"]):
                aliased = evolve(spec, options=spec.options | {"returns": annotation})
                yield aliased.identity(recorded, names_modules=names_modules)

    def may_change_to(self, new: StepCall) -> bool:
        """Return whether a new call is of the same task, and both allow its arguments to differ."""
        task = new.spec.target
        if not (new.spec.arguments_may_change and isinstance(task, Task)):
            return False
        is_same = self._task_name == (task.stable_name or task.function.__qualname__) or self._leads_to(new)
        return is_same and self.template.root.nodes[0].effect != "once"

    def has_message_of(self, new: StepCall) -> bool:
        """Return whether a new call sends the same message to another run, if any, apart from fields with defaults."""
        if not self.is_peer_call:
            return True
        stored = self.stored()
        payload = new.arguments.get(_PAYLOAD)
        return differs_only_in_defaults(
            stored.get(_PAYLOAD), _default_paths(stored), payload, _default_paths(new.marks)
        )

    @cached_property
    def _argument_names(self) -> set[str]:
        node = self.template.root.nodes[0]
        return _argument_names(node, "") | _argument_names(node.undo, UNDO_PREFIX)


def _argument_names(node: Node | None, prefix: str) -> set[str]:
    if node is None or not isinstance(node.action, (PythonAction, FlowAction, PeerAction)):
        return set()
    return {prefix + key[1] for key, _ in node.action.with_[1:]}


def _default_paths(stored: dict[str, Any]) -> set[FieldPath]:
    return set(map(tuple, stored.get(PATHS_ARGUMENT, ())))


class _EqualCalls(NamedTuple):
    """The new calls that have one digest."""

    facts: Facts
    # An ordered set, which is never empty.
    calls: dict[StepCall, None]


class Candidates:
    """New calls of one name, indexed by their facts so that a large map does not take quadratic time."""

    def __init__(self, calls: list[StepCall], reader: ArgumentReader) -> None:
        self._reader = reader
        self._names = argument_names(call.spec for call in calls)
        self._recorded_facts: dict[int, Facts] = {}
        self._by_digest: dict[int, _EqualCalls] = {}
        # The digests of the calls that have each fact. The sets are never empty.
        self._by_fact: dict[Fact, set[int]] = {}
        for call in calls:
            digest = call.started.digest
            if digest not in self._by_digest:
                facts = self._read_facts(call.arguments, is_peer_call=isinstance(call.spec.target, PeerCall))
                self._by_digest[digest] = _EqualCalls(facts, {})
                for fact in facts.required:
                    self._by_fact.setdefault(fact, set()).add(digest)
            self._by_digest[digest].calls[call] = None

    def __bool__(self) -> bool:
        return bool(self._by_digest)

    def _read_facts(self, stored: dict[str, Any], *, is_peer_call: bool) -> Facts:
        arguments = by_name(marked_arguments(stored), self._names)
        if not (is_peer_call and _PAYLOAD in arguments):
            return self._reader.facts(arguments)
        message = message_facts(arguments.pop(_PAYLOAD), _default_paths(stored))
        facts = self._reader.facts(arguments)
        return facts._replace(required=facts.required | message)

    def _facts_of(self, recorded: RecordedCall) -> Facts:
        if recorded.ordinal not in self._recorded_facts:
            facts = self._read_facts(recorded.stored(), is_peer_call=recorded.is_peer_call)
            self._recorded_facts[recorded.ordinal] = facts
        return self._recorded_facts[recorded.ordinal]

    def describe_change(self, recorded: RecordedCall, call: StepCall) -> str:
        """Describe the first difference in their arguments that keeps a call from extending a recorded one."""
        earlier = by_name(marked_arguments(recorded.stored()), self._names)
        return self._reader.describe_change(earlier, by_name(call.arguments, self._names))

    def discard(self, call: StepCall) -> None:
        """Remove a call that has been paired, if it is among them."""
        digest = call.started.digest
        equal = self._by_digest.get(digest)
        if equal is None:
            return
        equal.calls.pop(call, None)
        if equal.calls:
            return
        del self._by_digest[digest]
        for fact in equal.facts.required:
            self._by_fact[fact].remove(digest)
            if not self._by_fact[fact]:
                del self._by_fact[fact]

    def extending(self, recorded: RecordedCall) -> Iterator[StepCall]:
        """Yield the calls that extend a recorded one, leaving out equal ones."""
        facts = self._facts_of(recorded)
        if not facts.required <= self._by_fact.keys():
            return
        for call in self._having(facts.required):
            keeps_defaults = self._by_digest[call.started.digest].facts.keeps_defaults_of(facts)
            if keeps_defaults and recorded.has_identity_of(call) and recorded.has_message_of(call):
                yield call

    def changing(self, recorded: RecordedCall) -> Iterator[StepCall]:
        """Yield the calls that may be a recorded one with other arguments, leaving out equal ones."""
        facts = self._facts_of(recorded)
        kept = [fact for fact in (*facts.required, *facts.optional) if fact in self._by_fact]
        return filter(recorded.may_change_to, self._having(kept))

    def closest(self, recorded: RecordedCall) -> StepCall | None:
        """Return the call that has most in common with a recorded one, for a message."""
        if not self._by_digest:
            return None
        facts = self._facts_of(recorded).required
        equal = max(self._by_digest.values(), key=lambda equal: len(equal.facts.required & facts))
        return next(iter(equal.calls))

    def pair(
        self, recorded: list[RecordedCall], find: Callable[[RecordedCall], Iterator[StepCall]]
    ) -> Iterator[tuple[RecordedCall, StepCall]]:
        """Yield the pairs that are certain, and remove their calls from `recorded` and from the candidates.

        `find` is `extending` or `changing`. A pair may leave another recorded call with one candidate, so this repeats.
        """
        while True:
            claims: dict[int, list[RecordedCall]] = {}
            for earlier in recorded:
                found = find(earlier)
                first = next(found, None)
                if first is not None and next(found, None) is None:
                    claims.setdefault(first.started.digest, []).append(earlier)

            pairs: dict[RecordedCall, StepCall] = {}
            for digest, claimants in claims.items():
                if len({earlier.call.digest for earlier in claimants}) == 1:
                    pairs |= self._take_equal(digest, claimants)
            if not pairs:
                return
            recorded[:] = [earlier for earlier in recorded if earlier not in pairs]
            yield from pairs.items()

    def _take_equal(self, digest: int, claimants: list[RecordedCall]) -> dict[RecordedCall, StepCall]:
        """Pair equal recorded calls with equal new ones, by branch and then in order."""
        pairs: dict[RecordedCall, StepCall] = {}
        calls = self._by_digest[digest].calls
        for earlier in claimants[: len(calls)]:
            in_branch = (call for call in calls if call.started.branch == earlier.call.branch)
            pairs[earlier] = next(in_branch, next(iter(calls)))
            self.discard(pairs[earlier])
        return pairs

    def _having(self, facts: Iterable[Fact]) -> Iterator[StepCall]:
        """Yield one call for each digest that has all of some facts, each of which a candidate has."""
        digests = sorted((self._by_fact[fact] for fact in facts), key=len)
        for digest in digests[0] if digests else self._by_digest:
            if all(digest in others for others in digests):
                yield next(iter(self._by_digest[digest].calls))
