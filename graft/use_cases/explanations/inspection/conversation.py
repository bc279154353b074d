"""The conversations of a run's agents, as a flat list of entries.

Each entry comes from one step, so a page needs to read only its own steps. An entry names the tool call that it belongs
to, which may be on an earlier page. pydantic-ai's JSON is read as plain data, and parts of an unknown kind are named.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, Literal

from attrs import evolve, frozen

from graft.agent_step_records import ENVELOPE_KEY, MAX_TEXT, Note, call_key
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepResult, StepView
from graft.errors import UnknownRun
from graft.formatting import counted
from graft.plan import Node
from graft.plan.actions import WaitAction
from graft.plan.spilled import MARK
from graft.statuses import BAD
from graft.use_cases.explanations.inspection.agent_steps import (
    agent_of,
    has_conversation,
    is_envelope,
    is_inline,
    key_of,
    note_of,
    output_of,
    response_parts,
    role_of,
)
from graft.use_cases.explanations.outline import run_calls

MAX_PAGE_CHARACTERS: Final = 1 << 20  # a page ends with the step that reaches this

EntryKind = Literal[
    "prompt", "correction", "thinking", "reply", "tool_call", "tool_result", "tool_error", "approval", "step", "notice"
]

_DEFERRALS: Final = {
    "approval_required": "The tool requires an approval.",
    "call_deferred": "The tool has deferred its result.",
}


@frozen
class ConversationEntry:
    """A message, a tool call, or a step in between.

    Attributes:
        kind: `correction` asks the model to try again, `step` is another step of the agent, and `notice` is Graft's.
        path: The step that holds the entry. `status`, `reason`, `attempt` and `at` are those of that step.
        agent: The name of the agent, or "" if it was not recorded.
        thread: An id that the entries of one conversation share.
        parent: The `call` of the tool call that the entry belongs to, or "".
        call: For a tool call, its id. A model may reuse one, in which case `parent` means the latest.
        text: Plain text, or JSON for arguments and results that are not strings.
        is_truncated: True if `text` is only the start, or only describes a large value.
        error: Why the step or its latest attempt failed, or "".
    """

    kind: EntryKind
    path: str
    status: str
    reason: str
    attempt: int
    at: int | None
    agent: str
    thread: str
    parent: str
    call: str = ""
    tool: str = ""
    text: str = ""
    is_truncated: bool = False
    error: str = ""


@frozen
class ConversationPage:
    """Consecutive entries, oldest first. `next_cursor` leads to earlier ones."""

    items: list[ConversationEntry]
    next_cursor: str | None


async def read_conversation(reader: RunReader, run_id: str, before: str, limit: int) -> ConversationPage:
    """Return the entries of up to `limit` steps that precede the step `before`, or of the last ones."""
    view = await reader.get(run_id, summarize=True)
    steps = _candidates(view) if await has_conversation(reader, view) else []
    paths = [step.path for step, _ in steps]
    end = len(steps)
    if before:
        # A restart or a retry may have removed the step.
        end = paths.index(before) if before in paths else 0
    entries: list[ConversationEntry] = []
    start = end
    size = 0
    while start > max(0, end - limit) and size < MAX_PAGE_CHARACTERS:
        start -= 1
        step, node = steps[start]
        with suppress(UnknownRun):
            result = await reader.step(view.run_id, step.path, summarize=True)
            is_large = await _is_large(reader, view.run_id, step, result)
            found = list(_entries(view, step, node, result, is_first=start == 0, is_large=is_large))
            size += sum(len(entry.text) for entry in found)
            entries[:0] = found
    return ConversationPage(entries, paths[start] if start else None)


def _candidates(view: RunView) -> list[tuple[StepView, Node]]:
    """Return the steps that may have entries: those of agents, and the approvals of the flows that run them."""
    calls = [(step, template.root.nodes[0]) for step, template in run_calls(view)]

    def may_be_of_agent(step: StepView, node: Node) -> bool:
        if agent_of(node):
            return True
        # The arguments of an unlabelled step are abbreviated here, so `role_of` decides.
        arguments = "" if step.call is None else step.call.arguments
        return is_inline(node) and ('"turn":' in arguments or '"args":' in arguments or arguments.endswith("arguments"))

    scopes = {_scope_of(step) for step, node in calls if may_be_of_agent(step, node)}
    return [
        (step, node)
        for step, node in calls
        if may_be_of_agent(step, node) or (_is_approval(node) and _scope_of(step) in scopes)
    ]


def _scope_of(step: StepView) -> str:
    return step.path.rpartition("/")[0]


def _is_approval(node: Node) -> bool:
    return isinstance(node.action, WaitAction) and not node.action.signal


async def _is_large(reader: RunReader, run_id: str, step: StepView, result: StepResult) -> bool:
    """Return whether a step's result is only a summary, because the value is in the blob store."""
    return b'"<' in (result.out or b"")[:1024] and MARK in await reader.stored_result(run_id, step.path)


def _entries(
    view: RunView, step: StepView, node: Node, result: StepResult, *, is_first: bool, is_large: bool
) -> Iterator[ConversationEntry]:
    role = role_of(node, result)
    note = note_of(result)
    thread = _scope_of(step) if note is None else note.thread
    base = ConversationEntry(
        kind="step",
        path=step.path,
        status=view.condition_of(step),
        reason=step.reason,
        attempt=step.attempt,
        at=step.started_at,
        agent=agent_of(node),
        thread=thread,
        parent="" if note is None else note.parent,
    )
    # This stands for a step that has no result.
    unfinished = evolve(base, error="" if step.error is None or step.has_out else step.error.title)
    if _is_approval(node):
        yield _with_text(base, "approval", result.inputs.values.get("ask") or "")
    elif role == "model":
        yield from _request_entries(base, note, key_of(result), is_first=is_first)
        if result.out is None:
            yield evolve(unfinished, kind="reply")
        elif is_large:
            yield evolve(base, kind="reply", text="The response is too large to display.", is_truncated=True)
        else:
            yield from _response_entries(base, output_of(result))
    elif role == "tool":
        parent = base.parent or call_key(thread, str(key_of(result).get("id", "")))
        base = evolve(unfinished, kind="tool_result", parent=parent, tool=step.node)
        if result.out is None:
            yield base
        elif is_large:
            yield evolve(base, text="The result is too large to display.", is_truncated=True)
        else:
            yield _tool_outcome(base, output_of(result))
    elif role == "flow" or (role == "support" and step.status in BAD):
        yield unfinished


def _request_entries(
    base: ConversationEntry, note: Note | None, key: dict[str, Any], *, is_first: bool
) -> Iterator[ConversationEntry]:
    if note is None:
        if key.get("turn") == 1:
            yield evolve(base, kind="notice", text="The prompt was not recorded.")
        return
    if note.earlier and is_first:
        text = f"This continues a history of {counted(note.earlier, 'message')}, which the run does not hold."
        yield evolve(base, kind="notice", text=text)
    for part in note.parts:
        parent = call_key(note.thread, part.call_id) if part.tool else base.parent
        # The status and the attempts are those of the model call that follows.
        sent = evolve(base, status="succeeded", reason="", attempt=0, parent=parent)
        yield evolve(sent, kind=part.kind, tool=part.tool, text=part.text, is_truncated=part.is_truncated)


def _response_entries(base: ConversationEntry, output: Any) -> Iterator[ConversationEntry]:
    parts = response_parts(output[ENVELOPE_KEY] if is_envelope(output) else output)
    if not parts:
        # A mock or `graft resolve` may have supplied any value.
        yield _with_text(base, "reply", output if parts is None else "")
        return
    for part in parts:
        kind = str(part.get("part_kind"))
        tool = str(part.get("tool_name", ""))
        key = call_key(base.thread, str(part.get("tool_call_id")))
        if kind in ("text", "thinking"):
            if part.get("content"):
                yield _with_text(base, "reply" if kind == "text" else "thinking", part["content"])
        elif kind.endswith("tool-call"):
            yield _with_text(evolve(base, call=key, tool=tool), "tool_call", _arguments(part.get("args")))
        elif kind.endswith("tool-return"):
            yield _with_text(evolve(base, parent=key, tool=tool), "tool_result", part.get("content"))
        else:
            yield _with_text(base, "notice", f"The response has a part of the kind {kind}, which is not displayed.")


def _arguments(arguments: Any) -> Any:
    """Return the arguments of a tool call, which some providers send as JSON text."""
    if isinstance(arguments, str):
        with suppress(ValueError, RecursionError):
            return json.loads(arguments) or ""
    return arguments or ""


def _tool_outcome(base: ConversationEntry, output: Any) -> ConversationEntry:
    outcome = output[ENVELOPE_KEY] if is_envelope(output) else {"result": output}
    if not isinstance(outcome, dict):
        return _with_text(base, "tool_result", outcome)
    kind = str(outcome.get("kind"))
    if kind in _DEFERRALS:
        return evolve(base, kind="notice", text=_DEFERRALS[kind])
    if "result" not in outcome:
        return _with_text(base, "tool_error", outcome.get("message") or outcome.get("errors") or outcome)
    value = outcome["result"]
    if kind != "tool_content_result" and isinstance(value, dict) and value.get("kind") == "tool-return":
        value = value.get("return_value")
    return _with_text(base, "tool_result", value)


def _with_text(base: ConversationEntry, kind: EntryKind, value: Any) -> ConversationEntry:
    text = value if isinstance(value, str) else json.dumps(value, indent=2, ensure_ascii=False)
    # Arguments that were JSON text may have decoded to lone surrogates.
    kept = text[:MAX_TEXT].encode(errors="replace").decode()
    return evolve(base, kind=kind, text=kept, is_truncated=len(text) > MAX_TEXT)
