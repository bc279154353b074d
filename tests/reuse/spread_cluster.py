"""Three members in this process, which place each step where a test says, and can be killed and restarted."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from graft.client import Client
from graft.engine import dispatch
from graft.engine.records import NONE
from tests.member.server.harness import Field, MemberClock
from tests.support.waiting import until

MEMBERS = "abc"

# Its working directory, a copy of the bundle, tells on which member a step really runs.
PROBE = """\
#!/bin/sh
root=${0%/bin/*}
member=$(pwd -P)
member=${member#"$root/"}
member=${member%%/*}
case $1 in
  audit) rm -rf "$root/seed/copy-$2"; cp -a . "$root/seed/copy-$2";;
  undo) exit;;
esac
echo "$2 $member" >> "$root/seed/calls"
if test -e "$root/seed/fault-$2"; then
  mv "$root/seed/fault-$2" "$root/seed/fault"
  . "$root/seed/fault"
fi
"""


class Cluster:
    """The members. `orders` has the node of each task of a run. Those take turns on them, as do attempts."""

    client: Client

    def __init__(self, root: Path, nursery: trio.Nursery, settings: Mapping[str, object]) -> None:
        self.root = root
        self.field = Field(root, MEMBERS)
        self.orders: dict[str, Sequence[str]] = {}
        self._nursery = nursery
        self._settings = {"engine.lease": "3s", **settings}
        self._processes = {}
        self._ended: dict[str, trio.Event] = {}

    def start(self, name: str) -> None:
        self._ended[name] = trio.Event()
        self._nursery.start_soon(self._serve, name)

    async def _serve(self, name: str) -> None:
        with trio.CancelScope() as self.field.scopes[name]:
            async with self.field.open(name, MEMBERS, **self._settings) as self._processes[name]:
                await trio.sleep_forever()
        self._ended[name].set()

    async def kill(self, name: str) -> None:
        del self._processes[name]
        self.field.scopes[name].cancel()
        await self._ended[name].wait()

    async def wait_for_all(self) -> None:
        def is_whole() -> bool:
            processes = self._processes.values()
            if len(processes) < len(MEMBERS) or not all(process.has_joined for process in processes):
                return False
            states = [process.member.host.engine.state for process in processes]
            if not all(state.meta.first_staying_run for state in states):
                return False
            return all(sum(member.live for member in state.members.values()) == len(MEMBERS) for state in states)

        await until(is_whole)

    def choose_member(self, state, run, step, line) -> str | None:
        """Return a step's member. Every replica gets the same answer, also when it replays its log."""
        order = self.orders.get(run.id, ())
        node = state.node_of(step).name
        if node not in order:
            return None
        item = 0 if state.scope_of(step).node == NONE else step.ordinal
        turn = (order.index(node) + item + step.token) % len(MEMBERS)
        eligible = state.placement.choice(line.requirements, state.members, state.meta.config).members
        return next(name for name in MEMBERS[turn:] + MEMBERS[:turn] if name in eligible)


@asynccontextmanager
async def open_cluster(root: Path, **settings: object) -> AsyncIterator[Cluster]:
    """Start a cluster in the empty directory `root`, whose path has no links."""
    (root / "bin").mkdir()
    (root / "bin/probe").write_text(PROBE)
    (root / "bin/probe").chmod(0o755)
    start_on = dispatch._start_on

    # Unlike `runs_on`, this also moves the attempts of one step.
    def start_in_turn(state, run, step, member, line, **options) -> None:
        start_on(state, run, step, cluster.choose_member(state, run, step, line) or member, line, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(root / "bin"), prepend=os.pathsep)
        patch.setattr("graft.member.server.process.SystemClock", MemberClock)
        patch.setattr("graft.member.server.process.boottime", MemberClock.boottime)
        patch.setattr(dispatch, "_start_on", start_in_turn)
        async with trio.open_nursery() as nursery:
            cluster = Cluster(root, nursery, settings)
            for name in MEMBERS:
                cluster.start(name)
            await cluster.wait_for_all()
            async with cluster.field.client() as cluster.client:
                yield cluster
            nursery.cancel_scope.cancel()
