"""Taking the result that a step with the same key had before, instead of running its code."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import msgspec
import trio
from msgspec.structs import replace

from graft.ids import KeyParts
from graft.plan.kept_files import files_in, is_kept
from graft.plan.types import problems
from graft.worker.assignment import KeptResult, Outcome
from graft.worker.cache_keys import key_of
from graft.worker.failures import StepFailure

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt


async def reuse(attempt: RunningAttempt, run: Callable[[RunningAttempt], Awaitable[Outcome]]) -> Outcome:
    """What the key of the attempt is known for, or what it comes to when it runs."""
    try:
        key = await key_of(attempt)
    except OSError as error:
        attempt.log.note(f"no result is taken or kept: {error.filename or 'a file'}: {error.strerror or error}")
        return await run(attempt)
    kept = await _recall(attempt, key)
    if kept is not None and await _still_fits(attempt, kept.value):
        return Outcome("succeeded", kept.value, source=kept.source)
    outcome = await run(attempt)
    if outcome.status != "succeeded" or outcome.state is not None:  # what it gave for the state has to be given again
        return outcome
    return replace(outcome, cache_key=key)


async def _recall(attempt: RunningAttempt, key: KeyParts) -> KeptResult | None:
    """The member knows the state, and may be another process."""
    recall = attempt.assignment.recall
    if recall is None:
        return None
    answers: list[KeptResult | None] = []
    answered = trio.Event()

    def take(kept: KeptResult | None) -> None:
        answers.append(kept)
        answered.set()

    recall(key, take)
    await answered.wait()
    return answers[0]


async def _still_fits(attempt: RunningAttempt, data: bytes) -> bool:
    """Whether the step could return this now: `returns` may say something else, and a file may be gone."""
    a = attempt.assignment
    value = msgspec.json.decode(data)
    if len(data) > a.max_result_bytes or (a.node.returns is not None and problems(a.node.returns, value)):
        return False
    kept = [each for each in files_in(value) if is_kept(each)]
    if kept:
        return await attempt.files.are_there(kept)
    output = getattr(a.node.action, "output", "")
    if output != "file":
        return output != "files" or not value
    try:  # where no files are kept, it has to be the one that lies there now
        return bool(await attempt.files.result(value["path"]) == value)
    except StepFailure:
        return False
