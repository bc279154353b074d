"""A simulated operator who unblocks waiting runs through the CLI."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path
from typing import Final

import trio
from attrs import define

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView
from graft.client.client import Client
from graft.errors import GraftError
from graft.statuses import FINAL, HOST_LOST, MAY_STILL_RUN
from tests.chaos.evidence import read_evidence
from tests.chaos.fleet import Fleet
from tests.support.forking import graft_command
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

LOST: Final = ("it lost its member", HOST_LOST)  # exceeded `max_lost`, which is expected under faults
FAULTS: Final = ("gave up", "internal")  # must never occur in this workload


@define
class Operator:
    """The operator of one run."""

    fleet: Fleet
    evidence_file: Path
    run_id: str
    # The latest command, followed by its exit code and output once it has ended.
    last_command: str = "none"

    async def finish(self, client: Client, deadline: float) -> RunView:
        """Unblock the run until it has finished. At `deadline`, raise AssertionError with the run's state."""
        with trio.move_on_at(deadline):
            while (run := await client.wait(self.run_id)).status not in FINAL:
                await self.attend(run)
            return run
        state = await self._describe_run(client)
        raise AssertionError(f"{self.run_id} did not finish in time: {state}\nlast command: {self.last_command}")

    async def attend(self, run: RunView) -> None:
        """Unblock the run, or raise AssertionError if it waits for an unexpected reason.

        A command may fail, because members may crash at any time. The caller polls the run again.
        """
        step = next((step for step in walk_steps(run.steps) if step.status == "uncertain"), None)
        waiting = run.waiting or ""
        if step is not None:
            await self._run_command("resolve", f"{run.run_id}/{step.path}", *self._find_answer(step))
        elif any(text in waiting for text in (*LOST, MAY_STILL_RUN)):  # an undo: a lost disk confirms nothing
            await self._run_command("retry", run.run_id)
        else:  # a full disk pauses runs, and other runs wait for their concurrency keys
            assert not any(fault in waiting for fault in FAULTS), f"{run.run_id} waits for a person: {waiting}"
            await trio.sleep(0.5)

    def _find_answer(self, step: StepView) -> tuple[str, ...]:
        """Return the flags of `graft resolve` that match the evidence."""
        key = f"{self.run_id}:{step.path}"
        if any(execution.key == key and execution.did is not None for execution in read_evidence(self.evidence_file)):
            # The steps return `bool`, so Graft refuses `--did` without a result.
            return ("--did", "--result", "true")
        return ("--did-not",)

    async def _run_command(self, *words: str) -> None:
        program = [*graft_command(), *words, "-q", *self.fleet.flags()]
        line = shlex.join(["graft", *words])
        # The deadline may interrupt the repetition of a refused command, so the previous output stays until it ends.
        if not self.last_command.startswith(f"`{line}`"):
            self.last_command = f"`{line}` has not ended"
        process = await trio.run_process(program, check=False, capture_stdout=True, stderr=subprocess.STDOUT)
        self.last_command = f"`{line}` exited with {process.returncode}:\n{process.stdout.decode()}"

    async def _describe_run(self, client: Client) -> str:
        try:
            with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
                run = await client.get(self.run_id)
        except (GraftError, trio.TooSlowError) as error:
            return f"its state is unknown ({error!r})"
        lines = [f"{run.status}, reason {run.reason!r}, waiting for {run.waiting!r}"]
        for step in walk_steps(run.steps):
            lines.append(f"  {step.path}: {step.status}, attempt {step.attempt} on {step.member!r}, {step.reason!r}")
        return "\n".join(lines)
