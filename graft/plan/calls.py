"""The protocol between the engine and an async flow's function, and the limits of such flows.

An async flow compiles to a block whose last node is its function. Each attempt of that node is an *activation*: it
reads a `JournalPage`, feeds the events in it to the coroutine, and reports an `Activation` with the calls that the
coroutine made. Each call becomes a step of the flow's scope (`graft.engine.calls`).

A call's node is in a *template*: a plan whose root has that one node, and which reads the arguments from the variable
`ARGUMENTS`. Calls with the same task and options share a template.

A *position* counts events, from 1. Nothing but an event lets the coroutine advance, so each call and each cancellation
has the position of the event that caused it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

import msgspec

from graft.errors import UsageError
from graft.plan.actions import PythonAction
from graft.plan.records import Block, ErrorRecord, Node

ASYNC_FLOWS_SINCE: Final = 12  # the cluster version
HISTORY_VERSION: Final = 1
"""The latest version of the rules by which a function runs. A history keeps the version that it started with.

A change to the order of callbacks, or to the values and exceptions that a flow sees, needs a new version. Otherwise a
waiting run could take another branch when it is replayed.
"""

FUNCTION_NAME: Final = "flow"  # of the function's node
ARGUMENTS: Final = "$arguments"  # the variable with the arguments of a call
JOURNAL: Final = "$journal"  # the variable with the `JournalPage` of an activation

MAX_CALLS: Final = 50_000  # in one history, including timers
WARNING_CALLS: Final = 10_000
MAX_DEPTH: Final = 100  # of flows that await each other
MAX_BATCH: Final = 1000  # new calls in an activation, and entries in a page
MAX_BATCH_BYTES: Final = 4 << 20  # of their arguments and results; a batch ends with the one that exceeds it
MAX_CAUSES: Final = 20  # failed calls in the error of a function
MAX_NAMES: Final = 100  # in `Call.names`
MAX_TEXT: Final = 200  # characters of a name or a source location

CONTINUED_WAIT: Final = "Continues a wait after an invalid signal was set aside."  # the `doc` of such a step

REQUEST_PREFIX: Final = "request:"  # of the signal name and the answer id of a request
REQUEST_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,63}")
MAX_REQUEST_ID: Final = 200  # characters
MAX_PUBLISHED_BYTES: Final = 256 << 10  # of a run's state
MAX_REPLY_BYTES: Final = 1 << 20  # of the replies to one event, and of those in one activation
MAX_CONVERTED_BYTES: Final = 1 << 20  # of a converted message, and of those in one activation
MAX_CHUNK_BYTES: Final = 64 << 10
MAX_ATTEMPT_CHUNK_BYTES: Final = 16 << 20
MAX_SENT_DEPTH: Final = 100  # the nesting of a published field, a reply or a chunk

OLD_KEYS: Final = "old"
NEW_KEYS: Final = "new"
KEY_CHOICES: Final = (OLD_KEYS, NEW_KEYS)  # see `graft.engine.operations.key_choice`
NEEDS_KEYS: Final = "by a forced failover: a message waits for `graft choose-keys`"  # the note of a manual pause

Number = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXT)]

RAISED_BY_FLOW: Final = (1 << 62) - 1
"""The position of an exception that no call has caused. It follows every event, since its time is unknown."""

EntryKind = Literal["start", "finish", "stop", "call", "cancel", "convert"]
EVENTS: Final = frozenset({"start", "finish", "stop"})
"""The kinds of entry that the function reacts to. The others record what it did: a call, its cancellation,
or the conversion of a message (`graft.async_flows.conversions`)."""


def is_function(node: Node) -> bool:
    """Return whether a node is the function of an async flow."""
    return type(node.action) is PythonAction and node.action.role == "flow"


def needs_coroutine(node: Node) -> bool:
    """Return whether a node is the function of an async flow, or a closure that only its coroutine has."""
    return type(node.action) is PythonAction and node.action.role in ("flow", "inline")


def is_async(block: Block) -> bool:
    return bool(block.nodes) and is_function(block.nodes[-1])


def is_irrevocable(node: Node) -> bool:
    """Return whether a flow gets the result of a call that succeeds although it was cancelled.

    Otherwise the flow could repeat a `once` effect, which a sub-flow may contain too.
    """
    return node.effect == "once" or node.action.is_scope


def invalid_request_name(name: object) -> UsageError:
    hint = "use a letter followed by up to 63 letters, digits, `_` or `-`"
    return UsageError(f"{name!r:.80} is not a valid name for a request", hint=hint)


def sending_command(run_id: str, signal: str) -> str:
    """Return the command that sends what a wait is for: a signal or a request."""
    verb = "request" if signal.startswith(REQUEST_PREFIX) else "signal"
    return f"graft {verb} {run_id} {signal.removeprefix(REQUEST_PREFIX)}"


def choose_keys_hint(run_id: str) -> str:
    """Return the advice for a run that has paused after a restore, before acting on a message."""
    return (
        f"`graft choose-keys old {run_id}` if the lost messages are being repeated, in their order; "
        f"`graft choose-keys new {run_id}` if they are not"
    )


def published_size(fields: Mapping[str, bytes | msgspec.Raw]) -> int:
    return sum(len(name.encode()) + len(value) for name, value in fields.items())


class Call(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A call of a task, a flow or a built-in step. Replay recognizes it by `name` and `digest`."""

    name: Text  # of its node
    digest: Number  # of its arguments
    template: Number  # the digest of its template; 0 for a timer
    cause: Number  # a position
    branch: Number = 0  # the asyncio task that made it, in order of creation
    line: Text = ""  # `file:number`
    nursery: Text = ""  # the enclosing nurseries, outermost first and separated by spaces: `file:number#occurrence`
    after: tuple[Number, ...] = ()  # the ordinals of the calls that its branch last waited for
    sleep_ms: Number = 0  # of a timer
    is_deadline: bool = False  # a timer of the event loop, whose cancellation needs no confirmation
    summary: Text = ""  # its arguments, for messages
    # The position of the event that led to the exception which its branch was handling, or `RAISED_BY_FLOW`. It is 0
    # if there was no exception, and None if the call was recorded before cluster version 13.
    unwinds: Number | None = None
    python: Number = 0  # the version that made it, such as 311 for 3.11; 0 before cluster version 13
    drew_at: Number = 0  # the position at which the flow last drew a random number
    # What the numbers and positions in the JSON that the flow has received since its last call stood for.
    names: Annotated[tuple[tuple[Text, Text], ...], msgspec.Meta(max_length=MAX_NAMES)] = ()

    @property
    def is_timeout(self) -> bool:
        """True for a timer of the event loop other than `asyncio.sleep`, such as that of a cancel scope."""
        return self.is_deadline and self.name != "sleep"


class NewCall(msgspec.Struct, frozen=True, array_like=True):
    """A call to record. `cancelled_at` is the position at which it was cancelled, if it was."""

    call: Call
    arguments: msgspec.Raw = msgspec.Raw(b"{}")  # a table of stored values
    cancelled_at: Number = 0


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a request. `value` is JSON: the reply, or the reason why there is none."""

    id: str  # of the request's answer
    status: Literal["replied", "rejected", "invalid"]
    value: msgspec.Raw


class Activation(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an activation did. It is the `adds` of the outcome, as JSON.

    If the outcome is `suspended`, the function awaits its calls. Any other is that of the function itself.
    """

    epoch: Number  # see `JournalPage`
    consumed: Number = 0  # the number of entries that it has read
    needs_page: bool = False  # it stopped for lack of the entries from `consumed` on, and nothing is to be recorded
    seen: Number = 0  # the last position whose calls and cancellations are recorded with this activation
    seed: Number = 0
    templates: dict[Number, msgspec.Raw] = {}  # those that the history does not have yet
    calls: tuple[NewCall, ...] = ()
    cancels: tuple[tuple[Number, Number], ...] = ()  # ordinals and positions
    waits_at: Text = ""  # source locations
    failed_at: Number = 0  # the position of the event that led to the function's failure, if one did
    restarts: bool = False  # the result holds the params of the next history
    published: dict[str, msgspec.Raw] = {}  # see `graft.async_flows.outbox`
    replies: tuple[Reply, ...] = ()
    conversions: dict[Number, msgspec.Raw] = {}  # the stored values of messages, by the ordinal of their wait


class ReceivedSignal(msgspec.Struct, frozen=True, array_like=True):
    """What a wait needs to continue after a signal of the wrong type (`graft.async_flows.signals`)."""

    mismatch: str  # why the payload does not match the plan's type, if it does not
    remaining_ms: int | None  # of the wait's timeout


class CallDetails(msgspec.Struct, frozen=True, array_like=True):
    """What a recorded call was given, from which a replay that has diverged describes the difference."""

    arguments: dict[str, Any]  # stored values
    template: str


class PageEntry(msgspec.Struct, array_like=True):
    """An entry of the journal, with the data that it refers to."""

    kind: EntryKind
    ordinal: int = 0  # of a call; for `start`, the `HISTORY_VERSION`
    number: int = 0  # the time of an event (Unix ms), or the position of a cancellation
    salt: int = 0  # of a message that has new idempotency keys; the flow's further random numbers depend on it
    call: Call | None = None
    path: str = ""  # of a call's step
    status: str = ""  # of a finished call
    value: Any = None  # its result or its exception, in stored form; for `start`, tables of exact params
    error: ErrorRecord | None = None
    reason: str = ""
    is_irrevocable: bool = False  # the function gets the result even if it has cancelled the call
    request_id: str = ""  # of the answer that a wait for a request has received
    signal: ReceivedSignal | None = None  # set if a signal has ended the call
    converted: Any = None  # the stored value that the call's message was converted to, if that is recorded
    details: CallDetails | None = None  # see `JournalPage.offers_details`


class JournalPage(msgspec.Struct):
    """The entries of a journal from index `start`. Within one `epoch`, a journal only grows."""

    epoch: int
    start: int
    length: int  # of the whole journal
    entries: list[PageEntry]
    seen: int = 0  # see `Activation`
    seed: int = 0  # 0 until an activation has chosen it
    is_rewound: bool = False  # a retry removed calls, which the function is expected to make again
    identity: str = ""  # tells this journal from others with the same epoch
    offers_details: bool = False  # if an activation requests a page that starts with a call, that entry has `details`
    is_trial: bool = False  # the replay checks an upgrade, so a change that would have no effect is a divergence too


encode_activation: Final = msgspec.json.Encoder().encode
decode_activation: Final = msgspec.json.Decoder(Activation).decode
