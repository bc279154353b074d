"""`graft doctor` and `graft compact`: maintenance of a data directory."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from shlex import quote

import click

from graft.api import exit_codes
from graft.cli.commands.cluster.serve import config_sources
from graft.cli.render.terminal import note, out, out_json, warn
from graft.errors import InvalidConfig
from graft.platform.mounts import network_storage_warning
from graft.use_cases.cluster.checks import check_directory, check_isolation, unlock_directory
from graft.use_cases.connections.data_directory import has_owner, require_data_directory
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY
from graft.use_cases.flows.executors import diagnose_executors
from graft.utilities.safe_text import plain_text

MAX_SHOWN = 20

DAMAGED = "restore a backup, or restart this cluster member with an empty directory"
FILES_LOST = (
    "only stored files are affected: restore them with `graft restore BACKUP {} --files`, or recreate them with "
    "`graft retry RUN --from STEP`"
)
FILES_REPLICATED = "only stored files are affected: delete them, and this member will fetch them from its peers"


@click.command("doctor")
@click.argument("data", metavar="[DIR]", required=False, envvar="GRAFT_DATA", default=DEFAULT_DATA_DIRECTORY)
@click.option(
    "--config",
    "configs",
    multiple=True,
    metavar="FILE",
    help="The member's settings; may be repeated. (env var: GRAFT_CONFIG)",
)
@click.option("--accept", is_flag=True, help="If the check passes, skip it at the next start.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(data: str, configs: tuple[str, ...], accept: bool, as_json: bool) -> int:
    """Check every page, record and stored file in a data directory (default: .graft).

    The directory may be in use. Exits with 1 if there is corruption. This command repairs nothing: restore a backup, or
    recover from the other cluster members.

    After a failed sync or an unclean shutdown, Graft runs this check at start-up (in the background for a large
    directory). Use --accept to record a successful check now instead.

    It also checks the settings, libraries and programs of the current project's executors, without connecting to them.
    For a member, it warns if steps could reach its keys, its store or another namespace; give --config for a full
    check. Warnings do not affect the exit code.
    """
    executors = _check_executors()
    if executors and data == DEFAULT_DATA_DIRECTORY and not Path(data).exists():  # nothing has run yet
        if as_json:
            out_json({"executors": executors})
        return exit_codes.FAILED if any(executors.values()) else exit_codes.SUCCEEDED
    root = require_data_directory(data)
    if warning := network_storage_warning(root):
        note(f"warning: {warning}")
    configs = config_sources(configs)
    unlock_directory(root, configs)
    warnings = check_isolation(root, configs)
    for warning in warnings:
        note(plain_text(f"warning: {warning}"))
    report, files = check_directory(root)
    accepted = False
    if accept and not report.damages:  # Accepting makes the next start skip the check, which would hide the damage.
        accepted = _accept(data)
    if as_json:
        damages = [{"where": damage.where, "what": damage.what} for damage in report.damages]
        out_json(
            {"pages": report.pages, "records": report.records, "files": files.count}
            | {"seconds": round(report.seconds, 3), "damages": damages, "accepted": accepted}
            | ({"executors": executors} if executors else {})
            | ({"warnings": warnings} if warnings else {})
        )
    else:
        for damage in report.damages[:MAX_SHOWN]:
            out(plain_text(str(damage)))
        if len(report.damages) > MAX_SHOWN:
            out(f"… and {len(report.damages) - MAX_SHOWN} more")
        verdict = f"{len(report.damages)} damaged" if report.damages else "no problems found"
        read = f"{report.pages} pages, {report.records} records" + (f", {files.count} files" if files.count else "")
        note(f"{data}: {verdict} ({read}, {report.seconds:.1f} s)")
        if report.damages:
            lost = FILES_REPLICATED if files.is_replicated else FILES_LOST.format(quote(data))
            note(f"  {lost if report.damages == files.damages else DAMAGED}")
        elif accepted:
            note("  accepted: the next start will skip the check")
    return exit_codes.FAILED if report.damages or any(executors.values()) else exit_codes.SUCCEEDED


def _check_executors() -> dict[str, str]:
    """Report on the project's executors, and return their problems by name."""
    try:
        problems = diagnose_executors(Path())
    except (InvalidConfig, OSError) as error:  # the file may have nothing to do with Graft
        warn(f"executors were not checked: {error}")
        return {}
    for name, problem in problems.items():
        note(plain_text(f"executor {name}: {problem or 'no problems found'}"))
    return problems


def _accept(data: str) -> bool:
    """Mark the directory as clean by opening and closing it. Return False if it is in use."""
    if has_owner(data):
        note(f"{data} is in use, so there is nothing to accept")
        return False
    from graft.storage.store import open_store

    open_store(Path(data), inline_check_bytes=1 << 62).close()
    return True


@click.command("compact")
@click.argument("data", metavar="[DIR]", required=False, envvar="GRAFT_DATA", default=DEFAULT_DATA_DIRECTORY)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def compact(data: str, as_json: bool) -> None:
    """Reclaim the disk space of removed runs in a data directory (default: .graft).

    New runs reuse this space, so compact only to shrink the directory. It must not be in use: stop its member first,
    while the rest of the cluster keeps running. Compaction needs enough free space for a copy of the live data.
    """
    from graft.service.queries.run_index import IndexFailed, compact_index
    from graft.storage.batches import mebibytes
    from graft.storage.compaction import compact

    root = require_data_directory(data)
    done = compact(root)
    with suppress(IndexFailed):  # the index is derived data, and is rebuilt if corrupt
        compact_index(root)
    if as_json:
        out_json({"directory": data, "bytes_before": done.bytes_before, "bytes_now": done.bytes_now})
    else:
        note(f"{data}: compacted from {mebibytes(done.bytes_before)} to {mebibytes(done.bytes_now)}")
