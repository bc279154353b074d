"""`graft audit`: read and verify the replicated audit log."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import aclosing
from typing import BinaryIO, Final

import click

from graft import formatting
from graft.api import exit_codes
from graft.api.protocol import RunReader
from graft.cli.options.location import location_options
from graft.cli.read_session import read
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out, out_json
from graft.engine.records import CHAINS
from graft.errors import UsageError
from graft.observability.audit import EVENTS, OUTCOMES
from graft.use_cases.cluster.audit import Entry, Head, Verifier, export_lines, latest_entries, parse_checkpoint
from graft.use_cases.connections.location import Location

HEAD: Final = ("TIME", "USER", "NAMESPACE", "OUTCOME", "EVENT")
MAX_PROBLEMS: Final = 20


@click.group("audit")
def command() -> None:
    """List, export or verify the audit log.

    Members record changes, backups, logins and denied requests. These commands require the cluster's operator role.
    """


@command.command("ls")
@click.option("--user", metavar="NAME", help="Only entries with this identity.")
@click.option("--target", metavar="NAME", help="Only entries about this run, flow, schedule, queue or member.")
@click.option("--outcome", type=click.Choice(OUTCOMES), help="Only entries with this outcome.")
@click.option("--chain", type=click.Choice(CHAINS), help="Only entries of this chain. Starts are in `traffic`.")
@click.option("-n", "--limit", type=click.IntRange(1), default=50, show_default=True, help="How many entries to list.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def show(
    user: str | None,
    target: str | None,
    outcome: str | None,
    chain: str | None,
    limit: int,
    as_json: bool,
    location: Location,
) -> None:
    """List the latest entries of all namespaces, oldest first."""

    def matches(entry: Entry) -> bool:
        is_about_target = target is None or target in entry["target"].split()
        return is_about_target and user in (None, entry["identity"]) and outcome in (None, entry["outcome"])

    chains = CHAINS if chain is None else (chain,)
    entries = read(location, lambda reader: latest_entries(reader, matches, limit, chains))
    if as_json:
        for entry in entries:
            out_json(entry)
    elif entries:
        print_table(HEAD, [_row(entry) for entry in entries], shrink_column=4)
    elif user or target or outcome or chain:
        note("no audit entry matches")
    else:
        note("there are no audit entries; only `graft serve` records them")
        note("an upgraded cluster lists them after `graft member finalize-upgrade`")


def _row(entry: Entry) -> list[Span]:
    event = f"{entry['text']} {'' if entry['reason'] in EVENTS else entry['target']}".strip()  # an event names it
    cells = (entry["identity"] or entry["address"], entry["namespace"], entry["outcome"], event)
    escaped = (cell if cell.isprintable() else repr(cell) for cell in cells)  # a client must not forge a row
    return [(formatting.timestamp(round(entry["at"] * 1000)), "dim"), *((cell or "-", "") for cell in escaped)]


@command.command("export")
@click.option("--checkpoint", is_flag=True, help="Print only the checkpoint.")
@location_options
def export(checkpoint: bool, location: Location) -> None:
    """Print all entries as JSON Lines, followed by a checkpoint. Store the output outside the cluster."""
    _read_lines(location, lambda line: sys.stdout.buffer.write(line + b"\n"), with_entries=not checkpoint)
    sys.stdout.buffer.flush()


def _read_lines(location: Location, consume: Callable[[bytes], object], *, with_entries: bool = True) -> None:
    async def body(reader: RunReader) -> None:
        async with aclosing(export_lines(reader, with_entries=with_entries)) as lines:
            async for line in lines:
                consume(line)

    read(location, body)


@command.command("verify")
@click.argument("file", type=click.File("rb"), required=False)
@click.option("--checkpoint", type=click.File("rb"), help="An earlier export or checkpoint to compare with.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@location_options
def verify(file: BinaryIO | None, checkpoint: BinaryIO | None, as_json: bool, location: Location) -> int:
    """Check the audit log, or an exported FILE, for modified and missing entries. Exits with 1 if there are any.

    Detecting that the log was truncated or rewritten with new hashes requires --checkpoint.
    """
    verifier = Verifier(None if checkpoint is None else _read_checkpoint(checkpoint))
    if file is None:
        _read_lines(location, verifier.add)
    for line in file or ():
        verifier.add(line)
    problems = verifier.finish()
    if as_json:
        out_json({"entries": verifier.entries, "problems": problems})
    elif problems:
        for problem in problems[:MAX_PROBLEMS]:
            out(problem)
        if len(problems) > MAX_PROBLEMS:
            note(f"--json lists all {len(problems)} problems")
    else:
        entries = "1 entry" if verifier.entries == 1 else f"{verifier.entries} entries"
        out(f"verified {entries} {'against the' if checkpoint else 'without a'} checkpoint")
    return exit_codes.FAILED if problems else exit_codes.SUCCEEDED


def _read_checkpoint(file: BinaryIO) -> Mapping[str, Head]:
    heads = parse_checkpoint(b"".join(deque((line for line in file if line.strip()), maxlen=1)))
    if heads is None:
        raise UsageError(f"{file.name} does not end with a checkpoint", hint="`graft audit export` writes one")
    return heads
