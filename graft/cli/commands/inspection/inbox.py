"""`graft inbox`: list what needs attention."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote

import click

from graft import formatting
from graft.api.json_records import inbox_record
from graft.api.runs import APP_KINDS, UPGRADE_KIND, InboxItem
from graft.cli.options.location import location_options
from graft.cli.options.params import metavar
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read_or_stale
from graft.cli.render.activity import inbox_label, inbox_subject
from graft.cli.render.styles import Span, print_lines
from graft.cli.render.summary import parked_commands
from graft.cli.render.terminal import note, out_json
from graft.engine.driver.state.reason_formatting import display_reason, lacks_only_result
from graft.engine.suspects import MAY_HAVE_RUN
from graft.plan.app_problems import BLOCKED_SLOTS, NO_RELEASE, REFUSED_ROWS
from graft.plan.calls import KEY_CHOICES
from graft.plan.types import parse_type
from graft.platform.wall_clock import now_ms
from graft.statuses import MAY_BE_UNDONE, NEEDS_ITEM_KEYS, NEEDS_KEYS, POSSIBLE_EFFECT, UNUSED_RESULT
from graft.use_cases.connections.location import Location


@click.command("inbox")
@stale_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON Lines.")
@location_options
def command(stale: bool, as_json: bool, location: Location) -> None:
    """List approvals, uncertain steps, steps that gave up or have no worker, and paused or late runs, oldest first.

    Notices, such as that a step may have taken effect, stay after their run has ended, until it is dismissed.

    Schedules and triggers are listed while a restore or a forced failover keeps them paused, as are the signal waits
    of the runs that it affects. If the cluster accepts webhooks, all signal waits are listed with their URLs.
    """
    items = read_or_stale(location, lambda source: source.inbox(), stale=stale, quiet=as_json)
    if as_json:
        for item in items:
            out_json(inbox_record(item, stale=stale))
        return
    if not items:
        note(f"the inbox is empty; `graft runs --where failing --hooks{location.flags}` lists unresolved failures")
        return
    now = now_ms()
    for item in items:
        print_lines(lines(item, now, location))
    print_lines(_review_lines(items, location))


def _review_lines(items: Sequence[InboxItem], location: Location) -> Iterator[list[Span]]:
    """Yield the commands that act on many runs, if several await the review after a recovery."""
    paused = [item for item in items if item.kind == "paused"]
    without_keys = {item.run_id for item in paused if display_reason(NEEDS_KEYS) in item.ask}
    maybe_undone = {item.run_id for item in paused if display_reason(MAY_BE_UNDONE) in item.ask}
    uncertain = {item.run_id for item in items if item.kind == "doubt" and item.ask.endswith(MAY_HAVE_RUN.title)}
    count = len(without_keys | maybe_undone | uncertain)
    if count < 2:
        return
    commands = {}
    if without_keys:
        commands["choose-keys old --all"] = "if the lost messages are being repeated in their order; or else `new`"
    if maybe_undone:
        commands["unpause --reviewed"] = "needs a server; first cancel the runs whose steps were undone"
    if uncertain:
        commands["resolve --flow FLOW --did"] = "tasks that took effect and need no result: they will not run"
        commands["resolve --all --did-not"] = "last, if no other task took effect: they will run; flows need --flow"
    yield [(f"{count} runs await the review after a recovery. To decide for many at once:", "bold")]
    for text, purpose in commands.items():
        yield [(f"  graft {text}{location.flags}", ""), (f"    {purpose}", "dim")]


def lines(item: InboxItem, now: int, location: Location) -> Iterator[list[Span]]:
    """Render what an item waits for, followed by the commands that deal with it."""
    until = "" if item.until is None else f", until {formatting.timestamp(item.until)}"
    since = f"  {inbox_label(item)}, for {formatting.duration(max(0, now - item.since))}{until}"
    yield [(inbox_subject(item), "bold"), (since, "dim")]
    for text in (item.ask if item.kind == "approval" else display_reason(item.ask)).splitlines():
        yield [(f"  {text}", "yellow")]
    if item.by:
        yield [(f"  for {', '.join(item.by)}", "dim")]
    yield from _remedy_lines(item, location)


def _remedy_lines(item: InboxItem, location: Location) -> Iterator[list[Span]]:
    """Render the commands for an item. The first case that matches applies."""
    flags = location.flags
    target = quote(inbox_subject(item))
    if item.kind == "approval":
        form = "".join(f" --field {name}={_placeholder(type)}" for name, type in item.fields.items())
        yield [(f"  graft approve {target}{form}{flags}", "")]
    elif item.kind == "doubt":
        yield from _doubt_lines(item, target, flags)
    elif item.kind == POSSIBLE_EFFECT and item.path:
        yield [(f"  graft resolve {target} --did --result JSON{flags}", ""), ("    or --did-not", "dim")]
        yield [(f"  graft dismiss {quote(item.run_id)}{flags}", ""), ("    if the run will not be retried", "dim")]
    elif item.kind == UNUSED_RESULT and item.path:
        command = f"  graft retry {quote(item.run_id)} --from {quote(item.path)}{flags}"
        yield [(command, ""), ("    once the run has finished; uses the result without repeating the step", "dim")]
        yield [(f"  graft dismiss {quote(item.run_id)}{flags}", ""), ("    if the flow does not need it", "dim")]
    elif item.is_notice:  # after the two kinds of notice that offer more than dismissal
        yield [(f"  graft dismiss {quote(item.run_id)}{flags}", ""), ("    once you have dealt with it", "dim")]
    elif item.kind == "signal":
        if item.lost_signal:
            command = f"  graft signal {quote(item.run_id)} {quote(item.lost_signal)}{flags}"
            yield [(command, ""), ("    with its original payload", "dim")]
        if item.address:
            yield [(f"  curl -d '{{}}' {item.address}", "")]
    elif item.kind == "late":
        yield [(f"  graft show {target}{flags}", ""), ("    shows what it is doing", "dim")]
    elif item.kind == "unplaceable":
        yield [(f"  graft cancel {quote(item.run_id)}{flags}", ""), ("    if no suitable member will join", "dim")]
    elif item.kind == UPGRADE_KIND:
        yield [(f"  graft member finalize-upgrade{flags}", ""), ("    after a backup; it cannot be undone", "dim")]
    elif item.kind == REFUSED_ROWS:
        pass  # The remedy is in the app's database.
    elif item.kind in (*APP_KINDS, BLOCKED_SLOTS, NO_RELEASE):
        yield [(f"  graft status{flags}", ""), ("    shows the app's releases and workers", "dim")]
    elif item.kind == "exception":
        yield [(f"  graft retry {quote(item.run_id)}{flags}", "")]
        if item.message_path:
            command = f"  graft reject {quote(f'{item.run_id}/{item.message_path}')}{flags}"
            yield [(command, ""), ("    continue without the message that parked it", "dim")]
    elif item.parks_run:  # not a kind: it holds for `unreplayable` items, and for some `parked` ones
        for suggestion, purpose in parked_commands(item.run_id, flags):
            yield [(f"  {suggestion}", ""), (f"    {purpose}", "dim")]
    elif item.kind == "store_full":
        yield [(f"  graft status{flags}", "")]
        if not location.is_remote:  # only a server resumes the runs that an earlier process paused
            yield [(f"  graft resume {target}{flags}", ""), ("    once there is space", "dim")]
    elif item.kind == "invalid_schedule":
        yield [(f"  graft schedule ls --flow {target}{flags}", "")]
    elif item.kind in ("schedule", "trigger"):
        yield [(f"  graft failover --resume{flags}", "")]
    elif item.kind == "paused" and (display_reason(NEEDS_KEYS) in item.ask or NEEDS_ITEM_KEYS in item.ask):
        for keys in KEY_CHOICES:
            yield [(f"  graft choose-keys {keys} {target}{flags}", "")]
    elif item.kind in ("paused", "quarantined"):
        verb = "unpause" if item.kind == "paused" and location.is_remote else "resume"  # `unpause` needs a process
        yield [(f"  graft {verb} {target}{flags}", "")]
        yield [(f"  graft cancel {target}{flags}", "")]
    else:
        yield [(f"  graft retry {target}{flags}", "")]


def _doubt_lines(item: InboxItem, target: str, flags: str) -> Iterator[list[Span]]:
    """Render the command that resolves an uncertain step, with a result if the step returns one."""
    result = " --result JSON" if item.returns else ""
    alternative = [] if lacks_only_result(item.ask) else [("    or --did-not", "dim")]
    yield [(f"  graft resolve {target} --did{result}{flags}", ""), *alternative]
    if item.returns:
        expected = "null if it had none" if item.returns == "any" else f"of type {item.returns}"
        yield [(f"  JSON is the step's result, {expected}", "dim")]


def _placeholder(type_text: str) -> str:
    """Return a placeholder for a field's value, such as `INT` or its choices."""
    try:
        return quote(metavar(parse_type(type_text)))
    except ValueError:  # a type from a newer release
        return "VALUE"
