"""A project on disk, in which the real `graft` runs, and what can be observed of each command.

Each command is a fork of the tests' server, so that it shares no memory with the previous one and can be killed.
"""

from __future__ import annotations

import io
import json
import os
import shlex
import subprocess
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path

from graft.cli import main
from tests.reuse.clean_runs import Files, read_files
from tests.reuse.flows import VARIABLE
from tests.reuse.histories import Command, Fault
from tests.support.forking import SCRIPT, start_forked
from tests.support.processes import marked
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

WAITING = 3  # The exit code of a run that waits for an approval also stands for one that is held at its gate.
UNCERTAIN = 7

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
    "hold": 'touch "$here/held"; while test -e "$here/held"; do sleep 0.01; done',
}
TRANSCRIPT_SUFFIXES = {
    "kill": " & echo $! > ../bin/pid; wait",
    "hold": " & until test -e ../bin/held; do sleep 0.1; done",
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
    """A project in `directory`, whose parent is empty. `transcript` is a shell script that repeats its history.

    Closing `cleanup` ends the commands that are still running.
    """

    def __init__(self, directory: Path, files: Files, cleanup: ExitStack) -> None:
        self._directory = directory
        self._probe_directory = directory.parent / "bin"
        self._hold_file = self._probe_directory / "held"
        self._cleanup = cleanup
        self._held: subprocess.Popen | None = None
        files = {"../bin/probe": PROBE, "../versions/A": "A\n", "../versions/B": "B\n"} | files
        directory.mkdir()
        self.transcript = ['cd "$(mktemp -d)"; root=$PWD; mkdir project; PATH=$root/bin:$PATH; cd project']
        self.run_script(f"mkdir -p {' '.join(sorted({str(Path(name).parent) for name in files}))}")
        for name, content in files.items():
            (directory / name).write_text(content)
            self.transcript.append(f"cat > {name} <<'END'\n{content}END")
        self.transcript.append(f'find . -type f -exec sed -i "s|{directory.parent}|$root|" {{}} +')
        self.run_script("chmod +x ../bin/probe")
        cleanup.callback(self._hold_file.unlink, missing_ok=True)

    def run_script(self, script: str) -> None:
        self.transcript.append(script)
        subprocess.run(["sh", "-ec", script], cwd=self._directory, check=True)

    def run_command(self, command: Command) -> Observation:
        calls = self._probe_directory / "calls"
        calls.write_text("")
        files_before = read_files(self._directory) | command.variables
        if command.fault:
            self._arm(command.fault)
        result = self._release() if command.verb == "release" else self._run_graft(command)
        if command.fault:
            self.run_script("rm -f ../bin/fault-* ../bin/pid")
        return Observation(
            exit_code=result.returncode,
            stdout=result.stdout,
            stderr=result.stderr,
            calls=[tuple(line.split()) for line in calls.read_text().splitlines()],
            files_before=files_before,
            files_after=read_files(self._directory) | command.variables,
            steps=self._read_steps(command.run_id),
        )

    def _arm(self, fault: Fault) -> None:
        script = fault.script or FAULT_SCRIPTS[fault.kind]
        self.run_script(f"echo {shlex.quote(script)} > ../bin/fault-run-{fault.label}")

    def _run_graft(self, command: Command) -> subprocess.CompletedProcess:
        kind = command.fault.kind if command.fault else ""
        inherited = {
            name: value for name, value in os.environ.items() if name not in ("CI", "GITHUB_ACTIONS", VARIABLE)
        }
        path = f"{self._probe_directory}{os.pathsep}{os.environ['PATH']}"
        environment = inherited | {"PATH": path, "COLUMNS": "1000", "NO_COLOR": "1"} | command.variables
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        process = start_forked([SCRIPT, *command.arguments], cwd=self._directory, env=environment, **pipes)
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        words = [*(f"{name}={value}" for name, value in command.variables.items()), "graft", *command.arguments]
        self.transcript.append(" ".join(words) + TRANSCRIPT_SUFFIXES.get(kind, ""))
        if kind == "kill":
            (self._probe_directory / "pid").write_text(str(process.pid))
        if kind == "hold":
            until_sync(lambda: self._hold_file.exists() or process.poll() is not None)
            if self._hold_file.exists():
                self._held = process
                return subprocess.CompletedProcess(words, WAITING, "", "")
        return self._wait(process)

    def _release(self) -> subprocess.CompletedProcess:
        self._hold_file.unlink()
        self.transcript.append("rm ../bin/held; wait")
        return self._wait(self._held)

    def _wait(self, process: subprocess.Popen) -> subprocess.CompletedProcess:
        stdout, stderr = process.communicate(timeout=DEFAULT_TIMEOUT_SECONDS)
        if process.returncode < 0:
            # The steps of a killed run could otherwise write their files during the next action.
            until_sync(lambda: not marked(str(self._probe_directory)))
        self.transcript[-1] += f"  # exit code {process.returncode}"
        return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)

    def _read_steps(self, run_id: str) -> dict[str, dict]:
        """Return the run's steps, or none if it was refused. This only reads, so it saves the cost of a fork."""
        with redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()):
            main(["show", run_id, "--all", "--json", "--data", str(self._directory / ".graft")])
        rows = map(json.loads, stdout.getvalue().splitlines())
        return {row["path"]: row for row in rows if row["type"] == "step"}
