"""The status display of `graft dev`."""

from __future__ import annotations

import shlex
import sys
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path

import trio
from rich.console import Console
from rich.live import Live
from rich.table import Table

from graft.cli.render.terminal import flush, is_terminal, out
from graft.use_cases.cluster.dev_cluster import (
    ELECTION_POLL_SECONDS,
    LEADER,
    POLL_SECONDS,
    MemberProcess,
    find_leader,
    write_leader_pid,
)


async def show_cluster(processes: list[MemberProcess], environment: Path, sign_in_url: str) -> None:
    """Show a live table on a terminal, or else print a line for each change."""
    directory = environment.parent
    out(f"in another terminal:  . {shlex.quote(str(environment))}")
    kill = f'kill -9 "$(cat {shlex.quote(str(directory / LEADER))})"'
    out(f"then, for example:     graft run flow.toml    graft member ls    {kill}")
    out(f"web UI (one-time link): {sign_in_url}")
    printed: dict[str, str] = {}
    live = Live(console=Console(markup=False, emoji=False), auto_refresh=False) if is_terminal(sys.stdout) else None
    around: AbstractContextManager[object] = nullcontext() if live is None else live
    with around:
        while True:
            if live is not None:
                live.update(table(processes, directory), refresh=True)
            with suppress(OSError):  # best effort: a full disk must not stop the cluster
                write_leader_pid(processes, directory)
            for process in processes:
                line = summary(process)
                if live is None and printed.get(process.name) != line:
                    printed[process.name] = line
                    out(line)
            flush()  # the output may be piped
            await trio.sleep(POLL_SECONDS if find_leader(processes) else ELECTION_POLL_SECONDS)


def summary(process: MemberProcess) -> str:
    status = process.status
    if process.pid is None:
        return f"{process.name}: down"
    if status is None:
        return f"{process.name}: pid {process.pid}, starting"
    leader = "" if status.role == "leader" else f", following {status.leader or 'no known leader'}"
    return f"{process.name}: pid {process.pid}, {process.address}, {status.role}{leader}"


def table(processes: list[MemberProcess], directory: Path) -> Table:
    grid = Table(title=f"graft dev in {directory}", title_justify="left", caption="Press Ctrl-C to stop")
    for column in ("member", "pid", "address", "role", "term", "log", "active runs"):
        grid.add_column(column, justify="right" if column in ("pid", "term", "log", "active runs") else "left")
    for process in processes:
        status = process.status
        pid = "" if process.pid is None else str(process.pid)
        if status is None:
            state = "down" if process.pid is None else "starting"
            grid.add_row(process.name, pid, process.address, state, "", "", "", style="red" if not pid else "yellow")
        else:
            role = status.role if status.has_quorum else f"{status.role}, no quorum"
            style = "bold green" if status.role == "leader" else None if status.has_quorum else "yellow"
            numbers = (str(status.term), str(status.applied), str(status.live_runs))
            grid.add_row(process.name, pid, process.address, role, *numbers, style=style)
    return grid
