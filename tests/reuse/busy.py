"""Generated flows that queue for three slots, and parked steps' remedies: `python -m tests.reuse.busy --fresh`."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from random import Random

import pytest
import trio

from graft.api.json_records import walk_steps
from graft.engine.scheduler import staying
from tests.reuse.busy_flows import Flow, Step, generate_flow
from tests.reuse.cluster_sweep import Mismatch, Sweep
from tests.reuse.spread_cluster import Cluster
from tests.support.forking import graft_command
from tests.support.waiting import until

# A member is killed and comes back at once or after the runs, or is drained until then.
MEMBER_FAULTS = ("restart", "outage", "drain")
# Each finished run repeats some of its steps.
REPEATS = ("retry --from", "run --from", "upgrade")
RUNS = 3
MAX_REMEDIES = 4
HOLD = 'echo $member > "$root/seed/held"; while test -e "$root/seed/fault"; do sleep 0.05; done\n'


class User:
    """The author of one flow, who runs it with the real CLI and follows the remedies of parked steps."""

    def __init__(self, cluster: Cluster, flow: Flow) -> None:
        self.flow = flow
        self.remedies: list[str] = []
        self.problem = ""
        self._cluster = cluster
        self._directory = cluster.root / "seed" / flow.name
        self._expected: object = None
        self._run_id = ""
        self._transcript: list[str] = []

    async def run_locally(self) -> None:
        directory = self._directory.with_suffix(".local")
        self.flow.write(directory)
        command = [*graft_command(), "run", "flow.toml", "--ephemeral", "-q"]
        process = await trio.run_process(command, cwd=directory, capture_stdout=True, capture_stderr=True)
        self._expected = json.loads(process.stdout)

    async def start_run(self, *options: str) -> None:
        self._run_id = f"{self.flow.name}-{len(self._transcript)}"
        await self._call("run", "flow.toml", "--id", self._run_id, *options)

    async def repeat(self, how: str, step: Step) -> None:
        # A new run cannot reuse the result of an anchor, and Graft then suggests a retry.
        has_anchor = any("affinity" in other.keys for other in self.flow.steps)
        if how == "retry --from" or (how == "run --from" and has_anchor):
            await self._call("retry", self._run_id, "--from", step.name)
        elif how == "run --from":
            await self.start_run("--from", step.name)
        else:
            step.keys["env.VERSION"] = "2"
            await self._call("upgrade", self._run_id, "--to", "flow.toml")

    async def _call(self, *arguments: str) -> None:
        """Save the flow, and run a command that waits for its run."""
        self.flow.write(self._directory)
        field = self._cluster.field
        options = [f"--server={','.join(field.address.values())}", f"--tls-ca={field.files.authority}"]
        options += [f"--tls-cert={field.files.certificate}", f"--tls-key={field.files.key}"]
        options += [] if arguments[0] == "cancel" else ["-q"]
        command = [*graft_command(), *arguments, *options]
        process = await trio.run_process(
            command, cwd=self._directory, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
        output = process.stdout.decode().partition("\n  graft ")[0]  # without the suggested commands
        self._transcript.append(f"$ graft {shlex.join(arguments)}\n{output}")
        if process.returncode == 2 and "$GRAFT_SCRATCH, which" in output and "--stale" not in arguments:
            self.remedies.append("--stale rerun")
            await self._call(*arguments, "--stale", "rerun")
        elif process.returncode not in (0, 1, 3):
            self._fail(f"the command exited with {process.returncode}")

    async def get_local_outputs(self) -> None:
        """Follow the remedies of parked steps until the run ends. It must then have the outputs of a local run."""
        for _ in range(MAX_REMEDIES + 1):
            if self.problem:
                return
            view = await self._cluster.client.wait(self._run_id)
            errors = [step.error for step in walk_steps(view.steps) if step.status == "waiting" and step.error]
            if errors:
                await self._follow([f"{error.title}; {error.detail}" for error in errors])
            elif view.status == "succeeded" and view.outputs == self._expected:
                return
            elif any("was not reverted" in warning for warning in view.file_warnings):
                # A repeated step has added its lines again to a file that a kept one shares, as it would locally.
                self.remedies.append("new run")
                await self.start_run()
            else:
                self._fail("a wrong result")
        if not self.problem:
            self._fail("the remedies do not work")

    async def _follow(self, messages: Sequence[str]) -> None:
        """Make all the advised edits and start a new run. If no message asks for that, run the first one's commands."""
        edits = [edit for message in dict.fromkeys(messages) if (edit := edit_flow(self.flow, message))]
        commands = re.findall("`graft ((?:retry|cancel) [^`]*)`", messages[0])
        if edits or ("start a new run" in messages[0] and not commands):
            self.remedies += edits or ["new run"]
            await self._cluster.client.cancel(self._run_id)
            await self.start_run()
        elif commands:
            commands = commands[:1] if "is back" in messages[0] else commands
            self.remedies.append("advised --from" if "--from" in commands[-1] else "plain retry")
            for command in commands:
                await self._call(*shlex.split(command))
                await self._cluster.client.wait(self._run_id)
        else:
            self._fail("a parked step without a remedy")

    def _fail(self, reason: str) -> None:
        flow = (self._directory / "flow.toml").read_text()
        stores = {step.name: step.store for step in self.flow.steps}
        self.problem = "\n".join([reason, *self._transcript, f"expected {self._expected}, from {stores} in", flow])


def edit_flow(flow: Flow, message: str) -> str:
    """Change a flow as a message says, and return the name of that remedy or ""."""
    words = re.findall(r"[\w$./]+", message)
    if "run them one after the other" in message:
        named = [step for step in flow.steps if step.name in words]
        for step in named:
            step.keys |= {"max_parallel": 1} if step.items else {}
        for earlier, later in pairwise(named):
            if not flow.waits_for(earlier, later):
                later.needs.add(earlier.name)
        return "one after the other"
    advice = re.search(r'give the others `affinity = "(\w+)"`|without `affinity`, with .* on (\w+),', message)
    if advice is None:
        return ""
    anchor = flow.step(advice[1] or advice[2])
    for step in flow.steps:
        uses_files = any(writer.store in words or writer is anchor for writer in (step, *step.reads))
        if not uses_files or flow.waits_for(anchor, step):
            continue
        if advice[1]:
            step.keys["affinity"] = anchor.name
        else:
            step.keys.pop("affinity", None)
            step.needs.add(anchor.name)
    if advice[1]:
        return "affinity"
    anchor.keys["max_parallel"] = 1
    return "max_parallel"


async def check_seed(cluster: Cluster, seed: int) -> list[str]:
    """Run a seed's flows at once. Return its fault and the remedies that were followed, or raise Mismatch."""
    rng = Random(seed)
    fault = rng.choice(MEMBER_FAULTS + REPEATS)
    is_kill = fault in ("restart", "outage")
    users = [User(cluster, generate_flow(rng, f"f{seed}-{n}", ignores_repeats=is_kill)) for n in range(RUNS)]
    targets = {user: rng.choice(user.flow.steps) for user in users}

    async def for_all(action: Callable[[User], Awaitable[None]]) -> None:
        async with trio.open_nursery() as nursery:
            for user in users:
                if not user.problem:
                    nursery.start_soon(action, user)

    await for_all(User.run_locally)
    with pytest.MonkeyPatch.context() as patch:
        # These queues are short. They would never outlast a stay that wrongly ends after a fixed time.
        patch.setattr(staying, "WAIT_MS", 50)
        patch.setattr(staying, "DATABASE_WAIT_MS", 50)
        if fault in MEMBER_FAULTS:
            victim = f"{users[0].flow.name}-{targets[users[0]].name}-0"
            await _disturb(cluster, fault, victim, lambda: for_all(User.start_run))
        else:
            await for_all(User.start_run)
            await for_all(User.get_local_outputs)
            await for_all(lambda user: user.repeat(fault, targets[user]))
        await for_all(User.get_local_outputs)
    if problems := [user.problem for user in users if user.problem]:
        raise Mismatch(f"{fault}: " + "\n\n".join(problems))
    return [fault, *(remedy for user in users for remedy in user.remedies)]


async def _disturb(cluster: Cluster, fault: str, victim: str, run_flows: Callable[[], Awaitable[None]]) -> None:
    """Run the flows, and kill or drain the member that starts the task `victim`. It is back when this returns."""
    directory = cluster.root / "seed"
    held = directory / "held"
    held.touch()
    (directory / f"fault-{victim}").write_text(HOLD)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_flows)
        await until(lambda: held.read_text() or not nursery.child_tasks)
        member = held.read_text().strip()
        if not member:  # The run has failed before that task.
            (directory / f"fault-{victim}").unlink()
            return
        await (cluster.client.drain(member) if fault == "drain" else cluster.kill(member))
        (directory / "fault").unlink()
        if fault == "restart":
            cluster.start(member)
    if fault == "outage":
        cluster.start(member)
    elif fault == "drain":
        await cluster.client.drain(member, undo=True)
    await cluster.wait_for_all()


sweep = Sweep(check_seed, **{"resources.total": 1})

if __name__ == "__main__":
    sys.exit(sweep.main("python -m tests.reuse.busy", __doc__))
