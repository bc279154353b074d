"""The replicated records of `graft.engine.triggers`."""

from __future__ import annotations

from typing import NamedTuple

from graft.engine.record_base import Record, meta_key


class TriggerFiring(NamedTuple):
    """The outcome of an event (`graft.api.triggers.FiringView`)."""

    at: int
    event: str
    outcome: str
    run_id: str
    reason: str


class Trigger(Record):
    """A trigger of a flow. Invariant: the current version of the flow's deployment declares `rule`."""

    table = "meta"
    type_tag = "trigger"

    name: str = ""  # `FLOW:NAME`
    flow: str = ""
    rule: bytes = b""  # a `DeclaredTrigger`, encoded
    problem: str = ""
    past: tuple[TriggerFiring, ...] = ()  # recent firings, oldest first

    def key(self) -> bytes:
        return meta_key(self)


class Completion(Record):
    """The end of a run that a trigger has yet to handle. Invariant: the trigger and the run exist."""

    table = "meta"
    type_tag = "completion"

    name: str = ""  # the event's identity
    trigger: str = ""
    index: int = 0  # of the log entry that finished the run
    run: int = 0
    generation: int = 0
    status: str = ""
    reason: str = ""
    chain: tuple[str, ...] = ()  # `Run.upstream` of the run to start

    def key(self) -> bytes:
        return meta_key(self)
