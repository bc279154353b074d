"""Routes that list what is waiting for a user, and the forms and answers of approvals."""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.api.inspection import EventQuery
from graft.api.json_records import walk_steps
from graft.api.params import ParamView, param_view
from graft.api.protocol import RunReader
from graft.api.runs import InboxItem, StepView
from graft.plan.actions import WaitAction
from graft.plan.tags import displayed
from graft.reasons import parse_reason
from graft.statuses import FINAL
from graft.use_cases.explanations.outline import node_at, plan_path, run_nodes
from graft.web.problems import not_found
from graft.web.records import Cursor, Limit, paginate
from graft.web.routing import Route

MAX_ANSWERS: Final = 20


@frozen
class InboxList:
    """A page of the inbox."""

    items: list[InboxItem]
    next_cursor: str | None


async def list_inbox(reader: RunReader, run_id: str = "", limit: Limit = 1000, cursor: Cursor = "") -> InboxList:
    """List approvals, uncertain and parked steps, paused runs, and what a recovery has paused, oldest first."""
    items = await reader.inbox(run_id)
    return InboxList(*paginate(items, _sort_key, limit, cursor))


def _sort_key(item: InboxItem) -> tuple[str, str, str]:
    """Return a unique key. A schedule and a trigger may have the same name, and a run several notices."""
    path = re.sub(r"(?<=\[)\d+(?=\])", lambda index: f"{len(index[0]):03}{index[0]}", item.path)  # 9 before 10
    return f"{item.since:020}", item.run_id, f"{path} {item.kind}"


@frozen
class Answer:
    """The outcome of an approval that no longer waits.

    Attributes:
        ask: The prompt, abbreviated to one line.
        status: That of the step. A rejection is `failed`.
        reason: Who answered and their note, as in `approved by ann: within budget`, or why nobody did.
        values: The fields of the form.
    """

    path: str
    ask: str
    status: str
    reason: str
    at: int | None
    values: dict[str, Any]


@frozen
class AnswerList:
    """The latest 20 answers, newest first. In a map of over 100 items, those that succeeded are omitted."""

    items: list[Answer]


async def list_answers(reader: RunReader, run_id: str) -> AnswerList:
    """List the approvals of a run that were answered, or that expired or were cancelled while they waited."""
    view = await reader.get(run_id, brief=True, summarize=True)
    nodes = run_nodes(view)

    def approval_of(step: StepView) -> WaitAction | None:
        action = node_at(nodes, step.path).action if step.kind == WaitAction.kind and not step.children else None
        return action if isinstance(action, WaitAction) and not action.signal else None

    finished = [step for step in walk_steps(view.steps) if step.status in FINAL and step.started_at]
    approvals = [(step, wait) for step in finished if (wait := approval_of(step))]
    approvals = sorted(approvals, key=lambda pair: pair[0].ended_at or 0, reverse=True)[:MAX_ANSWERS]
    if not approvals:
        return AnswerList([])
    waits = await reader.inspect(EventQuery(run_id, tuple(step.path for step, _ in approvals), "waiting", reverse=True))
    # The events come newest first. Reversed, a step's latest prompt replaces its earlier ones.
    asks = {event.path: parse_reason(event.reason).detail for event in reversed(waits.events)}
    answers = []
    for step, wait in approvals:
        if step.path in asks:  # otherwise it never asked
            out = (await reader.step(run_id, step.path, summarize=True)).out if step.has_out else None
            form = displayed(msgspec.json.decode(out or b"{}"))
            names = (field.name for field in wait.fields) if isinstance(form, dict) else ()  # unless summarized
            values = {name: form[name] for name in names if name in form}
            answers.append(Answer(step.path, asks[step.path], step.status, step.reason, step.ended_at, values))
    return AnswerList(answers)


@frozen
class ApprovalForm:
    """The fields that an approver fills in."""

    fields: list[ParamView]


async def get_approval_form(reader: RunReader, run_id: str, path: str) -> ApprovalForm:
    """Describe the fields of the approval at `path`, which need not have started."""
    nodes = run_nodes(await reader.get(run_id, around=path, summarize=True))
    node = nodes.get(path) or nodes.get(plan_path(path))
    if node is None or not isinstance(node.action, WaitAction) or node.action.signal:
        raise not_found(f"run {run_id} has no approval {path[:200]}")
    return ApprovalForm([param_view(field) for field in node.action.fields])


ROUTES = (
    Route("GET", "/runs/{run_id}/approval", get_approval_form, "Workflows/Get"),
    Route("GET", "/inbox", list_inbox, "Workflows/Inbox"),
    Route("GET", "/runs/{run_id}/answers", list_answers, "Workflows/Get"),
)
