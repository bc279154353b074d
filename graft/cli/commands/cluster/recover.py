"""`graft recover`: rebuild a cluster from one surviving member."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING

import click

from graft.cli.commands.cluster.backup import OWNER_NOTE, print_protection, protection_fields
from graft.cli.options.recovery import STOPPED_AT_HINT, ProgressNotes, stopped_at_option
from graft.cli.render.terminal import note, out, out_json

if TYPE_CHECKING:
    from graft.member.server.recovery import RecoveryPreview

REPEATS = "any step that only the lost members recorded will run again, even a `once` step"


@click.command("recover", short_help="Rebuild a cluster from one member after losing quorum.")
@click.argument("directory", metavar="DIR")
@click.option("--yes", is_flag=True, help="Apply the change. The default is a preview.")
@click.option(
    "--assume-current",
    is_flag=True,
    envvar="GRAFT_RECOVER_ASSUME_CURRENT",
    show_envvar=True,
    help="DIR has every committed entry: make no step uncertain, and pause nothing.",
)
@stopped_at_option("GRAFT_RECOVER_STOPPED_AT")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(directory: str, yes: bool, assume_current: bool, stopped_at: int, as_json: bool) -> int:
    """Turn the stopped member with data directory DIR into a single-member cluster.

    Use this only if a majority of the voters is permanently lost. Entries that only they had are lost, and this
    member's uncommitted entries become committed. Choose the voter with the most up-to-date log, which the preview
    (without --yes) shows. The lost members can rejoin only with empty data directories.

    If there were more than two voters, runs may have advanced without this member. As after a forced failover, their
    remaining `once` steps are therefore uncertain. Async runs, DAG runs that could undo a step, schedules and triggers
    are paused. `graft inbox` lists what needs a decision.
    """
    import trio

    from graft.member.server.recovery import preview_recovery, recover

    path = Path(directory)
    if not yes:
        _preview(preview_recovery(path, stopped_at), assume_current, stopped_at, as_json)
        return 0
    result = trio.run(
        partial(recover, path, is_current=assume_current, stopped_at=stopped_at, progress=ProgressNotes())
    )
    if as_json:
        out_json(
            {"cluster": result.cluster, "member": result.member, "lost": list(result.lost), "log_index": result.applied}
            | protection_fields(result.protection)
        )
        return 0
    note(f"{result.member} is now the only member of {result.cluster}, as of log index {result.applied}")
    note(f"  lost: {', '.join(result.lost) or 'none'}; they can rejoin with empty directories")
    note(OWNER_NOTE)
    if result.protection is not None:
        note("Entries that only they had are lost. Keep them stopped, along with their steps.")
        print_protection(result.protection, f" --data {quote(directory)}")
    elif assume_current:
        note(f"warning: {REPEATS}")
    return 0


def _preview(preview: RecoveryPreview, assume_current: bool, stopped_at: int, as_json: bool) -> None:
    if as_json:
        fields = {"cluster": preview.cluster, "member": preview.member, "lost": list(preview.lost)}
        out_json(
            fields
            | {
                "log_term": preview.last_term,
                "log_index": preview.last,
                "runs": preview.runs,
                "live_runs": preview.live_runs,
            }
        )
        return
    out(f"{preview.member} of {preview.cluster} would be the only member of a new cluster")
    out(f"  log    to {preview.last}, the last entry of term {preview.last_term}")
    out(f"  runs   {preview.runs}, of which {preview.live_runs} are unfinished")
    out(f"  lost   {', '.join(preview.lost)}")
    note("nothing was changed; pass --yes if a majority of the voters is permanently lost, and no other voter's")
    note("log has a higher term, or the same term and a higher index")
    if preview.may_lose_entries:
        protected = "the remaining `once` steps will be uncertain, and sagas, schedules and triggers will be paused"
        note(REPEATS if assume_current else protected)
        if not (assume_current or stopped_at):
            note(STOPPED_AT_HINT)
