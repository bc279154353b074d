"""Variables that have other values in the process that holds a data directory.

A run that is given to the holder has the environment of that: without a word, `STAGE=prod graft run deploy.toml` would
deploy to where an earlier command was to.
"""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from graft.cli.looks import listed
from graft.cli.terminal import note
from graft.storage import LOCK, read_holder

OF_TERMINALS: Final = (
    *("_", "SHLVL", "PWD", "OLDPWD", "PS1", "COLUMNS", "LINES", "TERM*", "COLORTERM", "STY", "TMUX*", "VTE_*"),
    *("*SESSION*", "*WINDOW*", "SSH_*", "XDG_*", "DBUS_*", "GPG_TTY", "INVOCATION_ID", "JOURNAL_STREAM", "GRAFT_*"),
)
"""These differ from one terminal to the next, and mean nothing to a step."""


def warn_of_variables(data: str) -> None:
    if names := other_variables(data):
        note(f"an earlier command's process runs this, and its environment variables differ: {listed(names)}")
        note("  to use yours, wait until that process has ended, or name another directory with --data")


def other_variables(data: str) -> list[str]:
    """Their names, as far as the system tells them."""
    holder = read_holder(Path(data, LOCK))
    if holder is None or holder.host != os.uname().nodename:
        return []
    ours, theirs = _environment("self"), _environment(str(holder.pid))
    names = [os.fsdecode(name) for name in ours.keys() | theirs.keys() if ours.get(name) != theirs.get(name)]
    return sorted(name for name in names if theirs and not any(fnmatchcase(name, each) for each in OF_TERMINALS))


def _environment(process: str) -> dict[bytes, bytes]:
    """What a process began with; nothing if we may not know it."""
    try:
        pairs = Path("/proc", process, "environ").read_bytes().split(b"\0")
    except OSError:
        return {}
    return {name: value for name, _, value in (pair.partition(b"=") for pair in pairs if pair)}
