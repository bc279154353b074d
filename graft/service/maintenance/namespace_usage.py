"""Measurement of the bytes that a namespace stores.

Like the blob collector, this scans the store. Counters in the engine would slow down every step, and would miss older
data. The sizes of runs that finished a while ago are cached, so that a scan costs about one row for each of them.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, cast

import trio
from attrs import Factory, define

from graft.api.bundles import referenced_bundles
from graft.engine.driver.host import Host
from graft.engine.driver.state.view import StateView
from graft.engine.records import RUN_TABLES, Run, decode_record, run_key
from graft.engine.registries.cache import value_key_of
from graft.errors import StorageError
from graft.namespaces import namespace_of
from graft.plan.artifacts import stored_sizes
from graft.service.maintenance.blob_collector import THROTTLE_FACTOR, scan_rows
from graft.statuses import FINAL

SETTLED_MS: Final = 300_000  # by then, the logs of a finished run have been archived
SLICE_SECONDS: Final = 0.02  # of scanning between pauses


@define
class _Footprint:
    """The size of some rows, and the shared objects that they refer to, by hash."""

    row_bytes: int = 0
    blobs: dict[str, int] = Factory(dict)

    def add_row(self, data: bytes) -> None:
        self.row_bytes += len(data)
        self.blobs |= stored_sizes(data)


class UsageMeter:
    """A meter for one namespace. It reads the store, which lags the applied state by a fraction of a second."""

    def __init__(self, host: Host, namespace: str) -> None:
        self._host, self._namespace = host, namespace
        self._view = StateView(host.environment.store)
        self._settled: dict[tuple[int, int, int], _Footprint] = {}  # by run, generation and `file_rewrites`
        self._lock = trio.Lock()
        self._bytes, self._index = 0, -1  # the latest measurement, and its log index

    async def measure(self) -> int:
        """Return the stored bytes. The scan is throttled, because contention for the GIL could cost a lease."""
        async with self._lock:
            if (index := self._view.store.bounds().applied) != self._index:
                total = _Footprint()
                scan = self._scan(total)
                while await trio.to_thread.run_sync(_advance, scan):  # noqa: ASYNC110 - throttling
                    await trio.sleep(THROTTLE_FACTOR * SLICE_SECONDS)
                self._bytes, self._index = total.row_bytes + sum(total.blobs.values()), index
            return self._bytes

    def _owns(self, name: str) -> bool:
        return namespace_of(name) == self._namespace

    def _scan(self, total: _Footprint) -> Iterator[None]:
        """Add the namespace's data to `total`, yielding wherever the scan may pause."""
        view, plans, bundles = self._view, set[str](), set[str]()
        yield from self._scan_runs(total, plans, bundles)
        for key, result in view.cached_results():
            if self._owns(result.node):
                total.add_row(view.get("values", value_key_of(key)) or b"")
            yield
        schedules = [schedule for schedule in view.schedules() if self._owns(schedule.name)]
        flows = [flow for flow in view.deployments() if self._owns(flow.name)]
        plans.update(schedule.plan for schedule in schedules if not schedule.is_dynamic)
        plans.update(version.plan for flow in flows for version in flow.versions)
        releases = [release for release in view.releases() if self._owns(release.app)]
        plans.update(flow.plan for release in releases for flow in release.flows)
        apps = filter(None, map(view.app, {release.app for release in releases}))
        for record in (*schedules, *flows, *releases, *apps):
            total.add_row(row := record.stored() or b"")
            bundles.update(referenced_bundles(row))
        for plan in plans:
            total.row_bytes += len(view.get("plans", bytes.fromhex(plan)) or b"")
            yield
        for bundle in bundles:
            total.add_row(self._manifest(bundle))
            yield

    def _scan_runs(self, total: _Footprint, plans: set[str], bundles: set[str]) -> Iterator[None]:
        store, existing = self._view.store, set[tuple[int, int, int]]()
        settled_before = self._view.meta().clock - SETTLED_MS
        for _, row in scan_rows(store, "runs"):
            yield
            run = cast("Run", decode_record("runs", row))
            if not self._owns(run.id):
                continue
            existing.add(key := (run.no, run.generation, run.file_rewrites))
            if (footprint := self._settled.get(key)) is None:
                footprint = _Footprint(len(row))
                for table in RUN_TABLES:
                    for _, data in scan_rows(store, table, run_key(run.no), run_key(run.no + 1)):
                        footprint.add_row(data)
                        yield
            if run.status in FINAL and run.ended_wall < settled_before:
                self._settled[key] = footprint
            total.row_bytes += footprint.row_bytes
            total.blobs |= footprint.blobs
            plans.update((run.plan, *run.previous_plans))
            bundles.update(referenced_bundles(row))
        self._settled = {key: footprint for key, footprint in self._settled.items() if key in existing}

    def _manifest(self, bundle: str) -> bytes:
        """Return a bundle's manifest, or nothing until it has been copied to this member."""
        if (blobs := self._host.environment.blobs) is not None:
            with suppress(StorageError):
                return b"".join(blobs.read(bundle))
        return b""


def _advance(scan: Iterator[None]) -> bool:
    """Continue a scan for one time slice, and return whether it is unfinished."""
    deadline = time.monotonic() + SLICE_SECONDS
    return any(time.monotonic() > deadline for _ in scan)
