"""The input and the output of the activations of async flows (`graft.plan.calls`).

A host usually still has the coroutine, so an activation gets only the entries that the previous one did not read. A
host that lacks earlier ones asks for them, a page at a time. That costs no log entry, and never blocks the member for
long.

An activation comes from a process that runs user code, so it is validated before it enters the log.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec
from attrs import evolve
from msgspec.structs import astuple, replace

from graft.engine.driver.state.answers import received_signal
from graft.engine.driver.state.interaction import published_fields, receiver_of, stored_reply, stored_request
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import plan_graph
from graft.engine.journal import Entry, Journal
from graft.engine.operations.interaction import request_number
from graft.engine.records import ARGUMENTS, CONVERTED, NONE, RAISED, Scope, Step, value_key
from graft.errors import AbsentValue, PlanError
from graft.ids import StepKey
from graft.plan import Block, Node, Plan, encode
from graft.plan.actions import PythonAction
from graft.plan.added_nodes import InvalidAddition
from graft.plan.calls import (
    JOURNAL,
    MAX_BATCH,
    MAX_BATCH_BYTES,
    MAX_CALLS,
    MAX_DEPTH,
    MAX_PUBLISHED_BYTES,
    Activation,
    CallDetails,
    JournalPage,
    NewCall,
    PageEntry,
    Reply,
    decode_activation,
    encode_activation,
    is_function,
    is_irrevocable,
    published_size,
)
from graft.plan.placement import with_executor
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.references import decode_and_validate
from graft.plan.spilled import decode_stored
from graft.worker.assignment import Outcome

_NAME: Final = re.compile(r"[^\W\d][\w-]*")
_encode: Final = msgspec.json.Encoder().encode


def requested_page(outcome: Outcome) -> int | None:
    """Return the index from which an activation needs its journal, or None if it has something to record."""
    if b'"needs_page"' not in (outcome.adds or b"")[:64]:
        return None
    try:
        return decode_activation(outcome.adds or b"").consumed
    except ValueError:
        return None


def with_coroutine(inline: Node, function: Node) -> Node:
    """Give an inline step the target and the params of its flow, from which a worker can rebuild the closure."""
    assert isinstance(inline.action, PythonAction)
    assert isinstance(function.action, PythonAction)
    action = evolve(function.action, role="inline", event_loop="asyncio", pickle=inline.action.pickle)
    return evolve(inline, action=action)


class JournalReader:
    """A builder of the pages of one scope's journal."""

    def __init__(self, values: Values, view: StateView, scope: Scope) -> None:
        self._values, self._view, self._scope = values, view, scope
        self._size = 0

    def entries(self, journal: Journal, entries: Sequence[Entry], start: int, *, is_requested: bool) -> list[PageEntry]:
        """Return one page of `entries`, which are those of `journal` or a rewound version of them.

        `is_requested` is true if an activation has asked for this page, possibly to learn the details of a call.
        """
        page, self._size = list[PageEntry](), 0
        for entry in entries[start : start + MAX_BATCH]:
            page.append(self._entry(journal, entry))
            if self._size > MAX_BATCH_BYTES:
                break
        if is_requested and page and page[0].call is not None and page[0].call.template:
            arguments = self._values.arguments.read(self._scope.run, self._scope.no, page[0].ordinal)
            page[0].details = CallDetails(arguments, encode(journal.template(page[0].ordinal).plan).decode())
        return page

    def _entry(self, journal: Journal, entry: Entry) -> PageEntry:
        result, scope = PageEntry(*astuple(entry)), self._scope
        if entry.kind == "start":
            result.value = self._exact_params()
        elif entry.kind == "call":
            result.call = journal.calls[entry.ordinal].call
            result.path = self._values.paths.path(scope.run, scope.no, entry.ordinal)
        elif entry.kind == "convert":
            result.converted = self._converted(entry.ordinal)
        elif entry.kind == "finish":
            step = self._values.step(scope.run, scope.no, entry.ordinal)
            result.status = "cancelled" if step is None or step.earlier else step.status
            if step is not None and result.status == "succeeded":
                result.value = self._values.out(scope.run, scope.no, entry.ordinal)
                result.is_irrevocable = is_irrevocable(journal.template(entry.ordinal).plan.root.nodes[0])
                result.converted = self._converted(entry.ordinal) if step.answer else None
                if step.answer and (request := stored_request(self._view, scope.run, step.answer)):
                    result.request_id = request[1]
                elif step.answer:
                    result.signal = received_signal(
                        journal.template(entry.ordinal).plan.root.nodes[0], step, result.value
                    )
            elif step is not None:
                result.error = step.error and self._values.paths.resolve_error(scope.run, step.error)
                result.value = self._exception(step)
                result.reason = step.reason
        if result.value is not None:
            self._size += len(_encode(result.value))
        return result

    def _converted(self, ordinal: int) -> Any:
        """Return the stored value that the message of a wait was converted to, or None."""
        data = self._view.get("values", value_key(self._scope.run, self._scope.no, ordinal, CONVERTED))
        if data is None:
            return None
        self._size += len(data)
        return msgspec.json.decode(data)

    def _exact_params(self) -> list[Any]:
        """Return the tables of params that async flows have passed: first the caller, then the latest restart."""
        scope, tables = self._scope, list[Any]()
        if scope.template:
            tables.append(self._values.arguments.read(scope.run, scope.parent_scope, scope.parent_ordinal))
        if scope.history is not None and scope.history.has_overrides:
            tables.append(
                decode_stored(self._view.get("values", value_key(scope.run, scope.no, NONE, ARGUMENTS)) or b"{}")
            )
        return tables

    def _exception(self, step: Step) -> Any:
        """Return the stored exception of a failed task, or of the step that has failed a sub-flow."""
        error = step.error and step.error.representative()
        if error is None or not error.type.startswith("python."):
            return None
        key = (
            (step.run, step.scope, step.ordinal)
            if step.child == NONE
            else self._values.paths.resolve(step.run, error.node)
        )
        data = None if key is None else self._view.get("values", value_key(*key, RAISED))
        return None if data is None else decode_stored(data)


class ActivationLookup(Lookup):
    """The variables of an activation, which include a page of its journal."""

    def __init__(
        self, values: Values, view: StateView, key: StepKey, name: str, start: int | None, failovers: int
    ) -> None:
        super().__init__(values, *key, name)
        self._view, self._start, self._failovers = view, start, failovers
        self._page: Any = None

    def __call__(self, name: str) -> Any:
        if name != JOURNAL:
            return super().__call__(name)
        if self._page is None:
            self._page = msgspec.to_builtins(self._read_page(), builtin_types=(msgspec.Raw,))
        return self._page

    def _read_page(self) -> JournalPage:
        scope = self._values.scope(self._run, self._scope)
        history, journal = scope.history, self._values.journal(scope)
        if history is None or journal is None:
            raise AbsentValue("the flow has not started")
        start = min(history.consumed if self._start is None else self._start, history.length)
        reader = JournalReader(self._values, self._view, scope)
        entries = reader.entries(journal, journal.entries, start, is_requested=self._start is not None)
        identity = f"{self._values.run(self._run).started_wall}/{self._failovers}"
        return JournalPage(
            history.epoch,
            start,
            len(journal.entries),
            entries,
            history.seen,
            history.seed,
            history.is_rewound,
            identity,
            offers_details=True,
        )


class Activations:
    """A validator of activations."""

    def __init__(self, values: Values, view: StateView) -> None:
        self._values, self._view = values, view

    def validate(self, scope: Scope, data: bytes) -> bytes:
        """Return an activation in the form that the engine applies. Raises InvalidAddition."""
        try:
            activation = decode_activation(data)
            journal = self._values.journal(scope)
            if journal is None or scope.history is None or activation.epoch != scope.history.epoch:
                return encode_activation(Activation(activation.epoch))  # the engine discards it
            ordinals = {ordinal for ordinal, _ in activation.cancels} | activation.conversions.keys()
            if activation.seen > journal.events or not ordinals <= journal.calls.keys():
                raise ValueError("it refers to entries that the journal does not have")
            if journal.end - scope.history.first + len(activation.calls) > 2 * MAX_CALLS:  # a retry may remove half
                raise ValueError("it has too many calls")
            templates = {digest: self._template(scope, data) for digest, data in activation.templates.items()}
            calls = tuple(self._call(scope, journal, new, activation) for new in activation.calls)
        except (ValueError, PlanError) as error:
            raise InvalidAddition(f"the flow's calls cannot be recorded: {error}") from None
        if activation.published:
            self._check_published_size(scope, activation)
        replies = tuple(reply for reply in activation.replies if self._awaits(scope, reply))
        return encode_activation(replace(activation, templates=templates, calls=calls, replies=replies))

    def _check_published_size(self, scope: Scope, activation: Activation) -> None:
        """Include the fields of sub-flows and earlier histories, which the coroutine does not know."""
        size = published_size({**published_fields(self._view, scope.run), **activation.published})
        if size > MAX_PUBLISHED_BYTES:
            raise InvalidAddition(f"the published state would have {size} bytes; the limit is {MAX_PUBLISHED_BYTES}")

    def _awaits(self, scope: Scope, reply: Reply) -> bool:
        """Return whether a request of this scope has no reply yet. The first one stands, even after a retry."""
        number = request_number(reply.id)
        receiver = receiver_of(self._view, scope.run, number)
        return receiver is not None and receiver[0] == scope.no and stored_reply(self._view, scope.run, number) is None

    def _call(self, scope: Scope, journal: Journal, new: NewCall, activation: Activation) -> NewCall:
        call = new.call
        is_known = not call.template or call.template in journal.templates or call.template in activation.templates
        if not (is_known and _NAME.fullmatch(call.name) and call.sleep_ms <= MAX_DURATION_MS):
            raise ValueError(f"the call {call.name!r} is malformed")
        row = self._values.arguments.encode(scope.run, scope.no, journal.latest.get(call.name), bytes(new.arguments))
        return replace(new, arguments=msgspec.Raw(row))

    def _template(self, scope: Scope, data: msgspec.Raw) -> msgspec.Raw:
        depth, outer = 0, scope
        while outer.parent_scope != NONE:
            depth, outer = depth + bool(outer.template), self._values.scope(outer.run, outer.parent_scope)
        if depth >= MAX_DEPTH:
            raise InvalidAddition(
                f"flows await each other on more than {MAX_DEPTH} levels\nrecurse in a plain `async def`"
            )
        run, flow = self._values.plan(scope.run).plan, self._values.graph(scope).block
        return msgspec.Raw(_placed(bytes(data), flow.name, flow.directory, run.namespace, run.executor))


@lru_cache(maxsize=256)
def _placed(data: bytes, flow: str, directory: str, namespace: str, executor: str) -> bytes:
    """Validate a template, and give it the settings of the flow and the run in which it is used."""
    plan = decode_and_validate(data)
    root, *others = plan.blocks
    if len(root.nodes) != 1 or root.finals or plan.hooks or root.nodes[0].layers or is_function(root.nodes[0]):
        raise ValueError("a template must have one plain node")
    inner = (_nested(block, directory) for block in others)
    plan = Plan(flow, (evolve(root, name=flow, directory=directory), *inner), namespace=namespace)
    plan = with_executor(plan, executor)
    try:
        plan_graph(plan, "")
    except Exception as error:  # user code may have corrupted the sending process
        raise ValueError(f"a template is not a valid graph: {error!r}") from None
    return encode(plan)


def _nested(block: Block, directory: str) -> Block:
    """Return a block of a sub-flow, whose tasks store their exceptions for the async flow to catch."""
    nodes = (
        evolve(node, action=evolve(node.action, role="nested"))
        if isinstance(node.action, PythonAction) and node.action.role == "task"
        else node
        for node in block.nodes
    )
    return evolve(block, nodes=tuple(nodes), directory="/".join(filter(None, (directory, block.directory))))
