"""The route for the conversations of a run's agents."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from graft.api.protocol import RunReader
from graft.use_cases.explanations.inspection.conversation import ConversationPage, read_conversation
from graft.web.records import Cursor, decode_cursor, encode_cursor
from graft.web.routing import Route

StepLimit = Annotated[int, Meta(ge=1, le=200, description="The maximum number of steps whose entries are returned.")]


async def get_conversation(
    reader: RunReader, run_id: str, cursor: Cursor = "", limit: StepLimit = 40
) -> ConversationPage:
    """Return the latest messages, tool calls and approvals of a run's agents. The next page has earlier ones."""
    page = await read_conversation(reader, run_id, decode_cursor(cursor, str) or "", limit)
    return ConversationPage(page.items, encode_cursor(page.next_cursor))


ROUTES = (Route("GET", "/runs/{run_id}/conversation", get_conversation, "Workflows/Step"),)
