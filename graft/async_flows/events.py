"""Decoding of the journal's events: the params in `start`, and the result or the exception in each `finish`.

Everything is decoded from its record on the first execution too, so a replay cannot receive anything else.

Decoding can fail for a passing reason, such as a blob that has yet to be fetched. It therefore changes nothing that the
flow can see, and the same event can be decoded again.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.async_flows.exceptions import StepFailed, step_exception, with_origin
from graft.async_flows.interaction import ReceivedRequest
from graft.async_flows.peers.outcomes import StartedPeer, build_exception, restore_result
from graft.async_flows.pending import AwaitedCall, CallOutcome
from graft.async_flows.signals import SetAside
from graft.async_flows.specs import PeerCall, StepSpec, sub_flow_params
from graft.async_flows.step_loop import StepLoop
from graft.async_flows.values.conversions import Conversions
from graft.async_flows.values.flow_values import restore_flow_result
from graft.async_flows.values.received import Restored, watching
from graft.async_flows.values.seen_classes import SeenClasses
from graft.plan import ErrorRecord
from graft.plan.calls import PageEntry, ReceivedSignal
from graft.plan.defaults import CHANGED
from graft.plan.misspellings import describe_misspellings
from graft.plan.tags import displayed, tag_body
from graft.statuses import NO_ANSWER
from graft.usercode.message_keys import find_misspellings
from graft.usercode.typed_arguments import check_changed_fields, convert_result
from graft.values import CodecError, Decoder
from graft.values.encoding import has_part
from graft.values.subclasses import is_subclass_without_codec
from graft_dsl.python.steps import FlowFunction

MAX_PROBLEM: Final = 500  # characters that describe an ill-typed message


@frozen
class RefusedMessage:
    """The recorded conversion of a message that 0.6.0 has refused for a misspelled key, which a replay must repeat.

    Histories store the name of this class.
    """

    problem: str


class EventDecoder:
    """The decoder of one execution's events. It is called before an event is delivered, at the previous position."""

    def __init__(self, loop: StepLoop) -> None:
        self._loop = loop
        self.conversions = Conversions()

    @property
    def _decoder(self) -> Decoder:
        return self._loop.services.decoder(self._loop.allows_pickle)

    @property
    def _position(self) -> int:
        """The position of the event that is being decoded."""
        return self._loop.position + 1

    def params(self, entry: PageEntry) -> dict[str, Any]:
        """Return the arguments of the flow's function."""
        services = self._loop.services
        # A calling flow and then `graft.restart` have passed these exactly. They override the params of the plan.
        tables = [sub_flow_params(table) for table in services.load(entry.value)]
        passed = {name: value for table in tables for name, value in table.items()}
        decoder = services.decoder(False)
        with watching(decoder) as restored:
            params = services.bind_params(passed, entry.params)
            for name, value in passed.items():
                # In an app, `bind_params` has checked that the others can be ignored.
                if name in self._loop.param_names or not services.release:
                    params[name] = decoder.decode(value)
        for param in params.values():
            self._note_received(param, restored, is_converted=True)
        if tables:
            self._loop.restart_params = tables[-1]
        return params

    def outcome(self, call: AwaitedCall, entry: PageEntry) -> CallOutcome:
        """Return how a call has ended."""
        with watching(self._decoder) as restored:
            outcome = self._outcome(call, entry)
        value = outcome.value
        if isinstance(value, ReceivedRequest):
            value = value.data
        self._note_received(value, restored, is_converted=call.spec.converts_result)
        return outcome

    def _note_received(self, value: object, restored: Restored, *, is_converted: bool) -> None:
        if self._loop.history_version > 0:
            self._loop.received.add(value, restored, self._loop.services.encode_and_discard)
        if is_converted:
            self._loop.converted_names.add(value, restored)

    def _outcome(self, call: AwaitedCall, entry: PageEntry) -> CallOutcome:
        if call.cancelled_at:
            has_result = entry.status == "succeeded" and entry.is_irrevocable
            if not has_result and entry.status in ("succeeded", "cancelled", "skipped"):
                return CallOutcome(is_cancelled=True)
        elif entry.request_id:
            return CallOutcome(self._request(call, entry))
        elif entry.signal is not None and self._loop.history_version > 0:
            return CallOutcome(self._signal(call, entry, entry.signal))

        error: BaseException
        if entry.status == "succeeded" and isinstance(call.spec.target, PeerCall):
            try:
                return CallOutcome(self._peer_result(call, call.spec.target, entry), is_irrevocable=True)
            except ValueError as mismatch:
                error = ValueError(str(mismatch))
        elif entry.status == "succeeded":
            try:
                value = self._restore(call.spec, self._loop.services.load(entry.value))
                return CallOutcome(value, is_irrevocable=entry.is_irrevocable)
            except ValueError as mismatch:
                error = StepFailed("output_schema", str(mismatch), step=call.path)
        elif entry.status == "skipped" and entry.reason == NO_ANSWER:
            # The wait has timed out, and has `on_timeout="skip"`.
            return CallOutcome(None)
        elif entry.error is None or entry.status in ("cancelled", "skipped"):
            error = StepFailed(entry.status, entry.reason or entry.status, step=call.path)
        else:
            error = self._exception(call, entry)
        return CallOutcome(error=with_origin(error, self._position, entry.error, is_sub_flow=call.spec.is_sub_flow))

    def _exception(self, call: AwaitedCall, entry: PageEntry) -> BaseException:
        """Return the exception of a failed step."""
        assert entry.error is not None
        stored = self._loop.services.load(entry.value)
        if isinstance(call.spec.target, PeerCall):
            return build_exception(entry.error, stored, partial(self._rebuild_exception, call, entry))
        return self._rebuild_exception(call, entry, stored, entry.error)

    def _rebuild_exception(
        self, call: AwaitedCall, entry: PageEntry, stored: Any, record: ErrorRecord
    ) -> BaseException:
        """Rebuild a stored exception. Its first delivery records the classes that a replay must find."""
        loop = self._loop
        if self._position <= loop.seen:
            return step_exception(stored, record, self._decoder, SeenClasses(self._decoder, entry.converted))
        # If the step has failed before a retry too, `entry.converted` is about that exception, and is overwritten.
        seen = SeenClasses(self._decoder, needs_classes=call.release not in ("", loop.services.release))
        error = step_exception(stored, record, self._decoder, seen)
        if seen.has_classes:
            self.conversions.add_json(call.ordinal, self._position, seen.record())
        return error

    def _restore(self, spec: StepSpec, stored: Any) -> Any:
        """Convert a step's stored result to what awaiting it returns. Raises ValueError if it has another type."""
        if isinstance(spec.target, FlowFunction):
            return restore_flow_result(spec.target, stored, self._decoder)
        if spec.has_python_type:
            return convert_result(spec.options["returns"], stored, self._decoder)
        return self._decoder.decode(stored)

    def _peer_result(self, call: AwaitedCall, target: PeerCall, entry: PageEntry) -> Any:
        """Return the result of an operation on another run. Raises ValueError if it does not match `returns`."""
        if target.flow is not None and target.operation in ("start", "signal"):
            return StartedPeer(self._loop.services.load(entry.value), entry.start_outcome)
        is_converted = target.returns is not Any
        if is_converted and entry.converted is not None:
            return self._decoder.decode(entry.converted)
        services = self._loop.services
        result = restore_result(call.spec, target, services.load(entry.value), self._decoder, services)
        if is_converted:
            return self._record_conversion(call, result)
        return result

    # Messages. A validator may raise anything, and invalid data must not stop the run.

    def _payload(self, spec: StepSpec, entry: PageEntry) -> Any:
        """Return the JSON of a message. Raises ClassChanged if it needs another release of the app."""
        body = tag_body(entry.value)
        if body is None or CHANGED not in body:
            return entry.value
        if spec.has_python_type:
            check_changed_fields(spec.options["returns"], body, may_have_moved=False)
        return body["value"]

    def _request(self, call: AwaitedCall, entry: PageEntry) -> ReceivedRequest:
        if entry.converted is not None:
            data = self._decoder.decode(entry.converted)
        else:
            payload = self._payload(call.spec, entry)
            try:
                data = self._restore(call.spec, payload)
            except Exception as error:
                problem = str(error) or type(error).__name__
                return ReceivedRequest(entry.request_id, None, problem[:MAX_PROBLEM].encode(errors="replace").decode())
            self._warn_about_keys(call, payload, data)
            data = self._record_conversion(call, data)
        if isinstance(data, RefusedMessage):
            return ReceivedRequest(entry.request_id, None, data.problem)
        return ReceivedRequest(entry.request_id, data)

    def _signal(self, call: AwaitedCall, entry: PageEntry, signal: ReceivedSignal) -> object:
        """Return the payload of a signal, or `SetAside` if it does not match its type."""
        if entry.converted is not None:
            data = self._decoder.decode(entry.converted)
        elif signal.mismatch and not call.spec.has_python_type:
            # A class has the last word on its payload, since pydantic accepts more than the plan's type does.
            return self._set_aside(call, signal, signal.mismatch)
        else:
            payload = self._payload(call.spec, entry)
            try:
                data = self._restore(call.spec, payload)
            except Exception as error:
                return self._set_aside(call, signal, " ".join(str(error).split()) or type(error).__name__)
            self._warn_about_keys(call, payload, data)
            data = self._record_conversion(call, data)
        if isinstance(data, RefusedMessage):
            return self._set_aside(call, signal, data.problem)
        return data

    def _set_aside(self, call: AwaitedCall, signal: ReceivedSignal, problem: str) -> SetAside:
        if self._position > self._loop.seen:
            subject = f"an invalid signal {call.spec.payload} (the result of {call.path})"
            self._loop.services.set_replaying(False)
            self._loop.services.warn(f"set aside {subject}: {problem[:MAX_PROBLEM]}")
            encoded = msgspec.json.encode(problem.encode(errors="replace").decode())
            redacted = msgspec.json.decode(self._loop.services.redact(encoded), type=str)
            self._loop.reactions.set_aside(self._position, call.ordinal, redacted[:MAX_PROBLEM])
        return SetAside(signal.remaining_ms)

    def _warn_about_keys(self, call: AwaitedCall, payload: Any, data: Any) -> None:
        """Warn if a new message has a key that may be misspelled."""
        loop = self._loop
        if self._position <= loop.seen or not call.spec.has_python_type:
            return
        problem = describe_misspellings(find_misspellings(call.spec.options["returns"], displayed(payload), data))
        if not problem:
            return
        problem = problem[-MAX_PROBLEM:].encode(errors="replace").decode()
        problem = msgspec.json.decode(loop.services.redact(msgspec.json.encode(problem)), type=str)
        loop.services.set_replaying(False)
        text = f"{call.line}: the message {call.spec.payload} has a key that is ignored: {problem}"
        loop.services.warn_about_site(f"message key at {call.line}", text)

    def _record_conversion(self, call: AwaitedCall, value: Any) -> Any:
        """Have a converted message recorded if that is possible, and return it as a replay will receive it."""
        loop = self._loop
        if loop.history_version == 0 or not call.spec.converts_result or self._position <= loop.seen:
            return value
        try:
            stored = loop.services.encode(value, False, loop.received.substitute)
            restored = self._decoder.decode(stored)
        except CodecError:
            return value
        if has_part(value, is_subclass_without_codec):
            return value  # Only converting the message again restores that class.
        if self.conversions.add(call.ordinal, self._position, stored):
            return restored
        return value
