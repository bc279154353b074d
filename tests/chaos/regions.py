"""A fleet that spans regions: real members whose traffic between regions passes through delaying relays."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import graft
from tests.chaos.fleet import Fleet, open_fleet
from tests.support.waiting import until

START_SECONDS = 180.0


class Regions:
    """The network of a fleet. `layout` maps each region to the ids of its members, such as `{"east": "ab"}`."""

    def __init__(self, fleet: Fleet, layout: Mapping[str, str], round_trip_seconds: float) -> None:
        assert fleet.relays is not None
        self.fleet, self.relays, self.layout = fleet, fleet.relays, layout
        self.region_of = {id: region for region, ids in layout.items() for id in [*ids, _client_id(region)]}
        # Can be changed at any time. A link between two regions has the larger of their round trips.
        self.round_trip_seconds = dict.fromkeys(layout, round_trip_seconds)
        self._client_addresses: dict[tuple[str, str], str] = {}
        self.relays.delay_seconds = self._delay_seconds

    def stall(self, region: str) -> None:
        """Hold all traffic into and out of `region` until `heal`."""
        outside = [id for id, home in self.region_of.items() if home != region]
        for id in self.region_of.keys() - outside:
            self.relays.isolate(id, outside)

    def heal(self, *, drop: bool = False) -> None:
        """Deliver the held traffic or, with `drop`, discard it and close its connections."""
        self.relays.heal(drop=drop)

    def kill(self, region: str) -> None:
        for id in self.layout[region]:
            self.fleet.kill(id)

    def start(self, region: str) -> None:
        for id in self.layout[region]:
            self.fleet.start(id)

    async def wait_joined(self) -> None:
        """Wait until the founders are live, and every member has received part of the log."""

        async def all_joined() -> bool:
            statuses = await self.fleet.statuses()
            return sum(status.applied > 0 for status in statuses.values()) == len(self.fleet.processes)

        await self.fleet.all_live(*self.fleet.founders, seconds=START_SECONDS)
        await until(all_joined, START_SECONDS)

    async def client_in(self, region: str, *ids: str, **options: Any) -> graft.Client:
        """Return a client located in `region`. In contrast, `Fleet.client` bypasses the relays."""
        members = ids or tuple(self.fleet.processes)
        for id in members:
            if (region, id) not in self._client_addresses:
                port = self.fleet.processes[id].port
                self._client_addresses[region, id] = await self.relays.add(id, port, _client_id(region))
        return self.fleet.client_at(*(self._client_addresses[region, id] for id in members), **options)

    def _delay_seconds(self, sender: str | None, receiver: str | None) -> float:
        source, target = self.region_of.get(sender or ""), self.region_of.get(receiver or "")
        if source is None or target is None or source == target:
            return 0.0
        return max(self.round_trip_seconds[source], self.round_trip_seconds[target]) / 2


def _client_id(region: str) -> str:
    return f"client in {region}"


@asynccontextmanager
async def open_regions(
    base: Path,
    layout: Mapping[str, str],
    *,
    standby: str | None = None,
    round_trip_seconds: float = 0.08,
    plaintext: bool = False,
    start: bool = True,
    **settings: Any,
) -> AsyncIterator[Regions]:
    """Start the members of `layout`, and yield once they have all joined. See `open_fleet` for `settings`.

    The members in the region `standby` are standbys, and all others are founding voters.
    """
    founders = [id for region, ids in layout.items() if region != standby for id in ids]
    async with open_fleet(base, founders, relayed=True, plaintext=plaintext, start=False, **settings) as fleet:
        regions = Regions(fleet, layout, round_trip_seconds)
        for id in layout[standby] if standby else ():
            (await fleet.add(id)).settings["resources.roles"] = "standby"
        for id, process in fleet.processes.items():
            process.settings["resources.region"] = regions.region_of[id]
        if start:
            for region in layout:
                regions.start(region)
            await regions.wait_joined()
        yield regions
