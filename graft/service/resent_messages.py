"""Detection of a message that its sender repeats after a retry, although the retry has delivered it again.

The row that deduplicates a message has the generation that accepted it. A message is therefore *carried over* if it is
from an earlier generation, and is buffered or was received in the current one. Each accounts for one equal message, so
that a flow which gets the same message all the time has few warnings.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from graft.api.runs import END_CURSOR
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.effects import HistoryEvent
from graft.engine.records import NONE, BufferedAnswer, Run, answer_key, digest, run_key
from graft.plan.actions import WaitAction
from graft.statuses import RESENT, WARNING_PREFIX
from graft.utilities.caches import LruCache

CACHED_RUNS: Final = 4096

Content = tuple[str, int]
"""The name of a message and the digest of its payload."""


class ResentMessages:
    """A detector that reads the history of a run once in each generation but the first."""

    def __init__(self, view: StateView, values: Values) -> None:
        self._view = view
        self._values = values
        self._carried_over = LruCache[tuple[int, int], Counter[Content]](CACHED_RUNS)  # by run and generation

    def check(self, run: Run, signal: str, payload: bytes) -> str:
        """Count a new message, and return the warning to append to its note, or ""."""
        if run.generation == 1:
            return ""
        key = (run.no, run.generation)
        counts = self._carried_over.get(key)
        if counts is None:
            counts = self._carried_over.put(key, self._count_carried_over(run))
        content = (signal, digest(payload))
        if counts[content] == 0:
            return ""
        counts[content] -= 1
        return f"; {WARNING_PREFIX}{RESENT}"

    def _count_carried_over(self, run: Run) -> Counter[Content]:
        """Count the messages that were carried over, and that have not been resent yet."""
        messages = {message.number: message for message in (*run.buffered_answers, *self._received(run))}
        old = Counter[Content]()
        new = Counter[Content]()
        for number, message in messages.items():
            is_new = self._view.get("keys", answer_key(run.no, number)) == run_key(run.generation)
            counts = new if is_new else old
            counts[message.to, message.digest] += 1
        return old - new

    def _received(self, run: Run) -> Iterator[BufferedAnswer]:
        """Yield the messages that waits have received in the current generation."""
        for event in self._current_successes(run):
            step = self._values.step(run.no, event.scope, event.ordinal)
            if step is None or not step.answer:
                continue
            action = self._values.paths.node(self._values.scope(run.no, step.scope), step.ordinal).action
            if isinstance(action, WaitAction) and action.signal:
                yield BufferedAnswer(action.signal, step.answer, step.out, step.reason)

    def _current_successes(self, run: Run) -> Iterator[HistoryEvent]:
        """Yield the events of the steps that have succeeded in the current generation."""
        # Only the events of the run itself have a generation, and they precede those of its steps.
        successes: list[HistoryEvent] = []
        for batch in self._view.history_before(run, END_CURSOR):
            for event in reversed(batch.events):
                if (event.scope, event.ordinal) == (0, NONE):
                    if event.attempt < run.generation:
                        return
                    yield from successes
                    successes.clear()
                elif event.kind == "succeeded":
                    successes.append(event)
