"""`graft backup`, `graft restore` and `graft snapshot`."""

from __future__ import annotations

import re
import time
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Final

import attrs
import click

from graft.api import exit_codes
from graft.cli.options.cluster import call_cluster, print_change
from graft.cli.options.location import location_options
from graft.cli.options.recovery import ProgressNotes, stopped_at_option
from graft.cli.render.terminal import note, out_json
from graft.errors import Unreachable, UsageError
from graft.formatting import counted
from graft.plan.quantities import render_size
from graft.service.maintenance.backup_format import FileCounts, is_encrypted_backup, read_file_counts
from graft.use_cases.cluster.backups import back_up_offline, download_backup, open_backup_file
from graft.use_cases.connections.data_directory import has_owner, owner_command, require_data_directory
from graft.use_cases.connections.location import Location

if TYPE_CHECKING:
    from graft.client import Client
    from graft.member.server.protection import Protection
    from graft.member.server.restore import RestoreResult

DAEMON_SECONDS: Final = 30.0  # for a daemon without a socket to start up or shut down
RETRY_SECONDS: Final = 0.05
URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
OWNER_NOTE: Final = "  with `storage.files`, delete the object `owner` there once the old cluster is gone for good"


@click.command("backup")
@click.argument("file", metavar="FILE")
@click.option("--no-files", is_flag=True, help="Exclude stored files such as artifacts.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def command(file: str, no_files: bool, as_json: bool, location: Location) -> None:
    """Back up a cluster or a data directory to FILE, without interrupting runs.

    The backup holds the state of the responding member. It includes stored files and, for a cluster, step logs. Restore
    it with `graft restore FILE DIR`.
    """
    _check_is_path(file, hint="write the backup to a local file, then upload that")
    path = Path(file)
    if path.is_dir():
        raise UsageError(f"{file} is a directory", hint="name the file to write")
    if path.exists() and not path.is_file():
        raise UsageError(f"{file} is a pipe or a device", hint="name the file to write")

    try:
        size = _back_up(location, path, with_files=not no_files)
    except OSError as error:
        raise UsageError(f"{error.filename or file} cannot be written: {error.strerror or error}") from error
    if no_files and is_encrypted_backup(path):
        note("warning: a copy of encrypted files is unreadable without keys.json from the same data directory")
    tally = read_file_counts(path) or FileCounts(0, 0)
    if as_json:
        out_json({"file": str(path), "bytes": size, "files": tally.files, "missing": tally.missing})
        return
    note(f"wrote {file}: {render_size(size)}" + (f", with {_files(tally.files)}" if tally.files else ""))
    if tally.missing:
        note(f"  {tally.missing} more could not be read: run `graft doctor` on the data directory to list them")


def _check_is_path(argument: str, *, hint: str) -> None:
    """Raise UsageError for a URL, which would be taken for a path in a local directory such as `s3:`."""
    if URL.match(argument):
        raise UsageError(f"{argument} is a URL, but a local path is required", hint=hint)


def _back_up(location: Location, path: Path, *, with_files: bool) -> int:
    """Write the backup and return its size. The owner of a data directory may exit at any time."""

    async def body(client: Client) -> int:
        with open_backup_file(path) as target:
            return await download_backup(client, target, note, with_files=with_files)

    if location.is_remote:
        return call_cluster(location, body)
    deadline = time.monotonic() + DAEMON_SECONDS
    while has_owner(location.data):
        try:
            return call_cluster(location, body)
        except Unreachable:
            should_wait = "--detach" in owner_command(location.data) and time.monotonic() < deadline
            if not should_wait and has_owner(location.data):
                raise
            time.sleep(RETRY_SECONDS)
    return back_up_offline(require_data_directory(location.data), path, with_files=with_files)


@click.command("restore")
@click.argument("file", metavar="FILE")
@click.argument("directory", metavar="DIR")
@click.option("--files", "only_files", is_flag=True, help="Only restore stored files that DIR is missing.")
@click.option("--keys", metavar="FILE", help="The keys.json of encrypted files or logs that you will copy into DIR.")
@click.option(
    "--assume-current",
    is_flag=True,
    envvar="GRAFT_RESTORE_ASSUME_CURRENT",
    show_envvar=True,
    help="Nothing ran or was revoked after the backup: make no step uncertain, and pause nothing.",
)
@stopped_at_option("GRAFT_RESTORE_STOPPED_AT", "The default is now.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def restore(
    file: str, directory: str, only_files: bool, keys: str | None, assume_current: bool, stopped_at: int, as_json: bool
) -> int:
    """Restore the backup FILE to the data directory DIR, which must be empty or absent.

    The directory becomes the first member of a new cluster, with all the old runs. `graft serve` continues unfinished
    runs immediately, whereas `graft run` leaves them for `graft resume`. Shut the old cluster down permanently first,
    or both will run the same steps.

    Runs may have advanced after the backup. As after a forced failover, their remaining `once` steps are therefore
    uncertain. Async runs, DAG runs that could undo a step, schedules and triggers are paused. `graft inbox` lists what
    needs a decision. Runs whose start delay has not ended are spared. Sessions end, and API tokens are suspended.

    With --files, restore only the stored files that are missing or corrupt in an existing DIR (see `graft doctor`),
    which may be in use. Exits with 1 if any are still missing.
    """
    from graft.member.server.restore import restore, restore_files

    _check_is_path(file, hint="download the backup, then restore that file")
    _check_is_path(directory, hint="name a directory on a local disk")
    if only_files and keys:
        raise UsageError("--keys cannot be combined with --files", hint="an existing directory keeps its keys")
    if only_files:
        count, missing = restore_files(Path(file), require_data_directory(directory))
        if as_json:
            out_json({"directory": directory, "files": count, "missing": missing})
        else:
            note(f"restored {_files(count)} to {directory}" + (f"; {file} lacks {missing} more" if missing else ""))
        return exit_codes.FAILED if missing else exit_codes.SUCCEEDED
    restored = restore(
        Path(file),
        Path(directory),
        Path(keys) if keys else None,
        is_current=assume_current,
        stopped_at=stopped_at,
        progress=ProgressNotes(),
    )
    if as_json:
        out_json(
            {"directory": directory, "runs": restored.runs, "log_index": restored.applied, "made_by": restored.made_by}
            | {"missing_files": restored.missing}
            | protection_fields(restored.protection)
        )
    else:
        _print_restored(restored, directory)
    if restored.missing and not restored.has_files and not keys and is_encrypted_backup(Path(file)):
        note("warning: to read encrypted files that you copy in, restore again with `--keys` and their keys.json")
    return exit_codes.FAILED if restored.is_damaged else exit_codes.SUCCEEDED


def _print_restored(restored: RestoreResult, directory: str) -> None:
    runs = counted(restored.runs, "run")
    note(f"restored {directory}: {runs}, as of log index {restored.applied} (written by {restored.made_by})")
    if restored.is_damaged:
        note(f"  the backup is damaged: {_files(restored.missing)} could not be restored; everything else was")
        note(f"  restore them from another backup with `graft restore OTHER_BACKUP {quote(directory)} --files`")
    elif restored.missing and restored.has_files:
        note(f"  without {_files(restored.missing)}, already missing at backup time: `graft doctor` lists them")
    elif restored.missing:
        note(f"  without {_files(restored.missing)}, which the backup excludes: `cp -a` them to {directory}/files")
    flags = f" --data {quote(directory)}"
    note(f"  `graft runs{flags}` lists them; `graft serve` on it starts the first member of a new cluster")
    note(OWNER_NOTE)
    if restored.protection is None:
        note("warning: any step that ran after the backup will run again, even a `once` step")
    else:
        note("Anything after the backup is lost. Keep the old cluster or directory stopped, along with its steps.")
        print_protection(restored.protection, flags)


def protection_fields(protection: Protection | None) -> dict[str, object]:
    return {"protected": protection is not None} | ({} if protection is None else attrs.asdict(protection))


def print_protection(protection: Protection, flags: str) -> None:
    if protection.delayed_runs:
        note(f"  {counted(protection.delayed_runs, 'delayed run')} cannot have started, and will run normally")
    if suspect_runs := protection.live_runs - protection.delayed_runs:
        runs = counted(suspect_runs, "unfinished run")
        note(f"  {runs}: the remaining `once` steps are uncertain, and need their `check` or `graft resolve`")
        note(f"  `graft runs --where suspect{flags}` also lists those that will reach such a step later")
        note("  lost approvals and signals must be repeated; the timeouts of their waits start again")
        note(f"  without a server, `graft resume RUN{flags}` continues a run")
    if protection.async_runs:
        runs = counted(protection.async_runs, "async run")
        note(f"  {runs} will pause before acting on a signal or request: see `graft choose-keys --help`")
    if protection.paused_runs:
        note(f"  paused {counted(protection.paused_runs, 'run')} whose steps may have been undone")
    if protection.paused_schedules or protection.paused_triggers:
        schedules = counted(protection.paused_schedules, "schedule")
        triggers = counted(protection.paused_triggers, "trigger")
        note(f"  paused {schedules} and {triggers} until `graft failover --resume{flags}`")
    if protection.suspended_tokens:
        note(f"  suspended {counted(protection.suspended_tokens, 'API token')}, which may have been revoked since")
        note(f"  review `graft token ls{flags}`, then revoke some and run `graft token resume --all{flags}`")
    if protection.paused_queues:
        note(f"  paused queues, which may have been resumed since: {', '.join(protection.paused_queues)}")
        note(f"  `graft queue ls{flags}` shows them, and `graft queue resume NAME{flags}` resumes one")
    note(f"  `graft inbox{flags}` lists what needs a decision; check every namespace")


def _files(count: int) -> str:
    return counted(count, "stored file")


@click.command("snapshot")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def snapshot(as_json: bool, location: Location) -> None:
    """Take a snapshot on the responding member. Members also do this automatically as their log grows.

    To download the state, use `graft backup FILE`.
    """
    print_change(call_cluster(location, lambda client: client.take_snapshot()), "took a snapshot", as_json=as_json)
