"""Validation of approvals, rejections and signals."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from graft.engine.driver.state.answers import (
    check_data,
    check_may_answer,
    encode_message,
    encode_payload,
    form_answer,
    key_warning,
)
from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.graph import level_in
from graft.engine.records import NONE, Run, answer_key, digest
from graft.errors import RunConflict, UsageError, unknown_step
from graft.ids import StepKey
from graft.plan.actions import WaitAction
from graft.plan.spilled import INLINE_BYTES
from graft.plan.tags import escape_input
from graft.service.resent_messages import ResentMessages
from graft.statuses import FINAL, REQUEST_PREFIX


class WaitAnswer(msgspec.Struct, frozen=True):
    """A validated response to a waiting step.

    If `step` has no ordinal, the first step that waits for `signal` receives it. `value` is JSON, or None for a
    rejection. `id` is an idempotency key derived from the wait itself. `warning` is appended to its note.
    """

    step: StepKey
    value: bytes | None
    signal: str = ""
    id: str = ""
    warning: str = ""


def has_answer(view: StateView, run: Run, id: str) -> bool:
    """Return whether a run has accepted an answer with this id, whose sender may have lost the response."""
    return bool(id) and view.get("keys", answer_key(run.no, digest(id.encode()))) is not None


def check_size(signal: str, value: bytes, max_result_bytes: int | None) -> None:
    """Raise UsageError if the payload of an answer or a request is too large."""
    noun = "answer"
    limit = max_result_bytes or INLINE_BYTES
    if signal.startswith(REQUEST_PREFIX):
        noun = "request"
        limit = min(limit, INLINE_BYTES)
    if len(value) > limit:
        raise UsageError(f"the {noun} has {len(value)} bytes; the limit is {limit}")


class AnswerValidator:
    """A validator that turns requests into `WaitAnswer` records."""

    def __init__(self, values: Values, paths: Paths, resent: ResentMessages) -> None:
        self._values, self._paths = values, paths
        self._resent = resent

    def approval(self, run: Run, path: str, data: Any, by: str, roles: frozenset[str] | None) -> WaitAnswer:
        wait, key, path = self._find_approval(run, path)
        check_may_answer(wait, path, by, roles)
        form = form_answer(wait, path, {} if data is None else data, by, self._values.clock)
        return WaitAnswer(key, msgspec.json.encode(escape_input(form)))

    def rejection(self, run: Run, path: str, by: str, roles: frozenset[str] | None) -> WaitAnswer:
        wait, key, path = self._find_approval(run, path)
        check_may_answer(wait, path, by, roles)
        return WaitAnswer(key, None)

    def signal(
        self, run: Run, name: str, data: Any, listener: StepKey | None = None, changed_fields: Sequence[str] = ()
    ) -> WaitAnswer:
        """Validate a signal against the step that waits for it now. `name` is from `signal_name`."""
        plan = self._values.plan(run.no).plan
        node = None
        if listener is not None:
            node = self._paths.node(self._values.scope(*listener[:2]), listener[2])
            check_data(node, name, data)
        value = encode_message(data, changed_fields, plan, run.base)
        warning = key_warning(plan, name, data, node) + self._resent.check(run, name, value)
        return WaitAnswer((run.no, NONE, NONE), value, name, warning=warning)

    def signal_to(self, key: StepKey, path: str, data: Any) -> WaitAnswer:
        """Validate a signal for one specific step."""
        step, node = self._values.step(*key), self._paths.node(self._values.scope(key[0], key[1]), key[2])
        if step is None or not step.awaits_answer or not isinstance(node.action, WaitAction) or not node.action.signal:
            raise RunConflict(f"{path} is not waiting for a signal")
        if node.action.signal.startswith(REQUEST_PREFIX):
            raise RunConflict(f"{path} is waiting for a request, not for a signal")
        check_data(node, node.action.signal, data)
        warning = key_warning(self._values.plan(key[0]).plan, node.action.signal, data, node)
        # The id deduplicates redeliveries.
        return WaitAnswer(key, encode_payload(data), id=f"{path} {step.position}", warning=warning)

    def _find_approval(self, run: Run, path: str) -> tuple[WaitAction, StepKey, str]:
        """Return the action, key and canonical path of an approval step that can still be answered."""
        key = self._paths.resolve(run.no, path)
        if key is None:
            hint = f"`graft inbox` lists the waiting steps, and `graft show {run.id}` all steps"
            raise unknown_step(f"run {run.id} has no step {path}, or its parent has not started", hint=hint)
        scope = self._values.scope(run.no, key[1])
        node = self._paths.node(scope, key[2])
        if not isinstance(node.action, WaitAction) or node.action.signal:
            raise UsageError(f"{path} is not an approval step", hint="`graft inbox` lists the pending approvals")
        if node.layer(level_in(scope, node)) is not None:
            raise UsageError(f"{path} has several steps: choose one, such as {path}[0]")
        step = self._values.step(*key)
        if step is not None and step.status in FINAL:
            detail = f": {step.reason}" if step.reason else ""
            raise RunConflict(f"{path} is no longer waiting: its status is {step.status}{detail}")
        return node.action, key, self._paths.path(*key)
