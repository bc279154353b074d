"""The inbox items for the problems of whole apps, most of which their workers report (`graft.plan.app_problems`)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from graft.api.runs import InboxItem
from graft.engine.driver.state.view import StateView
from graft.engine.records import App, Release
from graft.formatting import counted
from graft.ids import OUTBOX_TABLE
from graft.namespaces import unqualified
from graft.plan.app_problems import (
    BLOCKED_SLOTS_HINT,
    MAX_REFUSED_ROWS,
    NO_RELEASE,
    REFUSED_ROWS,
    AppProblem,
    problems_in,
)
from graft.plan.apps import choose_release_hint
from graft.plan.named_queues import split_group_kind


def waiting_release(app: App, releases: Sequence[Release]) -> str:
    """Return the release that a user could choose, if none that a vacancy may promote has a worker."""
    served = [release for release in releases if release.app == app.name and release.has_workers]
    if not served or any(release.takes_runs for release in served):
        return ""
    return max(served, key=lambda release: (not release.is_withdrawn, release.registered_at)).release


def _vacancy_items(view: StateView) -> Iterator[InboxItem]:
    releases = view.releases()
    for name in {release.app for release in releases if release.has_workers and not release.takes_runs}:
        if (app := view.app(name)) is not None and (waiting := waiting_release(app, releases)):
            hint = choose_release_hint(unqualified(name), app.current, waiting)
            text = f"only a candidate or a withdrawn release has workers, so its runs wait; {hint}"
            yield InboxItem("", name, unqualified(name), NO_RELEASE, text, app.vacant_since + view.meta().clock_offset)


def app_problem_items(view: StateView) -> Iterator[InboxItem]:
    """Yield an item for each outbox with refused rows, and each group of workers whose slots are all blocked."""
    yield from _vacancy_items(view)
    slots = [entry for member in view.members() if member.live for entry in member.slots]
    groups = defaultdict[tuple[str, str, str], list[AppProblem]](list)
    for problem in problems_in(slots):
        groups[problem.kind, problem.app, problem.slot_kind].append(problem)
    for (kind, app, slot_kind), problems in groups.items():
        if kind == REFUSED_ROWS:
            text = _describe_refused_rows(problems)
        else:
            capacity = sum(count for name, count in slots if name == slot_kind)
            if sum(problem.count for problem in problems) < capacity:
                continue  # Another worker can still run the steps that these tasks wait for.
            text = _describe_blocked_slots(slot_kind, capacity)
        yield InboxItem("", app, unqualified(app), kind, text, max(problem.since for problem in problems))


def _describe_refused_rows(problems: Sequence[AppProblem]) -> str:
    count = max(problem.count for problem in problems)  # Every relay sees the same rows.
    rows = ("at least " if count >= MAX_REFUSED_ROWS else "") + counted(count, "refused start")
    return (
        f"its outbox has {rows}; for the reasons, run "
        f"`SELECT id, flow, run_id, error FROM {OUTBOX_TABLE} WHERE error IS NOT NULL` in the app's database"
    )


def _describe_blocked_slots(slot_kind: str, capacity: int) -> str:
    queues = split_group_kind(slot_kind)[1]
    workers = f"its workers for {', '.join(queues)}" if queues else "its workers"
    return f"tasks that wait for other runs occupy every slot of {workers} ({capacity}); {BLOCKED_SLOTS_HINT}"
