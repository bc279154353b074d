"""The records by which an agent integration (`graft.pydantic_ai`) describes its steps to readers of a run.

Every step that an agent makes has two labels, which its template holds. What differs between calls is in a note,
which is stored next to the call's arguments. Neither identifies the call, so a replay ignores both.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

AGENT_LABEL: Final = "graft.agent"
"""The label that holds the name of the agent."""
ROLE_LABEL: Final = "graft.agent_role"
"""The label that holds a `Role`."""
NOTE_ARGUMENT: Final = "derived.note"
"""The stored argument that holds a `Note` as a JSON string."""
ENVELOPE_KEY: Final = "pydantic_ai"
"""The key under which the result of a model step or a tool step holds pydantic-ai's JSON."""
MAX_TEXT: Final = 20_000
"""The most characters that are recorded or displayed of one message."""

Role = Literal["model", "tool", "support", "flow"]
"""The purpose of a step. `support` is for example listing tools, and `flow` is a step that a tool or a hook awaits."""


class RequestPart(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that a model call sends for the first time, and that no other step holds."""

    kind: Literal["prompt", "tool_result", "tool_error", "correction"]
    text: str
    is_truncated: bool = False
    # The tool call that it answers, if any.
    tool: str = ""
    call_id: str = ""


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The place of a step in a conversation."""

    # A hash of the conversation's id.
    thread: str = ""
    # The `call_key` of the tool call that the step belongs to, if any.
    parent: str = ""
    # For a model call, the new part of its prompt.
    parts: tuple[RequestPart, ...] = ()
    # For the first model call of an agent's run, the number of messages that the run was given as its history.
    earlier: int = 0


def call_key(thread: str, call_id: str) -> str:
    """Return the name of a tool call among those of all conversations."""
    return f"{thread}/{call_id}"
