"""The starts of `enqueue_many`, in the form in which a Django app ties them to a transaction."""

from __future__ import annotations

from dataclasses import dataclass, replace

from graft.django.transactions import Address, Starts, fix_address
from graft.programs.records import Program
from graft.sdk.batches.calls import Calls, at_position
from graft.sdk.batches.starting import convert_call, draw_ids, start_batch
from graft.sdk.handles import AsyncRun
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.location import Location
from graft_dsl.python.steps import FlowFunction


@dataclass(frozen=True)
class ManyStarts:
    """The `Starts` of a batch."""

    flow: FlowFunction
    calls: Calls

    async def start(self, waiter: Waiter, connection: object = None) -> list[AsyncRun]:
        return await start_batch(waiter, self.flow, self.calls, connection)

    def defer(self, program: Program, location: Location) -> tuple[Starts, list[Address]]:
        copies = []
        addresses = []
        for position, call in enumerate(draw_ids(program, self.calls)):
            with at_position(position):
                convert_call(program, self.flow, location, call)
                options, address = fix_address(call.options, call._drawn_id)
                copies.append(replace(call, options=options))
            addresses.append(address)
        return ManyStarts(self.flow, copies), addresses
