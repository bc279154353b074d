"""The handler for `notify` nodes.

Apprise runs in a supervised process. In a thread, it could not be stopped by a timeout or a cancellation, and it would
write parts of secret URLs to the worker's log.
"""

from __future__ import annotations

import re
import sys
from typing import Final
from urllib.parse import unquote

import trio

from graft.plan.actions import NotifyAction
from graft.plan.error_types import NOTIFY_INVALID, NOTIFY_UNDELIVERED
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure
from graft.worker.kinds import notify_sender
from graft.worker.kinds.commands import PreparedCommand, as_json, as_text, run_process
from graft.worker.python.process_state import copy_environment

MAX_SENDERS: Final = 4  # per worker, because each is a Python process that loads all of Apprise
MIN_HIDDEN_CHARS: Final = 4
FAILURES: Final = {
    notify_sender.NOT_INSTALLED: (NOTIFY_INVALID, "`notify` needs Apprise: pip install 'graft-flow[notify]'"),
    notify_sender.INVALID: (NOTIFY_INVALID, "the notification URL is not a valid Apprise URL"),
}

_senders = trio.lowlevel.RunVar[trio.CapacityLimiter]("notification senders")


async def run_notify(attempt: RunningAttempt, action: NotifyAction) -> None:
    """Send the notification. Raises StepFailure unless every service accepts it."""
    url, title, body = (as_text(attempt.evaluate(tree)) for tree in (action.url, action.title, action.body))
    if not (title.strip() or body.strip()):
        raise StepFailure(NOTIFY_INVALID, "the notification has neither a title nor a body")
    status, output = await _send(attempt, as_json({"url": url, "title": title, "body": body, "level": action.level}))
    if status != 0:
        detail = _hide_url(output, url).strip()
        reason = detail.rpartition("\n")[2] or f"Apprise exited with {status}"
        kind, text = FAILURES.get(status, (NOTIFY_UNDELIVERED, f"the notification was not delivered: {reason}"))
        raise StepFailure(kind, text, detail)
    attempt.log.note("sent the notification")


async def _send(attempt: RunningAttempt, request: bytes) -> tuple[int, str]:
    """Run the sender, and return its exit status and output."""
    command = PreparedCommand([sys.executable, "-P", notify_sender.__file__], copy_environment(), {}, "/", request)
    senders = _senders.get(trio.CapacityLimiter(MAX_SENDERS))
    _senders.set(senders)
    output = bytearray()
    attempt.set_waiting(True)
    async with senders, attempt.resources.process_slots:
        attempt.set_waiting(False)
        status = await run_process(attempt, command, lambda _stream, data: output.extend(data))
    return status, output.decode(errors="replace")


def _hide_url(text: str, url: str) -> str:
    """Mask every part of the URL but its scheme. Depending on the service, even the host is a token."""
    parts = re.split(r"[\s,/:@?&=#]+", re.sub(r"\w+://", " ", url))
    forms = {form for part in parts for form in (part, unquote(part)) if len(form) >= MIN_HIDDEN_CHARS}
    for form in sorted(forms, key=len, reverse=True):
        text = re.sub(re.escape(form), "***", text, flags=re.IGNORECASE)
    return text
