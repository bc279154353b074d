"""The `--force`, `--rejoin` and `--resume` modes of `graft failover`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, cast

import click
from click.core import ParameterSource

from graft.cli.commands.cluster.serve import config_sources, parse_assignments
from graft.cli.options.cluster import call_service
from graft.cli.options.recovery import STOPPED_AT_HINT, ProgressNotes, stopped_at_option
from graft.cli.render.terminal import note, out, out_json
from graft.errors import UsageError
from graft.formatting import timestamp
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY, Location
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.protocol import Service
    from graft.client import Client
    from graft.config import Settings
    from graft.member.server.forced_failover import FailoverReport


def forced_options(planned: Callable[..., None]) -> Callable[..., None]:
    """Add the modes of a forced failover to the command for a planned one."""

    @click.option("--force", is_flag=True, help="Promote the stopped standby on this machine. May lose data.")
    @click.option("--primary-stopped", is_flag=True, help="Confirm that the primary is stopped; --force needs this.")
    @stopped_at_option("GRAFT_FAILOVER_STOPPED_AT")
    @click.option("--rejoin", is_flag=True, help="Prepare the fenced member on this machine to join the new cluster.")
    @click.option("--resume", is_flag=True, help="Resume the schedules and triggers that --force or a restore paused.")
    @click.option(
        "--config", "files", multiple=True, metavar="FILE", help="The member's settings, as in `graft serve`."
    )
    @click.option("--set", "assignments", multiple=True, metavar="KEY=VALUE", help="A setting, as in `graft serve`.")
    @wraps(planned)
    def wrapper(
        force: bool,
        primary_stopped: bool,
        stopped_at: int,
        rejoin: bool,
        resume: bool,
        files: tuple[str, ...],
        assignments: tuple[str, ...],
        **options: Any,
    ) -> None:
        regions, location, as_json = options["regions"], options["location"], options["as_json"]
        if force + rejoin + resume > 1:
            raise UsageError("--force, --rejoin and --resume are mutually exclusive")
        if primary_stopped and not force:
            raise UsageError("--primary-stopped requires --force")
        # The variable may stay set for the commands that follow --force.
        is_typed = click.get_current_context().get_parameter_source("stopped_at") == ParameterSource.COMMANDLINE
        if is_typed and not force:
            raise UsageError("--stopped-at requires --force")
        if (files or assignments) and not (force or rejoin):
            raise UsageError("--config and --set require --force or --rejoin")
        if bool(regions) == resume:
            raise UsageError("--resume takes no REGION" if resume else "specify the REGION that takes over")
        if force:
            _force(_load_settings(files, assignments, location), regions, primary_stopped, stopped_at, as_json)
        elif rejoin:
            _rejoin(_load_settings(files, assignments, location), regions, as_json)
        elif resume:
            _resume(location, as_json)
        else:
            planned(**options)

    return wrapper


def _load_settings(files: tuple[str, ...], assignments: tuple[str, ...], location: Location) -> Settings:
    from graft.config import Flag, load

    if location.is_remote and "server" not in location.inherited:
        hint = "run this on the member's machine, with --config instead of --server"
        raise UsageError("--force and --rejoin work on the data directory of a stopped member", hint=hint)
    flags = parse_assignments(assignments)
    if location.data != DEFAULT_DATA_DIRECTORY and "data" not in location.inherited:
        flags["storage.directory"] = Flag(location.data, "--data")
    return load(config_sources(files), environ=os.environ, flags=flags).settings


def _force(settings: Settings, regions: tuple[str, ...], is_confirmed: bool, stopped_at: int, as_json: bool) -> None:
    import attrs
    import trio

    from graft.member.server.forced_failover import force_failover

    report = trio.run(
        partial(
            force_failover,
            settings,
            regions,
            is_confirmed=is_confirmed,
            stopped_at=stopped_at,
            progress=ProgressNotes(),
        )
    )
    if as_json:
        out_json(attrs.asdict(report) | {"applied": is_confirmed})
    else:
        for line in _describe(report, stopped_at):
            out(plain_text(line))
    if not is_confirmed:
        raise UsageError(
            "nothing was changed: an unreachable primary may still be running steps",
            hint="make sure that all its members and their steps are stopped, then add --primary-stopped",
        )
    note(f"{report.member} is now the only member of {report.cluster}. Next:")
    if report.missing_blobs is None:
        note("  delete the object `owner` from `storage.files`, which still names the old cluster")
    note("  start it with `graft serve`, and remove the old primary's addresses from clients")
    note(f"  run `graft failover {' '.join(regions)} --rejoin` on each other member once it is fenced")
    note("  in each namespace, review the paused runs and resolve the uncertain steps in `graft inbox`")
    note("  check `graft queue ls`, since pauses and resumptions of queues may have been lost")
    note("  run `graft failover --resume`")


def _describe(report: FailoverReport, stopped_at: int) -> Iterator[str]:
    yield f"{report.member} has the log up to entry {report.log_index} of term {report.log_term}."
    since = f"after {timestamp(report.known_until)}" if report.known_until > 1 else "after that entry"
    yield f"Anything that the primary acknowledged {since} may be lost:"
    yield "  runs, results, approvals, cancellations, webhook deliveries, deployments and audit records"
    yield "  new tokens and revocations, so a revoked token may work again"
    yield "Encryption keys belong to each member: a rotation on the primary does not apply here."
    if report.missing_blobs is None:
        yield "Stored files are available only if `storage.files` has survived."
    else:
        yield f"Stored files that are missing here: {report.missing_blobs}"
    yield f"Unfinished runs, whose remaining `once` steps become uncertain: {report.live_runs}"
    yield "  async runs and those with an `undo` are paused, because the primary may have compensated them"
    yield "  those whose start delay ends after --stopped-at are spared" if stopped_at else f"  {STOPPED_AT_HINT}"
    yield f"Schedules and triggers to pause: {report.schedules + report.triggers}"
    yield f"Members to fence: {', '.join(report.other_members) or 'none'}"
    yield from (f"  no response: {problem}" for problem in report.unreachable)


def _rejoin(settings: Settings, regions: tuple[str, ...], as_json: bool) -> None:
    from graft.member.server.fencing import prepare_rejoin

    identity, archive = prepare_rejoin(settings, regions)
    if as_json:
        out_json({"member": identity.member, "role": identity.rejoins_as, "archive": str(archive)})
    else:
        out(f"{identity.member} joins as {identity.rejoins_as} at its next start; its old state is in {archive}")


def _resume(location: Location, as_json: bool) -> None:
    async def body(service: Service) -> None:
        text = (await cast("Client", service).resume_firings()).text  # a directory's owner has this method too
        if as_json:
            out_json({"text": text})
        else:
            out(plain_text(text))

    call_service(location, body)
