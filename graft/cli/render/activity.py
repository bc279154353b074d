"""Tables of runs, members, regions, resources and the inbox, shared by their commands and `graft top`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from attrs import frozen

from graft import formatting
from graft.api.membership import MemberView, RegionReport
from graft.api.run_query import RunQuery
from graft.cli.read_session import collect
from graft.cli.render import styles
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.cli.render.terminal import out
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan.quantities import render_amount
from graft.statuses import FINAL, MANUAL, PARKED, PEER
from graft.use_cases.cluster.members import member_health
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.resources import ResourceView
    from graft.api.runs import InboxItem, RunSummary

MAX_ROWS: Final = 12  # rows per table
LATEST: Final = 50  # recent runs to search for finished ones
MEMBER_COLUMNS = ("MEMBER", "ROLE", "STATE", "ADDRESS", "RUNNING", "FREE", "LOG")
MEMBER_STYLES = {"live": "green", "down": "red", "unusable": "red"}
RESOURCE_COLUMNS = ("NAME", "KIND", "USED", "RATE", "WAITING", "HELD BY")
RUN_COLUMNS = ("RUN", "FLOW", "STATUS", "STARTED", "TOOK")
INBOX_KINDS = {
    "approval": "needs approval",
    "doubt": "outcome uncertain",
    "parked": "gave up",
    "exception": "parked by an exception",
    "unplaceable": "no member can run it",
    "no_worker": "no worker",
    "unreplayable": "parked by its release",
    "blocked_slots": "all slots blocked",
    "refused_rows": "refused outbox rows",
    "no_release": "no release chosen",
    "upgrade": "upgrade not finalized",
    "store_full": "store full",
    "signal": "waiting for a webhook",
    "paused": "paused",
    "quarantined": "internal error",
    "schedule": "schedule paused",
    "invalid_schedule": "invalid schedules",
    "trigger": "trigger paused",
    "reassigned_key": "map items changed",
    "possible_effect": "may have taken effect",
    "unused_result": "took effect",
    "not_undone": "not undone",
    "failed_alias": "blocks its alias",
    "unread": "unread messages",
    "more": "further notices",
}

COLUMNS: Final = ("REGION", "MEMBERS", "QUORUM IF LOST", "BLOBS IF LOST")
STYLES: Final = {"survives": "green", "survive": "green", "lost": "red", "at_risk": "red"}


@frozen
class Section:
    """A titled table. `shrink_column` is truncated to fit."""

    title: str
    head: Sequence[str]
    rows: Sequence[Sequence[Span]]
    shrink_column: int = 0


async def sections(source: RunReader, now: int, *, unicode: bool) -> list[Section]:
    """Return the non-empty tables, most urgent first. `now` is in Unix milliseconds."""
    waits = await source.inbox()
    live = await collect(source.find(RunQuery(live=True), MAX_ROWS))
    finished = [entry for entry in await source.list(LATEST) if entry.status in FINAL]
    pools = sorted(await source.resources(), key=lambda entry: -entry.waiting)
    leader, members = await source.topology()
    tables = [
        Section(
            "Needs attention",
            ("STEP", "KIND", "FOR", "QUESTION"),
            [_waiting(entry, now) for entry in waits[:MAX_ROWS]],
            shrink_column=3,
        ),
        run_section("Active runs", live, now, unicode=unicode),
        Section(
            "Pools, keys and machines",
            RESOURCE_COLUMNS,
            [resource_row(entry) for entry in pools[:MAX_ROWS]],
            shrink_column=5,
        ),
        Section("Members", MEMBER_COLUMNS, [member_row(entry, leader) for entry in members], shrink_column=3),
        run_section("Finished runs", finished[:MAX_ROWS], now, unicode=unicode),
    ]
    return [entry for entry in tables if entry.rows]


def run_section(title: str, runs: Sequence[RunSummary], now: int, *, unicode: bool) -> Section:
    waiting = any(run.status not in FINAL for run in runs)
    head = RUN_COLUMNS + ("WAITS FOR",) * waiting
    rows = [run_row(run, now, waiting=waiting, unicode=unicode) for run in runs]
    return Section(title, head, rows, shrink_column=5 if waiting else 1)


def inbox_label(item: InboxItem) -> str:
    if item.kind == "parked" and item.parks_run:
        return PARKED
    return "signal may be lost" if item.lost_signal else INBOX_KINDS.get(item.kind, item.kind)


def inbox_subject(item: InboxItem) -> str:
    """Return `RUN/STEP`, or the name of a run, a schedule or a trigger."""
    return "/".join(filter(None, (item.run_id, item.path)))


def _waiting(item: InboxItem, now: int) -> list[Span]:
    return [
        (inbox_subject(item), ""),
        (inbox_label(item), "yellow"),
        (formatting.duration(max(0, now - item.since)), "dim"),
        (" ".join(item.ask.split()), ""),
    ]


def format_free_resources(member: MemberView) -> str:
    """Format the member's unallocated machine resources."""
    left = {name: max(0, amount - member.taken.get(name, 0)) for name, amount in member.resources.items()}
    return plain_text(" ".join(f"{name}={render_amount(name, amount)}" for name, amount in sorted(left.items()))) or "-"


def member_row(member: MemberView, leader: str) -> list[Span]:
    state = member_health(member)
    style = MEMBER_STYLES.get(state, "yellow")
    used, limit = member.used.get("*", sum(member.used.values())), member.slots.get("*")
    return [
        (plain_text(member.id), "bold" if member.id == leader else ""),
        (member.role + (", leader" if member.id == leader else ""), ""),
        (state, style),
        (plain_text(member.address) or "-", "dim"),
        (f"{used} of {limit}" if limit else f"{used}", ""),
        (format_free_resources(member), ""),
        (f"{member.match}" if member.match else "-", "dim"),
    ]


def resource_row(resource: ResourceView) -> list[Span]:
    is_full = resource.limit is not None and resource.used >= resource.limit
    show = partial(render_amount, resource.name.partition("/")[2]) if resource.kind == "machine" else str
    used = show(resource.used) if resource.limit is None else f"{show(resource.used)} of {show(resource.limit)}"
    return [
        (resource.name, ""),
        (resource.kind, "dim"),
        (used, "yellow" if is_full else ""),
        (resource.rate, ""),
        (str(resource.waiting), "yellow" if resource.waiting else "dim"),
        (", ".join(resource.holders), "dim"),
    ]


def waiting_text(summary: RunSummary, reasons: str) -> str:
    """Return what a run waits for. `reasons` come from the inbox, which unlike `summary.waiting` includes a pause."""
    if summary.paused == MANUAL:
        return reasons or summary.waiting or summary.reason
    return summary.waiting or reasons or (summary.awaited_run and PEER + summary.awaited_run)


def run_row(summary: RunSummary, now: int, *, waiting: bool, unicode: bool, reasons: str = "") -> list[Span]:
    waits_for = waiting_text(summary, reasons) or (summary.reason if summary.status == "queued" else "")
    if summary.is_queued and not waits_for:
        waits_for = "a slot, pool or key"
    status = styles.display_status(summary.label)
    label = formatting.status_label(summary.label) + (f", {summary.tolerated} failed" if summary.tolerated else "")
    return [
        (summary.run_id, ""),
        (summary.name, ""),
        (f"{styles.symbol(status, unicode=unicode)} {label}", styles.style(status)),
        (formatting.timestamp(summary.started_at), "dim"),
        (formatting.duration(summary.took_ms(now)), "dim"),
        *([(display_reason(waits_for), "yellow")] if waiting else []),
    ]


def print_regions(report: RegionReport) -> None:
    rows = [
        [
            (plain_text(loss.region) + (", preferred" if loss.region == report.leader_region else ""), ""),
            (plain_text(", ".join(loss.members)), "dim"),
            *(
                (plain_text(verdict.replace("_", " ")), STYLES.get(verdict, "yellow"))
                for verdict in (loss.quorum, loss.blobs)
            ),
        ]
        for loss in report.losses
    ]
    print_table(COLUMNS, rows, shrink_column=1)
    for loss in report.losses:
        if loss.notes:
            out(plain_text(f"without {loss.region}: {'; '.join(loss.notes)}"))
