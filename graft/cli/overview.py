"""The command table and the text of `graft --help`.

This module imports neither the commands nor Click, which would dominate the time that `graft --help` takes.
"""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterator, Mapping
from typing import Final

from graft.cli.render.terminal import width

COMPLETE_VAR = "_GRAFT_COMPLETE"  # set by the shell completion scripts
PURPOSE: Final = (
    "Graft runs workflows durably: after a crash, `graft resume` continues without repeating finished steps."
)
EPILOG: Final = "Run `graft COMMAND --help` for details, or `graft run FLOW --help` for a flow's parameters."
VERSION: Final = "Print the version."
OPTIONS: Final = {"--version": VERSION, "-h, --help": "Show this message and exit."}

SECTIONS: Final[dict[str, dict[str, str]]] = {
    "Run and manage flows": {
        "run": "Run a flow.",
        "resume": "Continue an interrupted run.",
        "retry": "Retry the failed steps of a run.",
        "upgrade": "Migrate a run to a changed flow.",
        "resolve": "Record whether an uncertain step took effect.",
        "approve": "Approve a waiting step.",
        "reject": "Reject a waiting step.",
        "signal": "Send a signal to a run.",
        "request": "Send a request to a run, and print its reply.",
        "cancel": "Cancel a run.",
        "dismiss": "Stop listing failed runs as failing.",
        "pause": "Stop starting new steps in a run.",
        "unpause": "Continue a paused run.",
        "choose-keys": "Choose idempotency keys for a restored run or a changed map.",
        "deploy": "Deploy a flow, so that it can be started by name.",
        "flows": "List, roll back or remove deployed flows.",
        "worker": "Run the flows and tasks of an app.",
        "release": "Show, ramp or roll back the releases of an app.",
    },
    "Inspect runs": {
        "top": "Monitor activity in the terminal.",
        "ui": "Monitor activity in a browser.",
        "runs": "List runs.",
        "show": "Show a run's steps, statuses and errors.",
        "logs": "Print the logs of a run.",
        "events": "Print the event history of a run.",
        "state": "Print the state that a run has published.",
        "stream": "Print what the steps of a run have emitted.",
        "artifacts": "List or download the artifacts of a run.",
        "inbox": "List what needs attention.",
        "replay": "Replay a run, optionally with different step outcomes.",
        "resources": "Show the usage of pools and concurrency keys.",
    },
    "Manage schedules, queues and stored data": {
        "schedule": "Manage schedules.",
        "backfill": "Run a flow for past times in its schedule.",
        "queue": "List, pause and resume the queues of apps.",
        "cache": "List or clear cached results.",
        "rm": "Remove finished runs.",
        "prune": "Remove old runs.",
    },
    "Write a flow": {
        "new": "Create a flow from a template.",
        "import": "Convert a crontab or a GitHub Actions workflow.",
        "check": "Check flows for errors.",
        "fmt": "Format flows.",
        "graph": "Draw the graph of a flow or a run.",
        "diff": "Compare two flows.",
        "export": "Convert a Python flow to TOML.",
        "test": "Run flow tests with mocked steps.",
        "nodes": "List installed node types.",
        "sim": "Simulate a flow on a cluster with injected faults.",
        "explain": "Explain an error code, a run or a step.",
        "schema": "Print the JSON Schema of flow files, for editors.",
        "lsp": "Run the language server for flow files.",
    },
    "Run a cluster": {
        "serve": "Run a cluster member.",
        "dev": "Run a local development cluster.",
        "status": "Show the state of a cluster.",
        "member": "Manage cluster members.",
        "audit": "List, export or verify the audit log.",
        "quota": "Show a namespace's usage and quotas.",
        "keys": "Show or rotate encryption keys.",
        "snapshot": "Take a snapshot on a member.",
        "backup": "Back up a cluster to a file.",
        "restore": "Restore a data directory from a backup.",
        "failover": "Move a cluster to its standby region.",
        "recover": "Rebuild a cluster from one member after losing quorum.",
        "doctor": "Check a data directory for corruption.",
        "compact": "Reclaim the disk space of removed runs.",
    },
    "Set up": {
        "config": "Show or validate a member's settings.",
        "certs": "Generate development certificates.",
        "token": "Create, list or revoke API tokens.",
        "completion": "Print a shell completion script.",
    },
}
COMMANDS: Final[dict[str, str]] = {name: about for section in SECTIONS.values() for name, about in section.items()}

# The help lists these first, in the order in which a new user needs them, and leaves them out of their sections.
EVERYDAY: Final = ("new", "run", "sim", "runs", "show", "logs", "ui", "resume", "retry", "cancel", "check")
FIRST_STEPS: Final = {
    "graft new demo": "write a flow file",
    "graft run demo/flow.toml": "run it",
    "graft sim demo/flow.toml": "simulate cluster failures, as in CI",
}

MIN_COLUMNS, MAX_COLUMNS = 50, 98
MARGIN: Final = "  "


def overview() -> str:
    """Return the text of `graft --help`, wrapped to the terminal width."""
    columns = min(max(width(sys.stdout, default=80) - len(MARGIN), MIN_COLUMNS), MAX_COLUMNS)
    lines = ["Usage: graft [OPTIONS] COMMAND [ARGS]...", "", *_paragraph(PURPOSE, columns)]
    lines += ["", "Get started:", *_first_steps(columns)]
    sections = {"Everyday commands": {name: COMMANDS[name] for name in EVERYDAY}}
    for title, commands in SECTIONS.items():
        sections[title] = {name: about for name, about in commands.items() if name not in EVERYDAY}
    for title, rows in {**sections, "Options": OPTIONS}.items():
        lines += ["", f"{title}:", *_list(rows, columns)]
    return "\n".join([*lines, "", *_paragraph(EPILOG, columns)])


def _paragraph(text: str, columns: int) -> list[str]:
    return textwrap.wrap(text, columns, initial_indent=MARGIN, subsequent_indent=MARGIN)


def _first_steps(columns: int) -> Iterator[str]:
    """Format the first commands, each with a shell comment that says what it does."""
    widest = max(map(len, FIRST_STEPS))
    for command, about in FIRST_STEPS.items():
        head = f"{MARGIN}$ {command:{widest}}{MARGIN}# "
        yield from textwrap.wrap(about, columns, initial_indent=head, subsequent_indent="# ".rjust(len(head)))


def _list(rows: Mapping[str, str], columns: int) -> Iterator[str]:
    """Format a two-column list of names and descriptions."""
    widest = max(map(len, COMMANDS))
    for name, about in rows.items():
        head = f"{MARGIN}{name:{widest}}{MARGIN}"
        yield from textwrap.wrap(about, columns, initial_indent=head, subsequent_indent=" " * len(head))
