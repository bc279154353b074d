"""Nodes that are wider than their slots, so that queued steps are checked in bulk.

Three copies of a project get the same edits. One is built by the shell, and has the expected results. Graft builds the
others, of which one loses its receipts before each run. Their steps must have the same verdicts, for the same reasons.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests.reuse.oracle import Violation
from tests.support.forking import SCRIPT, start_forked

RUNS = 9
DEFAULT_SLOTS = 32
SETUP = """
mkdir raw parts bin out a a/b c c/b; for n in $(seq 0 39); do echo $n > raw/$n; done
echo common > pointer; echo 1 > common; echo 1 > hidden; echo 1 > note; echo x > parts/a.txt
echo 2 > a/note; echo 3 > c/note; echo 1 > a/b/file; echo 1 > c/b/file; ln -s a/b link
echo 'cat note' > tool; echo 'cat "$(echo hid)den"' > script.sh
echo settings.sh > settings; echo 'echo "$PARTITION_KEY"' > settings.sh
printf 'try:\\n import local\\n print(local.x)\\nexcept ImportError:\\n print(0)\\n' > job.py
"""
# Each command has the edits that concern it. An edit switches between two versions, or sets a variable.
COMMANDS = {
    'cat "$(cat pointer)"': ["echo 2 > common | echo 1 > common", "echo note > pointer | echo common > pointer"],
    "python3 -SB job.py": ["echo 'x = 1' > local.py | rm local.py"],
    "sh script.sh": ["echo 2 > hidden | echo 1 > hidden", "echo 'cat note' >> script.sh | sed -i 2d script.sh"],
    "cd sub 2>/dev/null || true; cat note": ["mkdir sub; echo 4 > sub/note | rm -r sub"],
    "cat parts/*.txt": ["echo y > parts/b.txt | rm parts/b.txt"],
    "grep -r x parts | sort": ["mkdir parts/d; echo x > parts/d/c | rm -r parts/d"],
    "cat link/../note link/file": ["ln -sfn c/b link | ln -sfn a/b link"],
    "cat tool": ["chmod +x tool | chmod -x tool", "echo 5 > note | echo 1 > note"],
    "wc -c hidden": ["printf '#!/bin/sh\\necho own\\n' > bin/wc; chmod +x bin/wc | rm bin/wc"],
    'cat "$PICK"': ["PICK=note | PICK=common", "echo 2 > common | echo 1 > common"],
    'sh "$(cat settings)"': ["PARTITION_KEY=west | PARTITION_KEY=east"],
}
COMMON_EDITS = [
    "echo new > raw/{n} | echo {n} > raw/{n}",
    "cp -p raw/{n} time; tr 0-9 1-90 < time > raw/{n}; touch -r time raw/{n}; rm time | echo {n} > raw/{n}",
    "rm -f out/{n} | echo junk > out/{n}",
    "touch raw/* | true",
    "GITHUB_RUN_ID=2 | GITHUB_RUN_ID=3",
]


@dataclass(frozen=True)
class WideFlow:
    commands: list[str]  # by the variable N
    is_map: bool
    output: str  # "", "redirected" or "declared"
    options: list[str]
    edits: list[str]

    def render(self) -> str:
        def node(name: str, command: str, number: str) -> str:
            declared = f'output = "file"\noutput_path = "out/{number}"\n' if self.output == "declared" else ""
            return f'[nodes.{name}]\nrun = {json.dumps(command)}\nenv.N = "{number}"\ncache = "1d"\n{declared}'

        if self.is_map:
            nodes = node("wide", self.commands[0], "${ item }") + f'for_each = "${{ range({len(self.commands)}) }}"\n'
            return 'outputs.all = "${ wide.out }"\n' + nodes
        results = ", ".join(f"n{number}.out" for number in range(len(self.commands)))
        nodes = "".join(node(f"n{number}", command, str(number)) for number, command in enumerate(self.commands))
        return f'outputs.all = "${{ [{results}] }}"\n{nodes}'


def generate_wide_flow(rng: Random) -> WideFlow:
    slots = rng.choice([2, 2, 3, DEFAULT_SLOTS])
    width = slots + 8
    is_map = rng.random() < 0.5
    chosen = rng.sample(sorted(COMMANDS), 2 if is_map else 4)
    output = rng.choice(["", "redirected", "declared"])
    if os.environ.get("GRAFT_OBSERVE") == "off" and not is_map:
        output = ""  # Whether a step with a gap misses would depend on how far the others have got with their files.
    bodies = [f"({chosen[0]}); ({chosen[1]})" if is_map else f"({rng.choice(chosen)})" for _ in range(width)]
    commands = [f'(cat "raw/$N"; {body})' + (' > "out/$N"' if output else "") for body in bodies]
    edits = [edit for command in chosen for edit in COMMANDS[command]]
    edits += (edit.format(n=rng.randrange(width)) for edit in rng.sample(COMMON_EDITS, 3))
    options = [] if slots == DEFAULT_SLOTS else ["-j", str(slots)]
    return WideFlow(commands, is_map, output, options, list(dict.fromkeys(edits)))


def check_wide_seed(seed: int, root: Path) -> int:
    """Run a seed in the empty directory `root`, and return the number of runs that were checked. Raises Violation."""
    rng = Random(seed)
    flow = generate_wide_flow(rng)
    copies = [root / name / "project" for name in ("shell", "receipts", "ordinary")]
    for directory in copies:
        directory.mkdir(parents=True)
        (directory / "flow.toml").write_text(flow.render())
    variables = {"PICK": "common", "PARTITION_KEY": "east"}
    history = []
    applied: set[str] = set()
    for number in range(RUNS):
        scripts = [SETUP] if number == 0 else []
        for edit in rng.sample(flow.edits, rng.choice([0, 1, 1, 2]) if number else 0):
            scripts.append(edit.split(" | ")[edit in applied])
            applied ^= {edit}
        for script in scripts:
            history.append(script)
            if assignment := re.fullmatch(r"(\w+)=(\w+)", script):
                variables[assignment[1]] = assignment[2]
                continue
            for directory in copies:
                subprocess.run(["sh", "-ec", script], cwd=directory, check=True)
        history.append(shlex.join(["graft", "run", "flow.toml", *flow.options]))
        try:
            _check_run(flow, copies, variables)
        except Violation as violation:
            violation.add_note(f"    in run {number + 1} of a wide flow")
            violation.add_note("\n".join([flow.render(), *history]))
            raise
    return RUNS


def _check_run(flow: WideFlow, copies: list[Path], variables: dict[str, str]) -> None:
    shell, with_receipts, ordinary = copies
    expected = []
    for number, command in enumerate(flow.commands):
        environment = _environment(shell, variables | {"N": str(number)})
        process = subprocess.run(["sh", "-c", command], cwd=shell, env=environment, capture_output=True, text=True)
        expected.append(process.stdout.rstrip("\n"))
    if flow.output:
        expected = _read_outputs(flow, shell)
    shutil.rmtree(ordinary / ".graft/cache/receipts", ignore_errors=True)
    verdicts = []
    for directory in (with_receipts, ordinary):
        results, reasons = _run_graft(flow, directory, variables)
        verdicts.append(reasons)
        actual = _read_outputs(flow, directory) if flow.output else results
        if actual != expected:
            raise Violation("wrong result", f"in the copy {directory.parent.name}: expected {expected}, got {actual}")
    if differences := sorted(verdicts[0].items() ^ verdicts[1].items()):
        raise Violation("different verdict", f"with and without receipts: {differences}")


def _environment(directory: Path, variables: dict[str, str]) -> dict[str, str]:
    return os.environ | variables | {"PATH": f"{directory}/bin:/usr/bin:/bin"}


def _read_outputs(flow: WideFlow, directory: Path) -> list[str | None]:
    files = (directory / f"out/{number}" for number in range(len(flow.commands)))
    return [file.read_text() if file.exists() else None for file in files]


def _run_graft(flow: WideFlow, directory: Path, variables: dict[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return the results of the steps, and their reasons without run ids and times."""
    command = [SCRIPT, "run", "flow.toml", "--json", *flow.options]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with start_forked(command, cwd=directory, env=_environment(directory, variables), **pipes) as process:
        stdout, stderr = process.communicate()
    if process.returncode:
        raise Violation("wrong exit code", f"got {process.returncode}: {stdout[-1000:]}{stderr}")
    events = [json.loads(line) for line in stdout.splitlines()]
    ended = (event for event in events if event.get("path") and "succeeded" in event.values())
    reasons = {event["path"]: re.sub(r"flow-\w+|\d+[sm] old", "", event.get("reason") or "") for event in ended}
    return events[-1]["outputs"]["all"], reasons
