"""The pairing of calls that another release of an app has recorded with those of this release, if none is equal.

A new call can stand for a recorded one that it *extends*: it has only gained arguments or fields (`arguments`). If its
task declares `arguments_may_change`, it can also stand for one with other arguments, provided that it has kept every
fact of that call which any candidate has kept.

A wrong pair would give one call the result of another. So the arguments alone must decide it, in both directions: a
recorded call has one candidate, and no different recorded call wants that. Branches and order only choose among equal
calls, as in `matching`, because an edit may have changed them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property, lru_cache
from typing import Any, NamedTuple

from graft.async_flows.pending import StepCall
from graft.async_flows.replay.arguments import ArgumentReader, Fact
from graft.async_flows.services import Services
from graft.async_flows.specs import UNDO_PREFIX, without_derived
from graft.async_flows.step_loop import call_digest, encode_arguments
from graft.plan import Node, Plan, decode
from graft.plan.actions import FlowAction, PeerAction, PythonAction
from graft.plan.calls import PageEntry
from graft.plan.tags import Body
from graft.values.classes import class_reference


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

    def __init__(self, entry: PageEntry, services: Services, reader: ArgumentReader) -> None:
        assert entry.call is not None
        assert entry.details is not None
        self.call = entry.call
        self.ordinal = entry.ordinal
        self.path = entry.path
        self.details = entry.details
        self._services = services
        self._reader = reader
        # For each `StepSpec.identity` that was tried, whether the call has it.
        self._identities: dict[str, bool] = {}

    @property
    def template(self) -> Plan:
        return decode_template(self.details.template.encode())

    def arguments(self) -> dict[str, Any]:
        """Load the stored arguments. They may be large, so they are not kept."""
        return without_derived(self._services.load(self.details.arguments))

    @cached_property
    def facts(self) -> frozenset[Fact]:
        return self._reader.facts(self.arguments())

    def has_identity_of(self, new: StepCall) -> bool:
        """Return whether a new call differs from this one at most in its stored arguments, and by added secrets."""
        identity = new.identity(self._argument_names)
        if identity not in self._identities:
            self._identities[identity] = call_digest(identity, encode_arguments(self.arguments())) == self.call.digest
        return self._identities[identity]

    def may_change_to(self, new: StepCall) -> bool:
        """Return whether a new call is of the same task, and both allow its arguments to differ."""
        node = self.template.root.nodes[0]
        if not new.spec.arguments_may_change or node.effect == "once" or not isinstance(node.action, PythonAction):
            return False
        return node.action.target.rpartition(":")[2] == getattr(new.spec.target, "__qualname__", "")

    @cached_property
    def _argument_names(self) -> set[str]:
        node = self.template.root.nodes[0]
        return _argument_names(node, "") | _argument_names(node.undo, UNDO_PREFIX)


def _argument_names(node: Node | None, prefix: str) -> set[str]:
    if node is None or not isinstance(node.action, (PythonAction, FlowAction, PeerAction)):
        return set()
    return {prefix + key[1] for key, _ in node.action.with_[1:]}


class _EqualCalls(NamedTuple):
    """The new calls that have one digest."""

    facts: frozenset[Fact]
    # An ordered set, which is never empty.
    calls: dict[StepCall, None]


class Candidates:
    """New calls of one name, indexed by their facts so that a large map does not take quadratic time."""

    def __init__(self, calls: Iterable[StepCall], reader: ArgumentReader) -> None:
        self._by_digest: dict[int, _EqualCalls] = {}
        # The digests of the calls that have each fact. The sets are never empty.
        self._by_fact: dict[Fact, set[int]] = {}
        for call in calls:
            digest = call.started.digest
            if digest not in self._by_digest:
                self._by_digest[digest] = _EqualCalls(reader.facts(call.arguments), {})
                for fact in self._by_digest[digest].facts:
                    self._by_fact.setdefault(fact, set()).add(digest)
            self._by_digest[digest].calls[call] = None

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
        for fact in equal.facts:
            self._by_fact[fact].remove(digest)
            if not self._by_fact[fact]:
                del self._by_fact[fact]

    def extending(self, recorded: RecordedCall) -> Iterator[StepCall]:
        """Yield the calls that extend a recorded one, leaving out equal ones."""
        if not recorded.facts <= self._by_fact.keys():
            return iter(())
        return filter(recorded.has_identity_of, self._having(recorded.facts))

    def changing(self, recorded: RecordedCall) -> Iterator[StepCall]:
        """Yield the calls that may be a recorded one with other arguments, leaving out equal ones."""
        kept = [fact for fact in recorded.facts if fact in self._by_fact]
        return filter(recorded.may_change_to, self._having(kept))

    def closest(self, recorded: RecordedCall) -> StepCall | None:
        """Return the call that has most in common with a recorded one, for a message."""
        if not self._by_digest:
            return None
        equal = max(self._by_digest.values(), key=lambda equal: len(equal.facts & recorded.facts))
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
