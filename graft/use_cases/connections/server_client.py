"""The client of a server, which does not let a local run move to the server's environment by accident."""

from __future__ import annotations

from graft.api.operations import CONTINUING, Operation, operation_name
from graft.api.protocol import Service
from graft.client import Client
from graft.errors import RunConflict
from graft.use_cases.connections.location import ACCEPT_VARIABLE, Location
from graft.use_cases.run_environment.changes import tasks_after


class ServerClient(Client):
    """A client for `--server`. Its runs use the server's environment."""

    def __init__(self, location: Location) -> None:
        super().__init__(*location.servers, **location.client_options())
        self._location = location

    async def submit(self, operation: Operation) -> None:
        await check_move_to_server(self, self._location, operation)
        await super().submit(operation)


async def check_move_to_server(service: Service, location: Location, operation: Operation) -> None:
    """Raise RunConflict if a remote operation would continue an interrupted local run as a side effect."""
    if operation_name(operation) not in CONTINUING or location.may_change_environment:
        return
    run_id = operation.run_id
    if (await service.summary(run_id)).is_interrupted and tasks_after(operation, await service.get(run_id)):
        raise RunConflict(
            f"run {run_id} is interrupted, and its remaining steps would run in the server's environment",
            hint=f"continue it without --server in its original environment; to use the server's, "
            f"run `graft resume {run_id}{location.flags}` or set {ACCEPT_VARIABLE}=1",
        )
