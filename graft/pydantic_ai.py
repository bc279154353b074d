"""Durable pydantic-ai agents. In an async flow, the agent's loop is flow code, and each of its calls is an inline step.

pydantic-ai assumes that a unit in the same process shares the state of its run. A replay does not run the step, so
whatever the step changed there would differ. Two such channels are closed here: a tool gets a copy of the run's usage,
whose change is recorded, and its events reach the run only with its result.

A step's result is an envelope around pydantic-ai's JSON. Any other value has come from a mock, a check or
`graft resolve`, and is taken for the return value of the tool or the text of the model.

Each step is annotated with its place in the conversation (`graft.agent_step_records`), which the web UI displays.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from copy import copy
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

import graft
from graft.agent_step_records import AGENT_LABEL, ENVELOPE_KEY, MAX_TEXT, ROLE_LABEL, Note, RequestPart, Role, call_key
from graft.async_flows import current as current_flow
from graft.async_flows.loop import InlineExecutor
from graft.async_flows.specs import Annotation
from graft.errors import UsageError
from graft.usercode.calling_step import running_step
from graft.usercode.context import Context

try:
    from pydantic_ai import Agent, AgentRunResult, ModelAPIError, ModelHTTPError, RunContext, RunUsage, messages
    from pydantic_ai import durable_exec as durable
    from pydantic_ai.agent import EventStreamHandler
    from pydantic_ai.capabilities import WrapRunHandler
    from pydantic_ai.exceptions import UserError
    from pydantic_ai.models import Model
    from pydantic_ai.tools import AgentDepsT
except ImportError as error:
    raise ImportError("`graft.pydantic_ai` needs its extra: pip install 'graft-flow[pydantic-ai]'") from error

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

__all__ = ["GraftDurability", "step_context"]

_METADATA_KEY: Final = "graft"
_MAX_NOTE_CHARS: Final = 100_000  # of all the parts of one note
_DEFERRALS: Final = ("approval_required", "call_deferred")  # the outcomes of a tool step that are not its result
_SHARED_OPTIONS: Final = ("retry", "timeout")  # all that apply to the steps around a call, such as listing tools
_CHUNK_CHARS: Final = 8192  # within the size limit of a chunk, even if all are escaped
_LIVE_EVENTS: Final = "pydantic_ai.unit_bodies_run_here"  # the variable with which a unit emits directly to its run
_UNKNOWN_RELEASE: Final = (
    "with this release of pydantic-ai, a flow that reacts to a tool's `ctx.emit` may not replay; "
    "upgrade Graft, or install pydantic-ai 2.84"
)

_context: ContextVar[Context | None] = ContextVar("graft_agent_step", default=None)
_is_model_step: ContextVar[bool] = ContextVar("graft_agent_model_step", default=False)
_place: ContextVar[_Place | None] = ContextVar("graft_agent_place", default=None)


def step_context() -> Context:
    """Return the `Context` of the step that runs the calling tool, for example for its `idempotency_key`.

    Raises:
        UsageError: The caller is not in a step of an agent.
    """
    if (context := _context.get()) is None:
        hint = "call it in a tool without `durable=False`, and run the agent in an async flow"
        raise UsageError("`step_context` was called outside a step of an agent", hint=hint)
    return context


def _serialization_failure(error: Exception) -> UserError:
    """Return an error that is not retried, because another attempt would repeat the effect and fail again."""
    return UserError(f"the result of an agent's step cannot be stored as JSON: {error}")


class GraftDurability(durable.BaseDurabilityCapability[AgentDepsT]):
    """A capability that makes the model calls and tool calls of an agent steps of the async flow that runs it.

    Outside a flow's function, the agent runs as usual. A tool sets its step options with `metadata={"graft": {…}}`. One
    with `durable=False` runs in the flow instead, where it can await approvals and tasks.

    Args:
        model_options: Step options for model calls, such as `retry` and `timeout`.
        tool_options: Default step options for tool calls.
        stream: Emit the model's text to the run's stream as it arrives, in chunks that are strings.
        name: The prefix of step names. Defaults to the agent's name.
        models: Further model instances that a run may select, by id.
        event_stream_handler: A function that receives the agent's events, inside steps.

    Example::

        agent = Agent("openai:gpt-5", name="support", capabilities=[GraftDurability(stream=True)])


        @flow
        async def answer(question: str) -> str:
            return (await agent.run(question)).output
    """

    engine_spec = durable.DurabilityEngineSpec(
        engine_name="Graft",
        durable_unit_noun="step",
        durable_container_noun="flow",
        codec=durable.JSON_CODEC,
        serialization_failure=_serialization_failure,
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-outside-durable", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key=_METADATA_KEY,
        thread_wakeable_loop=False,
    )

    def __init__(
        self,
        *,
        model_options: Mapping[str, Any] | None = None,
        tool_options: Mapping[str, Any] | None = None,
        stream: bool = False,
        name: str | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
    ) -> None:
        handler = _emitting(event_stream_handler) if stream else event_stream_handler
        super().__init__(models=models, event_stream_handler=handler, name=name)
        self._model_options = _checked(model_options or {}, "`model_options`")
        self._tool_options = _checked(tool_options or {}, "`tool_options`")
        self._handles_events = event_stream_handler is not None

    @property
    def in_durable_context(self) -> bool:
        return _in_flow()

    def get_durable_operation_backend(self) -> durable.DurableOperationBackend[Any]:
        return _Backend(self.name, self._model_options, self._tool_options, self._handles_events)

    def external_event_waiter(self) -> durable.ExternalEventWaiter | None:
        # In an older history, the wait has raised `UserError`, which the flow may have handled.
        return _SignalWaiter(self._tool_options) if current_flow.running_loop().history_version >= 1 else None

    def get_default_run_id(self) -> str | None:
        return str(graft.uuid4()) if _in_flow() else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return durable.conversation_id_from_run_id(run_id) if _in_flow() else None

    def get_run_clock(self) -> Callable[[], datetime] | None:
        return _now if _in_flow() else None

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if not _in_flow():
            return await super().wrap_run(ctx, handler=handler)
        outer = _place.get()
        place = _Place(self.name, _hash(ctx.conversation_id or ""), "" if outer is None else outer.parent)
        with (
            Agent.using_thread_executor(_Executor()),
            durable.replay_scope(is_replaying=_is_replaying),
            place.entered(),
        ):
            return await super().wrap_run(ctx, handler=handler)

    async def wrap_tool_execute(self, ctx: RunContext[AgentDepsT], *, call: messages.ToolCallPart, **rest: Any) -> Any:
        place = _place.get()
        if place is None or not _in_flow():
            return await super().wrap_tool_execute(ctx, call=call, **rest)
        with replace(place, parent=call_key(place.thread, call.tool_call_id)).entered():
            return await super().wrap_tool_execute(ctx, call=call, **rest)


def _in_flow() -> bool:
    return current_flow.running.get() is not None


def _now() -> datetime:
    return graft.now() if _in_flow() else datetime.now(UTC)


def _is_replaying() -> bool:
    return (step := running_step()) is not None and step.is_muted


def _checked(options: Any, subject: str) -> dict[str, Any]:
    if not isinstance(options, Mapping):
        raise UsageError(f"{subject} must be a dict of step options, not {options!r}", hint='write {"timeout": "30s"}')
    return dict(options)


class _Executor(InlineExecutor):
    """The executor of functions that are not async: instructions and hooks in the flow, and tools in steps."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        call = asyncio.to_thread(function, *args, **kwargs)  # the step waits for such a thread when it is stopped
        return asyncio.run_coroutine_threadsafe(call, asyncio.get_running_loop())


# Steps


def _shared_options(options: dict[str, Any]) -> dict[str, Any]:
    return {key: options[key] for key in _SHARED_OPTIONS if key in options}


@contextmanager
def _agent_step(context: Context) -> Iterator[None]:
    """Run the body of a step, which is not retried after an error that pydantic-ai declares permanent."""
    _context.set(context)
    try:
        with durable.durable_unit_scope():
            yield
    except Exception as error:
        _current_attempt().is_failure_permanent = durable.is_non_retryable(error)
        raise


def _disable_live_events() -> bool:
    """Make the events of this step reach the run only with its result. Return False if the variable for it is gone."""
    variables = [variable for variable in copy_context() if variable.name == _LIVE_EVENTS]
    for variable in variables:
        variable.set(None)
    return bool(variables)


def _current_attempt() -> RunningAttempt:
    step = running_step()
    assert step is not None, "a closure runs in its step"
    return cast("RunningAttempt", step.attempt)


@dataclass(frozen=True)
class _Backend(durable.DurableOperationBackend[dict[str, Any]]):
    agent_name: str
    model_options: dict[str, Any]
    tool_options: dict[str, Any]
    handles_events: bool

    def bind(self, operation: durable.DurableOperation[Any, Any, Any]) -> _Operation:
        return _Operation(self, operation)

    def config_for_tool(
        self, operation: durable.DurableOperation[Any, Any, Any], *, tool: Any, tool_name: str
    ) -> dict[str, Any]:
        metadata = (tool and tool.tool_def.metadata) or {}
        own = _checked(metadata.get(_METADATA_KEY, {}), f"the `{_METADATA_KEY}` metadata of the tool `{tool_name}`")
        return self.tool_options | own

    def registrations(self) -> tuple[()]:
        return ()

    def execution_attempt(self) -> int:
        return 1 if (context := _context.get()) is None else context.attempt

    def describe(self, operation: Any, params: Any, config: Any) -> tuple[str, dict[str, Any]]:
        """Return the name and the options of a step. Recorded runs depend on the name."""
        options = config or (self.model_options if operation.config_role == "model" else self.tool_options)
        match operation.operation_id:
            case durable.ModelRequestId():
                return f"{self.agent_name}_model", options
            case durable.ToolsetCallToolId():
                return params.name, options
            case durable.ToolsetValidateToolArgumentsId():
                name = f"{params.name}_validate"
            case durable.ToolsetGetToolsId(toolset_id=toolset):
                name = f"{toolset}_tools"
            case durable.ToolsetGetInstructionsId(toolset_id=toolset):
                name = f"{toolset}_instructions"
            case durable.CapabilityOperationId(capability_id=capability, operation=method):
                name = f"{capability}_{method}"
            case other:
                name = durable.JournalOperationNamer(self.agent_name).operation_name(other).replace("__", "_")
        return name, _shared_options(options)


class _Operation(durable.BoundDurableOperation[Any, Any, Any]):
    """An operation of an agent, each call of which is a step."""

    def __init__(self, backend: _Backend, operation: durable.DurableOperation[Any, Any, Any]) -> None:
        self._backend, self._operation = backend, operation
        self._is_tool = isinstance(operation.operation_id, durable.ToolsetCallToolId)
        self._is_model = isinstance(operation.operation_id, durable.ModelRequestId)

    @property
    def operation(self) -> durable.DurableOperation[Any, Any, Any]:
        return self._operation

    async def __call__(self, params: Any, *, config: object | None = None) -> Any:
        if isinstance(self._operation.operation_id, durable.EventStreamHandlerId) and not self._backend.handles_events:
            return None
        run: Any = getattr(params, "ctx", None) or getattr(params, "run_context", None)
        name, options = self._backend.describe(self._operation, params, config)
        usage = copy(run.usage) if self._is_tool else None

        async def call(ctx: Context) -> Any:
            return await self._execute(params, usage, ctx)

        key = run and _key_of(run, self._is_tool)
        if current_flow.running_loop().services.release:
            # The next release of an app may edit the prompt. A tool's key then does without it, since a tool may be a
            # `once` step, and its arguments come from the model's recorded response.
            if key and "id" in key:
                del key["prompt"]
            elif options.get("effect") != "once":
                options = {"arguments_may_change": True} | options
        try:
            with _setting(current_flow.annotation, self._annotation(params)):
                step = graft.step(name, call, key=key, **options)
            result = await step
        except ModelAPIError as error:
            _restore_class(error)
            raise
        if self._is_tool and not _is_deferral(result) and (place := _place.get()) is not None:
            place.recorded_results.add(run.tool_call_id)
        if not (isinstance(result, dict) and ENVELOPE_KEY in result):
            return self._substitute(name, result)
        if "usage" in result:
            run.usage.incr(durable.JSON_CODEC.load(RunUsage, result["usage"]))
        return self._operation.result_codec.load(result[ENVELOPE_KEY])

    def _annotation(self, params: Any) -> Annotation:
        place = _place.get() or _Place(self._backend.agent_name)
        if not self._is_model:
            return place.annotation("tool" if self._is_tool else "support")
        if params.attempt > 1:  # the first attempt has the prompt
            return place.annotation("model")
        requests = list(takewhile(lambda message: message.kind == "request", reversed(params.messages)))
        earlier = len(params.messages) - len(requests) if params.run_context.run_step <= 1 else 0
        parts = [part for request in reversed(requests) for part in request.parts]
        return place.annotation("model", place.describe(parts), earlier)

    async def _execute(self, params: Any, usage: RunUsage | None, context: Context) -> dict[str, Any]:
        """Run one attempt of the step, and return its envelope."""
        from graft.worker.python.lost_changes import fields_of, warn_of_changes  # The step's worker has imported it.

        _is_model_step.set(self._is_model)
        if not _disable_live_events() and self._is_tool:
            _current_attempt().warn(_UNKNOWN_RELEASE)
        if usage is not None:
            params = replace(params, ctx=replace(params.ctx, usage=copy(usage)))
        shared = {"ctx.deps": lambda: fields_of(params.ctx.deps)} if self._is_tool else {}
        with _agent_step(context), warn_of_changes(shared):
            envelope = {ENVELOPE_KEY: self._operation.result_codec.dump(await self._operation.handler(params))}
        if usage is not None and params.ctx.usage != usage:  # the tool has run another agent
            envelope["usage"] = durable.JSON_CODEC.dump(RunUsage, params.ctx.usage - usage)
        return envelope

    def _substitute(self, name: str, value: Any) -> Any:
        """Convert the result of a step whose closure has not returned it."""
        if self._is_tool:
            return self._operation.result_codec.load({"kind": "tool_return", "result": value})
        if self._is_model and isinstance(value, str):
            return messages.ModelResponse([messages.TextPart(value)])
        if self._is_model and isinstance(value, messages.ModelResponse):
            return value
        hint = "give a model step a string or a `ModelResponse`; in a test, run other steps with `real`"
        raise UsageError(f"the agent cannot use {value!r} as the result of `{name}`", hint=hint)


def _key_of(run: RunContext[Any], is_tool: bool) -> dict[str, Any]:
    """Identify a call among concurrent ones. The messages would not do: they have timestamps, and keep growing."""
    parts = [run.prompt] if isinstance(run.prompt, str) else run.prompt or ()
    prompt = "\n".join(part for part in parts if isinstance(part, str))
    key: dict[str, Any] = {"turn": run.run_step, "prompt": _hash(prompt)}
    responses = (message for message in reversed(run.messages) if isinstance(message, messages.ModelResponse))
    response = next(responses, None) if is_tool else None
    for call in response.tool_calls if response else ():
        if call.tool_call_id == run.tool_call_id:  # as the model sent it: validation may generate defaults
            return {"args": call.args_as_dict(), "id": call.tool_call_id} | key
    return key


def _hash(text: str) -> str:
    return blake2b(text.encode(errors="replace"), digest_size=6).hexdigest()


def _restore_class(error: ModelAPIError) -> None:
    """Make a rebuilt HTTP error a `ModelHTTPError` again. Its class shares the name of its category."""
    if not isinstance(error, ModelHTTPError) and "status_code" in vars(error):
        category: Any = type(error)
        with suppress(TypeError):  # an application's own class
            error.__class__ = type(ModelHTTPError.for_category(category, status_code=500, model_name=""))


# Annotations


@dataclass(frozen=True)
class _Place:
    """The place in a conversation at which code runs: in a run of an agent, and possibly within a tool call."""

    agent_name: str
    thread: str = ""
    parent: str = ""
    # The ids of the tool calls whose results are those of steps, until the next model call has sent them.
    recorded_results: set[str] = field(default_factory=set)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Assign the steps that the block creates to this place."""
        with _setting(_place, self), _setting(current_flow.annotation, self.annotation("flow")):
            yield

    def annotation(self, role: Role, parts: tuple[RequestPart, ...] = (), earlier: int = 0) -> Annotation:
        note = msgspec.json.encode(Note(self.thread, _valid(self.parent), parts, earlier))
        return Annotation(((AGENT_LABEL, self.agent_name), (ROLE_LABEL, role)), note.decode())

    def describe(self, parts: list[messages.ModelRequestPart]) -> tuple[RequestPart, ...]:
        """Return what the conversation needs of the new parts of a prompt, redacted and within the size limits."""
        loop = current_flow.running_loop()
        described = []
        remaining = _MAX_NOTE_CHARS
        for part in parts:
            if getattr(part, "tool_call_id", None) in self.recorded_results:
                continue
            with loop.serving():
                whole = _describe_part(part)
            if whole is None:
                continue
            # Redaction comes first, since it would not recognize a secret that is cut off.
            text = msgspec.json.decode(loop.services.redact(msgspec.json.encode(_valid(whole.text))))
            kept = text[: min(MAX_TEXT, remaining)]
            remaining -= len(kept)
            described.append(RequestPart(whole.kind, kept, kept != text, _valid(whole.tool), _valid(whole.call_id)))
        self.recorded_results.clear()
        return tuple(described)


def _describe_part(part: messages.ModelRequestPart) -> RequestPart | None:
    """Return a part of a prompt as text. Instructions and system prompts are not part of the conversation."""
    if isinstance(part, messages.UserPromptPart):
        items = [part.content] if isinstance(part.content, str) else part.content
        return RequestPart("prompt", "\n".join(map(_describe_content, items)))
    if not isinstance(part, (messages.ToolReturnPart, messages.RetryPromptPart)):
        return None
    try:
        text = part.model_response_str() if isinstance(part, messages.ToolReturnPart) else part.model_response()
    except ValueError, TypeError:  # reporting this is up to the model's step
        text = "[a value that has no JSON form]"
    if part.tool_name is None:
        return RequestPart("correction", text)
    is_result = isinstance(part, messages.ToolReturnPart) and part.outcome == "success"
    return RequestPart("tool_result" if is_result else "tool_error", text, False, part.tool_name, part.tool_call_id)


def _describe_content(item: messages.UserContent) -> str:
    """Return the text of a prompt's item. An attachment is only named, since it is large or has a signed URL."""
    if isinstance(item, messages.TextContent):
        return item.content
    return item if isinstance(item, str) else f"[{type(item).__name__}]"


def _is_deferral(result: Any) -> bool:
    outcome = result.get(ENVELOPE_KEY) if isinstance(result, dict) else None
    return isinstance(outcome, dict) and outcome.get("kind") in _DEFERRALS


def _valid(text: str) -> str:
    """Replace lone surrogates, which JSON cannot hold."""
    return text.encode(errors="replace").decode()


@contextmanager
def _setting(variable: ContextVar[Any], value: object) -> Iterator[None]:
    # A token cannot be used, because a coroutine may be closed in another context.
    previous = variable.get()
    variable.set(value)
    try:
        yield
    finally:
        if variable.get() is value:
            variable.set(previous)


# External events


@dataclass(frozen=True)
class _SignalWaiter(durable.ExternalEventWaiter):
    """Waits for external events. A resume token is `RUN/SIGNAL`, and the signal's payload is the answer."""

    tool_options: dict[str, Any]

    async def wait(self, name: str, *, ask: Callable[[str], Awaitable[Any]], timeout: timedelta | None) -> Any:  # noqa: ASYNC109
        signal = f"event-{graft.uuid4().hex}"

        async def send_token(ctx: Context) -> Any:
            with _agent_step(ctx):
                return await ask(f"{ctx.run_id}/{signal}")

        answer = await graft.step(f"{name}_ask", send_token, key=signal, **_shared_options(self.tool_options))
        if answer is not None:
            return answer
        options = {} if timeout is None else {"timeout": timeout}
        try:
            return await graft.signal(signal, name=name, **options)
        except graft.StepTimedOut:
            raise durable.ExternalEventError(f"No answer arrived within {timeout}.") from None


# Streaming


def _emitting(handler: EventStreamHandler[Any] | None) -> EventStreamHandler[Any]:
    """Return an event handler that emits the text of a model step, and passes all events on to `handler`."""

    async def handle(run: RunContext[Any], events: AsyncIterable[messages.AgentStreamEvent]) -> None:
        events = _emit_text(events)
        if handler is not None:
            await handler(run, events)
        async for _ in events:
            pass

    return handle


async def _emit_text(events: AsyncIterable[messages.AgentStreamEvent]) -> AsyncIterator[messages.AgentStreamEvent]:
    async for event in events:
        match event:
            case (
                messages.PartStartEvent(part=messages.TextPart(content=text))
                | messages.PartDeltaEvent(delta=messages.TextPartDelta(content_delta=text))
            ) if text and _is_model_step.get():
                for start in range(0, len(text), _CHUNK_CHARS):
                    step_context().emit(text[start : start + _CHUNK_CHARS])
        yield event
