"""Interactive approval prompts for a run that is otherwise blocked.

A prompt is withdrawn if the step times out or is approved elsewhere. Input is therefore read from the event loop,
because a thread blocked on the terminal could not be cancelled.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

import trio

from graft import formatting
from graft.api.operations import Approve, Reject
from graft.api.repairs import OnStale, check_question, stale_policy
from graft.cli.options.verbosity import is_ci
from graft.cli.render.terminal import Paint, is_terminal, note, warn
from graft.engine.driver.state.reason_formatting import display_reason
from graft.errors import Denied, GraftError, InvalidParams, RunConflict
from graft.plan.actions import WaitAction
from graft.plan.types import render_type
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.explanations.outline import node_at, run_nodes
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.api.runs import InboxItem, RunView
    from graft.use_cases.repairs.stale_steps import StaleSteps

MAX_LINE: Final = 4096
YES, NO = ("y", "yes"), ("n", "no")

_terminal: Final[ContextVar[int]] = ContextVar("terminal")


@contextmanager
def reserve_terminal() -> Iterator[None]:
    """Keep a descriptor of the terminal, since the first Python step in this process replaces standard input."""
    with ExitStack() as stack:
        if is_terminal(sys.stdin):
            fd = os.dup(sys.stdin.fileno())
            stack.callback(os.close, fd)
            stack.callback(_terminal.reset, _terminal.set(fd))
        yield


def can_prompt() -> bool:
    return _terminal.get(None) is not None and is_terminal(sys.stderr)


async def prompt_for_approvals(engine: Service, view: RunView, after: int, interrupts: Interrupts) -> bool:
    """Prompt for each pending approval, and return whether any was resolved. `after` is the last event seen."""
    later = trio.lowlevel.current_trio_token().run_sync_soon
    resolved = False
    with trio.CancelScope() as leaving:  # Ctrl-C leaves the approvals pending
        interrupts.listen(lambda: later(leaving.cancel), lambda: later(leaving.cancel))
        for item in [entry for entry in await engine.inbox(view.run_id) if entry.kind == "approval"]:
            resolved = await _Prompt(engine, view, item).ask(after) or resolved
    if leaving.cancelled_caught:
        note("")  # end the prompt's line
    return resolved and not leaving.cancelled_caught


class _Prompt:
    def __init__(self, engine: Service, view: RunView, item: InboxItem) -> None:
        action = node_at(run_nodes(view), item.path).action
        assert isinstance(action, WaitAction), f"{item.path} is not an approval"
        self._engine, self._item, self._fields = engine, item, action.fields
        self._is_withdrawn = False

    async def ask(self, after: int) -> bool:
        """Return whether the approval was resolved, here or elsewhere."""
        answered = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._withdraw_when_resolved, after, nursery.cancel_scope)
            answered = await self._dialogue()
            nursery.cancel_scope.cancel()
        return answered or self._is_withdrawn

    async def _withdraw_when_resolved(self, after: int, question: trio.CancelScope) -> None:
        """Cancel the prompt when the step stops waiting."""
        with suppress(GraftError):
            async with aclosing(self._engine.watch(self._item.run_id, after)) as events:
                async for event in events:
                    if event.path == self._item.path and event.what not in ("waiting", "answered"):
                        note(
                            f"\n{event.path} is no longer waiting: "
                            f"{display_reason(event.reason) or formatting.status_label(event.what)}"
                        )
                        self._is_withdrawn = True
                        question.cancel()

    async def _dialogue(self) -> bool:
        from graft.use_cases.repairs.stale_steps import check_approval, retry_warnings, stale_in_answer

        item = self._item
        for text in retry_warnings(await stale_in_answer(self._engine, item.run_id), item.run_id):
            warn(text)
        paint = Paint.of(sys.stderr)
        until = "" if self._item.until is None else f" (until {formatting.timestamp(self._item.until)})"
        note(f"\n{paint(self._item.path, 'bold')} asks{until}:\n{plain_text(self._item.ask)}")
        while True:
            reply = (await _read_line("approve? y, n, or Enter to leave it waiting: ")).lower()
            if reply not in (*YES, *NO):
                return False
            try:
                answer: Approve | Reject
                if reply in YES:
                    answer = Approve(item.run_id, item.path, await self._form())
                    await check_approval(self._engine, item.run_id, stale_policy())
                else:
                    answer = Reject(item.run_id, item.path, await _read_line("reason: "))
                await check_question(self._engine, item.run_id, item.path, item.since)
                await self._engine.submit(answer)
                return True
            except (InvalidParams, Denied, RunConflict) as error:
                note(plain_text("; ".join(filter(None, (error.message, error.hint)))))
                if not isinstance(error, InvalidParams):
                    return False

    async def _form(self) -> dict[str, str]:
        values = {}
        for field in self._fields:
            default = "" if field.default is None else f", default {field.default}"
            about = f", {field.doc}" if field.doc else ""
            text = await _read_line(f"{field.name} ({render_type(field.type)}{default}){about}: ")
            if text or field.default is None:
                values[field.name] = text
        return values


async def ask_about_stale_steps(stale: StaleSteps) -> OnStale | None:
    """Ask what to do about the stale steps that stop a repair. Return None without an answer or a terminal."""
    from graft.use_cases.repairs.stale_steps import describe_changes

    if not stale.unsettled or not can_prompt() or is_ci(os.environ):
        return None
    for text in describe_changes(stale.unsettled):
        note(text)
    steps = formatting.join_names([change.step for change in stale.unsettled])
    choices: dict[str, OnStale] = {"k": "keep", "keep": "keep"}
    question = f"Keep the results of {steps}? k, or Enter to stop: "
    if not stale.remedy:
        choices |= {"r": "rerun", "rerun": "rerun"}
        question = f"Rerun {steps} with everything that followed, or keep the results? r, k, or Enter to stop: "
    return choices.get((await _read_line(question)).lower())


async def _read_line(prompt: str) -> str:
    """Read a line from the line-buffered terminal. Return "" at EOF."""
    note(prompt, end="")
    fd = _terminal.get()
    await trio.lowlevel.wait_readable(fd)
    return os.read(fd, MAX_LINE).decode(errors="replace").strip()
