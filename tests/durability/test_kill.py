"""Recovery from `kill -9` at random times: recorded work is never repeated, and the result is unchanged.

The tests run `graft run`, then `graft resume` until the run finishes. Every step logs a line when it executes. A step
that the store shows as succeeded after a kill must never log again. `GRAFT_KILLS` sets the number of kills per flow.
"""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from graft.errors import StorageError, UnknownRun
from graft.service.queries.history import open_history
from tests.support.forking import start_forked
from tests.support.waiting import pause_sync, until_sync

KILLS = int(os.environ.get("GRAFT_KILLS", "12"))
BATCH, STUCK = 12, 4  # once-only payments per kill, and how many of them are certain to be interrupted

MODULE = """
import os, time

def _line(path, text):
    with open(path, "a") as file:
        file.write(text + "\\n")

async def link(log, name, value):
    _line(log, name)
    return value + 1

def square(log, value):
    _line(log, f"each[{value}]")
    return value * value
"""


def chain(length: int) -> str:
    lines = ['graft = 1\nname = "chain"\n[params.log]\ntype = "string"\n']
    for i in range(length):
        value = "0" if i == 0 else f'"${{ n{i - 1}.out }}"'
        lines.append(
            f'[nodes.n{i}]\npython = "killsteps:link"\n'
            f'with = {{ log = "${{ params.log }}", name = "n{i}", value = {value} }}\n'
        )
    lines.append(f'[outputs]\nresult = "${{ n{length - 1}.out }}"\n')
    return "\n".join(lines)


def wide(width: int) -> str:
    return f"""graft = 1
name = "wide"
[params.log]
type = "string"
[nodes.each]
for_each = "range({width})"
python = "killsteps:square"
with = {{ log = "${{ params.log }}", value = "${{ item }}" }}
[outputs]
result = "${{ each.out }}"
"""


def once(count: int) -> str:
    """Return a flow of once-only payments whose check consults the ledger.

    Each batch waits for the test to open it, so the run cannot outpace the kills. Its first payments take effect and
    then hang.
    """
    return f"""graft = 1
name = "once"
[params.log]
type = "string"
[nodes.pay]
for_each = "range({count})"
max_parallel = 8
run = '''
until test -e "open-$((N / {BATCH}))"; do sleep 0.05; done
echo "${{GRAFT_IDEMPOTENCY_KEY#victim:}}" >> "$LOG"
if test $((N % {BATCH})) -lt {STUCK}; then sleep 300; else sleep 0.1; fi
echo paid
'''
env = {{ LOG = "${{ params.log }}", N = "${{ item }}" }}
effect = "once"
check_delay = "0s"
[nodes.pay.check]
run = 'grep -qxF "${{GRAFT_IDEMPOTENCY_KEY#victim:}}" "$LOG" && echo paid'
env = {{ LOG = "${{ params.log }}" }}
[outputs]
result = "${{ pay.out }}"
"""


class Victim:
    """A run that is repeatedly killed and resumed, and its data directory."""

    def __init__(self, directory: Path, flow: str) -> None:
        directory.mkdir()
        self.directory, self.data, self.log = directory, directory / "data", directory / "log"
        (directory / "killsteps.py").write_text(MODULE)
        self.flow = directory / "flow.toml"
        self.flow.write_text(flow)
        self.recorded: set[str] = set()
        self.lines_when_recorded: Counter[str] = Counter()

    def command(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "graft", *words, "--data", str(self.data)]

    def begin(self) -> subprocess.Popen[bytes]:
        return self._start("run", str(self.flow), "--id", "victim", "--log", str(self.log))

    def resume(self) -> subprocess.Popen[bytes]:
        return self._start("resume", "victim")

    def _start(self, *words: str) -> subprocess.Popen[bytes]:
        return start_forked(
            self.command(*words),
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def lines(self) -> Counter[str]:
        return Counter(self.log.read_text().splitlines() if self.log.exists() else ())

    def read_status(self) -> str | None:
        """Read the store after a kill and return the run's status, or None if it was not recorded."""
        try:
            with open_history(self.data) as history:
                view = history.run_view("victim")
        except UnknownRun, StorageError:
            return None
        steps = [node for step in view.steps for node in (step, *step.children)]
        done = {step.path for step in steps if step.status == "succeeded" and not step.children}
        assert self.recorded <= done, "a recorded success is gone"
        self.recorded = done
        self.lines_when_recorded = Counter({path: count for path, count in self.lines().items() if path in done})
        return view.status

    def check(self) -> None:
        now = self.lines()
        again = {path for path in self.recorded if now[path] != self.lines_when_recorded[path]}
        assert not again, f"ran again after their success was recorded: {sorted(again)}"


def torment(tmp_path: Path, flow: str, expected: object, longest: float) -> None:
    rng = random.Random(20261122)
    kills = runs = 0
    while kills < KILLS:
        victim = Victim(tmp_path / str(runs), flow)
        runs += 1
        status, process = None, victim.begin()
        while status not in ("succeeded", "failed", "cancelled", "timed_out"):
            # After the last kill, let the run finish.
            try:
                output, _ = process.communicate(timeout=rng.uniform(0.05, longest) if kills < KILLS else 120)
                assert process.returncode == 0, output.decode()  # A refused resume would be repeated for ever.
            except subprocess.TimeoutExpired:
                process.kill()
                process.communicate()
                kills += process.returncode == -signal.SIGKILL  # It may have ended just before.
            victim.check()
            status = victim.read_status()
            if status is None or status == "running":
                process = victim.begin() if status is None else victim.resume()
        assert status == "succeeded"
        assert outputs(victim) == expected
        victim.check()
    print(f"{kills} kills over {runs} runs")


def outputs(victim: Victim) -> object:
    shown = subprocess.run(
        victim.command("show", "victim", "--json"), cwd=victim.directory, capture_output=True, check=True
    )
    return json.loads(shown.stdout.splitlines()[0])["outputs"]["result"]


@pytest.mark.slow
def test_a_chain_of_200_steps(tmp_path: Path) -> None:
    torment(tmp_path, chain(200), 200, 0.9)


@pytest.mark.release
def test_a_map_of_1000_items(tmp_path: Path) -> None:
    torment(tmp_path, wide(1000), [i * i for i in range(1000)], 0.9)


@pytest.mark.slow
def test_once_only_steps_take_effect_exactly_once(tmp_path: Path) -> None:
    """Each kill interrupts eight steps in different phases: before the effect, after it, or during the check."""
    count = BATCH * KILLS
    rng = random.Random(20261221)
    victim = Victim(tmp_path / "once", once(count))
    process = victim.begin()
    for batch in range(KILLS):
        (victim.directory / f"open-{batch}").touch()
        stuck = {f"pay[{batch * BATCH + offset}]" for offset in range(STUCK)}
        until_sync(lambda stuck=stuck: stuck <= victim.lines().keys())  # type: ignore[misc]
        pause_sync(rng.uniform(0, 0.12))
        process.kill()
        process.communicate()
        victim.check()
        process = victim.resume()
    process.communicate()
    assert victim.read_status() == "succeeded"
    assert outputs(victim) == ["paid"] * count
    assert set(victim.lines().values()) == {1}
    with open_history(victim.data) as history:
        doubts = sum(event.what == "uncertain" for event in history.events("victim"))
    assert doubts >= STUCK * KILLS
