"""Text and JSON output for apps, their releases and their workers."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.deployments import AppView, ReleaseView, WorkerView
from graft.api.timestamps import iso
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.cli.render.terminal import Paint, out
from graft.use_cases.explanations.health import describe_missing_workers
from graft.utilities.safe_text import plain_text

RELEASE_COLUMNS: Final = ("APP", "RELEASE", "SINCE", "RUNNING", "LIVE RUNS", "PARKED")
RAMP_COLUMNS: Final = ("RELEASE", "SHARE", "WORKERS", "LIVE RUNS", "FINISHED", "FAILED", "PARKED")
WORKER_COLUMNS: Final = ("WORKER", "APP", "RELEASE", "MEMBER", "SINCE", "RUNNING")


def app_records(apps: Sequence[AppView], workers: Sequence[WorkerView]) -> dict[str, Any]:
    """Return the keys `apps` and `workers` of `graft status --json`."""
    return {
        "apps": [app_record(app) for app in apps],
        "workers": [asdict(worker) | {"since": iso(worker.since)} for worker in workers],
    }


def app_record(app: AppView) -> dict[str, Any]:
    return asdict(app) | {
        "current": app.current or None,
        "current_since": iso(app.current_since),
        "vacant_since": iso(app.vacant_since),
        "releases": [asdict(release) | {"registered_at": iso(release.registered_at)} for release in app.releases],
    }


def print_apps(apps: Sequence[AppView], workers: Sequence[WorkerView]) -> None:
    """Print the releases that are in use, the workers, and what needs attention."""
    rows = [_release_row(app, release) for app in apps for release in app.releases_in_use]
    print_table(RELEASE_COLUMNS, rows, shrink_column=1)
    if workers:
        out()
        _print_workers(workers)
    problems = [problem for app in apps for problem in _problems(app)]
    problems += [_describe_abandoned(worker) for worker in workers if worker.abandoned_threads]
    if problems:
        out()
        out(Paint.of(sys.stdout)("\n".join(problems), "yellow"))


def _release_row(app: AppView, release: ReleaseView) -> list[Span]:
    is_current = release.release == app.current
    since = app.current_since if is_current else release.registered_at
    running = f"{release.running_steps} of {release.max_steps}"
    return [
        (app.name, ""),
        _name(app, release),
        (formatting.timestamp(since) if since else "-", "dim"),
        (running, "") if release.max_steps else ("no worker", "yellow" if is_current else "dim"),
        (str(release.live_runs), ""),
        (str(release.parked_runs), "red" if release.parked_runs else "dim"),
    ]


def _name(app: AppView, release: ReleaseView) -> Span:
    if release.release == app.current:
        return f"{release.release}, current", "bold"
    if release.release == app.candidate:
        return f"{release.release}, candidate", ""
    return f"{release.release}, withdrawn" if release.is_withdrawn else release.release, ""


def print_releases(app: AppView, workers: Sequence[WorkerView]) -> None:
    """Print the share of the new runs that each release gets, and how its runs have fared."""
    counts = Counter(worker.release for worker in workers if worker.app == app.name)
    rows: list[list[Span]] = [
        [
            _name(app, release),
            (f"{release.percent}%", "" if release.percent else "dim"),
            (str(counts[release.release]), ""),
            (str(release.live_runs), ""),
            (str(release.finished_runs), ""),
            (str(release.failed_runs), "red" if release.failed_runs else "dim"),
            (str(release.parked_runs), "red" if release.parked_runs else "dim"),
        ]
        for release in app.releases
    ]
    print_table(RAMP_COLUMNS, rows, shrink_column=0)
    for problem in _problems(app):
        out(Paint.of(sys.stdout)(problem, "yellow"))


def _print_workers(workers: Sequence[WorkerView]) -> None:
    columns: tuple[str, ...] = WORKER_COLUMNS
    rows = [_worker_row(worker) for worker in workers]
    if any(worker.queues for worker in workers):
        columns += ("QUEUES",)
        for row, worker in zip(rows, workers, strict=True):
            row.append((", ".join(worker.queues) or "(all)", ""))
    print_table(columns, rows, shrink_column=0)


def _worker_row(worker: WorkerView) -> list[Span]:
    return [
        (plain_text(f"{worker.hostname}:{worker.pid}"), ""),
        (worker.app, ""),
        (worker.release, ""),
        (plain_text(worker.member), "dim"),
        (formatting.timestamp(worker.since), "dim"),
        (f"{worker.running}, leaving", "yellow") if worker.is_leaving else (str(worker.running), ""),
    ]


def _describe_abandoned(worker: WorkerView) -> str:
    threads = formatting.counted(worker.abandoned_threads, "abandoned thread")
    name = plain_text(f"{worker.hostname}:{worker.pid}")
    slots = formatting.counted(worker.max_steps, "slot")
    return f"{name} has {threads} in its {slots}: its log names the steps; restart it if they hang"


def _problems(app: AppView) -> Iterator[str]:
    if problem := describe_missing_workers(app):
        yield problem
    for release in app.releases:
        if release.parked_runs:
            runs = formatting.counted(release.parked_runs, "run")
            yield f"release {release.release} of {app.name} has parked {runs}; see `graft inbox`"
