"""`graft queue`: list, pause and resume the named queues of apps."""

from __future__ import annotations

import click

from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.queues import named_queue_record, print_named_queues
from graft.cli.render.terminal import note, out_json
from graft.errors import UsageError
from graft.use_cases.connections.location import Location

name_argument = click.argument("name", metavar="NAME")
app_option = click.option("--app", default="", metavar="APP", help="The queue's app, if several have this queue.")


class QueueGroup(click.Group):
    """A group that answers `unpause` itself, because Click would suggest its opposite, `pause`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] == "unpause" and not ctx.resilient_parsing:
            raise UsageError("unknown command `queue unpause`", hint="did you mean `graft queue resume`?")
        return super().resolve_command(ctx, args)


@click.group("queue", cls=QueueGroup)
def command() -> None:
    """List, pause and resume the queues of apps.

    A task that names no queue is in `default`.
    """


@command.command("ls")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def ls(stale: bool, as_json: bool, location: Location) -> None:
    """List the queues, with their lengths, the ages of their oldest steps, and their workers."""
    queues = read_or_stale(location, lambda reader: reader.named_queues(), stale=stale, quiet=as_json)
    if as_json:
        for queue in queues:
            out_json(named_queue_record(queue) | ({"stale": True} if stale else {}))
    elif queues:
        print_named_queues(queues)
    else:
        note("there are no queues, since no app has connected")


@command.command("pause")
@name_argument
@app_option
@click.option("--force", is_flag=True, help="Pause a queue that is not listed yet.")
@reason_option("the pause")
@location_options
def pause(name: str, app: str, force: bool, reason: str, location: Location) -> int:
    """Stop starting the steps of a queue, until it is resumed.

    Running steps finish, starts are still accepted, and timeouts keep counting.
    """

    async def body(service: Service) -> None:
        owner = await service.pause_queue(name, reason, app=app, force=force)
        note(f"paused the queue {name} of {owner}: running steps finish, and starts are still accepted")

    return call_service(location, body)


@command.command("resume")
@name_argument
@app_option
@location_options
def resume(name: str, app: str, location: Location) -> int:
    """Resume a paused queue."""

    async def body(service: Service) -> None:
        note(f"resumed the queue {name} of {await service.resume_queue(name, app=app)}")

    return call_service(location, body)
