"""Mutation testing: `python -m tests.mutation [--room engine] [--sample 60 --seed N] [--jobs 2] [--only TEXT]`.

Each mutant runs in a fork of one pytest process that has already collected the tests. The tests that cover the mutated
function run in order of previous kills, until one fails. A survivor either reveals a missing test or is equivalent, and
then belongs in `equivalents.toml` with a reason. Examples are deterministic, so survivors are reproducible.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import resource
import signal
import sys
import time
import tomllib
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from tests.mutation.mutants import Mutant, find_mutants

ROOT = Path(__file__).resolve().parents[2]
EQUIVALENTS = Path(__file__).with_name("equivalents.toml")
NOT_RUN = ["test_planted_bugs.py"]  # these tests expect failures
MEMORY = 4 << 30
SURVIVED, KILLED = 0, 1


class Hunt:
    """A pytest plugin that replaces the test loop."""

    def __init__(self, mutants: list[Mutant], jobs: int) -> None:
        self.mutants, self.jobs = mutants, jobs
        self.survivors: list[Mutant] = []
        self.seconds: dict[str, float] = {}  # CPU time by test
        self.entered: dict[str, set[str]] = {}  # by test: "file function"
        self.kills: Counter[str] = Counter()  # kills by test

    def pytest_sessionstart(self) -> None:
        from hypothesis import Phase, settings  # imported late so that pytest can rewrite its assertions

        calm = [Phase.explicit, Phase.generate]
        settings.register_profile("mutation", settings(), derandomize=True, database=None, phases=calm)
        settings.load_profile("mutation")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        session.items = [item for item in session.items if item.path.name not in NOT_RUN]
        self._measure(session)
        waiting, running = list(reversed(self.mutants)), dict[int, tuple[Mutant, int]]()
        while waiting or running:
            while waiting and len(running) < self.jobs:
                mutant = waiting.pop()
                child, answer = self._fork(lambda write, mutant=mutant: self._try(session, mutant, write))
                running[child] = (mutant, answer)
            child, status = os.wait()
            mutant, answer = running.pop(child)
            with os.fdopen(answer) as file:
                killer = file.read()
            self._judge(mutant, status, killer)
            tried = len(self.mutants) - len(waiting) - len(running)
            if tried % 50 == 0:
                print(f"{tried} of {len(self.mutants)} tried, {len(self.survivors)} survived", flush=True)
        return True

    def _judge(self, mutant: Mutant, status: int, killer: str) -> None:
        if os.waitstatus_to_exitcode(status) == SURVIVED:
            self.survivors.append(mutant)
            print(f"SURVIVED {mutant.path.name}:{mutant.line} {mutant.name}", flush=True)
        elif killer:
            self.kills[killer] += 1

    @staticmethod
    def _fork(work: Any) -> tuple[int, int]:
        """Run `work(write_fd)` in a child, and return its pid and the read end of the pipe."""
        read, write = os.pipe()
        child = os.fork()
        if child:
            os.close(write)
            return child, read
        code = KILLED
        try:
            null = os.open(os.devnull, os.O_RDWR)
            for stream in (0, 1, 2):
                os.dup2(null, stream)
            code = work(write)
        finally:
            os._exit(code)

    def _measure(self, session: pytest.Session) -> None:
        """Run the unmutated suite to record each test's duration and coverage."""
        child, answer = self._fork(lambda write: self._run_all(session, write))
        with os.fdopen(answer) as file:
            content = file.read()
        _, status = os.waitpid(child, 0)
        if os.waitstatus_to_exitcode(status) != SURVIVED:
            pytest.exit(f"the tests fail without a mutant: {content}", 1)
        for test, seconds, entered in json.loads(content):
            self.seconds[test], self.entered[test] = seconds, set(entered)
        print(f"{len(self.seconds)} tests, {sum(self.seconds.values()):.1f} s of CPU", flush=True)

    def _run_all(self, session: pytest.Session, write: int) -> int:
        measurements = []
        for item in session.items:
            started, entered = time.process_time(), set[str]()

            def note(frame: FrameType, event: str, _: object, entered: set[str] = entered) -> None:
                if event == "call":
                    entered.add(f"{frame.f_code.co_filename} {frame.f_code.co_qualname}")

            sys.setprofile(note)
            failed = not _passes(session, item)
            sys.setprofile(None)
            if failed:
                os.write(write, item.nodeid.encode())
                return KILLED
            ours = sorted(file_name for file_name in entered if file_name.startswith(f"{ROOT}/graft/"))
            measurements.append((item.nodeid, time.process_time() - started, ours))
        with os.fdopen(write, "w") as file:
            json.dump(measurements, file)
        return SURVIVED

    def _try(self, session: pytest.Session, mutant: Mutant, write: int) -> int:
        location = f"{mutant.path} {mutant.function}"
        items = [item for item in session.items if location in self.entered[item.nodeid]]
        if not items:
            return SURVIVED
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))
        mutant.apply()
        for item in sorted(items, key=lambda item: self.seconds[item.nodeid] / (1 + self.kills[item.nodeid])):
            # The signal kills a mutant that loops forever.
            signal.setitimer(signal.ITIMER_PROF, 2 + 3 * self.seconds[item.nodeid])
            if not _passes(session, item):
                os.write(write, item.nodeid.encode())
                return KILLED
        return SURVIVED


def _passes(session: pytest.Session, item: pytest.Item) -> bool:
    session.testsfailed = 0
    session.shouldfail = False
    session.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
    return not session.testsfailed


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation")
    parser.add_argument("--room", default="engine")
    parser.add_argument("--sample", type=int, help="so many mutants, drawn with the seed; all, if not given")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--only", default="", help="mutants whose name contains this text")
    options = parser.parse_args(arguments)
    files = sorted((ROOT / "graft" / options.room).glob("*.py"))
    every = [mutant for file in files for mutant in find_mutants(file, ROOT)]
    equivalents: dict[str, str] = tomllib.loads(EQUIVALENTS.read_text())
    package = f"graft/{options.room}/"
    if gone := sorted({name for name in equivalents if name.startswith(package)} - {mutant.name for mutant in every}):
        print("equivalents.toml names what is no mutant (any more):", *gone, sep="\n  ", file=sys.stderr)
        return 2
    mutants = [mutant for mutant in every if mutant.name not in equivalents and options.only in mutant.name]
    if options.sample is not None:
        mutants = random.Random(options.seed).sample(mutants, min(options.sample, len(mutants)))
    print(f"{len(every)} mutants, {len(every) - len(mutants)} of them equivalent or not asked for", flush=True)
    hunt = Hunt(mutants, options.jobs)
    quiet = ["-q", "-s", "--no-header", "-o", "faulthandler_timeout=0"]
    tests = ROOT / "tests" / options.room
    if code := pytest.main([*quiet, str(tests), f"--ignore={tests / 'driver'}"], plugins=[hunt]):
        return int(code)
    report(mutants, hunt.survivors)
    return int(bool(hunt.survivors))


def report(mutants: list[Mutant], survivors: list[Mutant]) -> None:
    tried = Counter(mutant.path.name for mutant in mutants)
    left = Counter(mutant.path.name for mutant in survivors)
    print(f"\n{'file':<16} mutants  survived")
    for name in sorted(tried):
        print(f"{name:<16} {tried[name]:>7}  {left[name]:>8}")
    print(f"{'all':<16} {len(mutants):>7}  {len(survivors):>8}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
