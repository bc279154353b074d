"""Variables for hook expressions."""

from __future__ import annotations

from typing import Any

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.reason_formatting import display_reason
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.records import error_from
from graft.ids import StepKey
from graft.namespaces import unqualified
from graft.plan.hooks import LATE_EVENT, flow_of
from graft.reasons import parse_reason


class HookLookup(Lookup):
    """A lookup in the root scope of the run that triggered a hook, with that run's params and secrets.

    The payload records the run's state at the time of the event (see `graft.engine.hooks`).
    """

    __slots__ = ("_paths", "_payload")

    def __init__(self, values: Values, paths: Paths, caller: int, payload: dict[str, Any], key: str) -> None:
        super().__init__(values, caller, 0, key=key)
        self._paths, self._payload = paths, payload

    def __call__(self, name: str) -> Any:
        return self._run_table() if name == "run" else super().__call__(name)

    def _run_table(self) -> dict[str, Any]:
        error = self._values.error(self._run, error_from(self._payload["error"]))
        table = self._values.run_table(self._run, 0) | {"status": self._payload["status"], "error": error}
        if (step := self._payload.get("step")) is not None:
            path = self._paths.path(self._run, step["scope"], step["ordinal"])
            reason = parse_reason(step["reason"])
            table["step"] = {"path": path, "reason": reason.detail if reason.kind == "approval" else reason.text}
        elif "anomaly" in self._payload:
            table["anomaly"] = self._payload["anomaly"]
        elif table["status"] == "succeeded":
            table["outputs"] = self._values.outputs(self._run)
        return table


class LateLookup(Lookup):
    """The lookup of a `late` hook. It reports on a whole flow, so it has no params (see `graft.engine.lateness`)."""

    __slots__ = ()

    def __call__(self, name: str) -> Any:
        if name != "run":
            return super().__call__(name)
        late = self._values.params(self._run, 0)[LATE_EVENT]
        subjects = [subject for subject, _ in late["first"]]
        lines = [f"{subject}: {display_reason(reason)}" for subject, reason in late["first"]]
        if unnamed := late["count"] - len(lines):
            lines.append(f"and {unnamed:,} more")
        flow = flow_of(unqualified(self._values.run(self._run).name))
        return {"name": flow, "late": {"count": late["count"], "first": subjects, "message": "\n".join(lines)}}


def lookup_of(values: Values, paths: Paths, step: StepKey, key: str = "") -> Lookup:
    """Return the lookup for any step, including a hook. `key` is its idempotency key."""
    caller = values.run(step[0]).caller
    if not caller:
        return values.lookup(*step, key)
    payload = values.params(step[0], 0)
    if LATE_EVENT in payload:
        return LateLookup(values, step[0], 0, key=key)
    return HookLookup(values, paths, caller, payload, key)
