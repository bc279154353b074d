"""A project on disk, in which the real `graft` runs, and what can be observed of each command.

Each command is a fork of the tests' server, so that it shares no memory with the previous one and can be killed.
"""

from __future__ import annotations

import io
import json
import os
import shlex
import subprocess
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path

from graft.cli import main
from tests.reuse.histories import Command, Fault
from tests.support.forking import SCRIPT, start_forked
from tests.support.processes import marked
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

Files = dict[str, str]
"""The contents of the project's files, by name."""

PROBE = """\
#!/bin/sh
here=${0%/*}
echo "$1 $2" >> "$here/calls"
if test -e "$here/fault-$1-$2"; then
  echo "fault $2" >> "$here/calls"
  . "$here/fault-$1-$2"
fi
"""
FAULT_SCRIPTS = {
    "fail": "exit 1",
    "kill": 'until test -s "$here/pid"; do sleep 0.01; done; kill -9 $(cat "$here/pid"); exit 1',
}


@dataclass(frozen=True)
class Observation:
    """The effects of one command."""

    exit_code: int  # negative after a kill
    stdout: str
    stderr: str
    calls: list[tuple[str, str]]  # "run", "undo" or "fault", with the label of a task
    files_before: Files
    files_after: Files
    steps: dict[str, dict]  # the rows of `graft show` afterwards, by path

    def labels(self, kind: str) -> list[str]:
        return [label for call_kind, label in self.calls if call_kind == kind]


class Project:
    """A project in the empty directory `root`. `transcript` is a shell script that repeats what has been done to it."""

    def __init__(self, root: Path, files: Files) -> None:
        self._directory = root / "project"
        self._probe_directory = root / "bin"
        self.transcript = ['cd "$(mktemp -d)"; mkdir project bin versions; PATH=$PWD/bin:$PATH; cd project']
        for name in ("project", "bin", "versions"):
            (root / name).mkdir()
        for name, content in ({"../bin/probe": PROBE, "../versions/A": "A\n", "../versions/B": "B\n"} | files).items():
            (self._directory / name).write_text(content)
            self.transcript.append(f"cat > {name} <<'END'\n{content}END")
        self.run_script("chmod +x ../bin/probe")

    def run_script(self, script: str) -> None:
        self.transcript.append(script)
        subprocess.run(["sh", "-ec", script], cwd=self._directory, check=True)

    def run_command(self, command: Command) -> Observation:
        calls = self._probe_directory / "calls"
        calls.write_text("")
        files_before = self._read_files()
        if command.fault:
            self._arm(command.fault)
        result = self._run_graft(command)
        if command.fault:
            self.run_script("rm -f ../bin/fault-* ../bin/pid")
        return Observation(
            exit_code=result.returncode,
            stdout=result.stdout,
            stderr=result.stderr,
            calls=[tuple(line.split()) for line in calls.read_text().splitlines()],
            files_before=files_before,
            files_after=self._read_files(),
            steps=self._read_steps(command.run_id),
        )

    def _arm(self, fault: Fault) -> None:
        script = fault.script or FAULT_SCRIPTS[fault.kind]
        self.run_script(f"echo {shlex.quote(script)} > ../bin/fault-run-{fault.task.label}")

    def _run_graft(self, command: Command) -> subprocess.CompletedProcess:
        is_killed = command.fault is not None and command.fault.kind == "kill"
        inherited = {name: value for name, value in os.environ.items() if name not in ("CI", "GITHUB_ACTIONS")}
        path = f"{self._probe_directory}{os.pathsep}{os.environ['PATH']}"
        environment = inherited | {"PATH": path, "COLUMNS": "1000", "NO_COLOR": "1"} | command.variables
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with start_forked([SCRIPT, *command.arguments], cwd=self._directory, env=environment, **pipes) as process:
            try:
                if is_killed:
                    (self._probe_directory / "pid").write_text(str(process.pid))
                stdout, stderr = process.communicate(timeout=DEFAULT_TIMEOUT_SECONDS)
            finally:
                process.kill()
        if process.returncode < 0:
            # The steps of a killed run could otherwise write their files during the next action.
            until_sync(lambda: not marked(str(self._probe_directory)))

        words = [*(f"{name}={value}" for name, value in command.variables.items()), "graft", *command.arguments]
        suffix = " & echo $! > ../bin/pid; wait" if is_killed else ""
        self.transcript.append(f"{' '.join(words)}{suffix}  # exit code {process.returncode}")
        return subprocess.CompletedProcess(words, process.returncode, stdout, stderr)

    def _read_files(self) -> Files:
        return {file.name: file.read_text() for file in self._directory.iterdir() if file.is_file()}

    def _read_steps(self, run_id: str) -> dict[str, dict]:
        """Return the run's steps, or none if it was refused. This only reads, so it saves the cost of a fork."""
        with redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()):
            main(["show", run_id, "--all", "--json", "--data", str(self._directory / ".graft")])
        rows = map(json.loads, stdout.getvalue().splitlines())
        return {row["path"]: row for row in rows if row["type"] == "step"}
