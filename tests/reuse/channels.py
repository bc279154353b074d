"""Steps that only `needs` orders, and that affect each other in ways which a trace of the project may not show.

Each step passes its value on through one *channel*, and its value spells out those that it has taken from its
ancestors, however distant. An edit changes either a step's value or only its key. The last runs revert edits.
"""

from __future__ import annotations

import json
import os
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from graft.platform import file_tracing
from tests.reuse.oracle import Violation
from tests.support.forking import SCRIPT, start_forked
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

RUNS = 10
REVERTS = 2
FILES = {
    "project": "out{n}",
    "outside": "../outside/out{n}",
    "ignored": "../home/.state/out{n}",
    "timestamp": "out{n}",  # Its readers look at it only if a stamp file is newer than their copy, as `make` does.
    "served": "out{n}",  # Its readers ask the server for it.
    "server": "",
}
"""The file of each channel."""

FUNCTIONS = """
import os, pathlib, socket

def ask(request):
    with socket.create_connection(("127.0.0.1", int(os.environ["PORT"]))) as connection:
        connection.sendall(f"{request}\\n".encode())
        return connection.makefile().readline().strip()

def read(name):
    return pathlib.Path(name).read_text().split()[0]
"""
ASK = 'ask() { exec 3<> "/dev/tcp/127.0.0.1/$PORT"; echo "$@" >&3; head -1 <&3; }'


@dataclass(eq=False)
class Step:
    number: int
    kind: str  # "command" or "function", which are cached, or "uncached"
    channel: str
    needs: list[Step] = field(default_factory=list)
    reads: list[Step] = field(default_factory=list)
    version: int = 0
    comment: int = 0

    @property
    def file(self) -> str:
        return FILES[self.channel].format(n=self.number)

    @property
    def ancestors(self) -> set[Step]:
        return set(self.needs).union(*(need.ancestors for need in self.needs))

    @property
    def value(self) -> str:
        return f"s{self.number}v{self.version}({','.join(source.value for source in self.reads)})"

    @property
    def connects(self) -> bool:
        return self.channel == "server" or any(source.channel in ("server", "served") for source in self.reads)

    @property
    def is_contained(self) -> bool:
        return self.kind == "command" and not self.connects and self.channel != "ignored"

    def render_command(self) -> str:
        n = self.number
        lines = [ASK] if self.connects else []
        inputs = []
        for source in self.reads:
            if source.channel == "timestamp":
                copy = f"copy{n}of{source.number}"
                # The key must not have the file's name, as it would not with a makefile.
                rebuild = f'cat "$(echo out){source.number}" > {copy}'
                lines.append(f"test {copy} -nt stamp{source.number} || {rebuild}")
                inputs.append(f"$(cat {copy})")
            elif source.channel in ("server", "served"):
                inputs.append(f"$(ask {source.channel} {source.number})")
            else:
                inputs.append(f'$(cat "$(echo {source.file[:-1]}){source.number}")')
        lines.append(f'value="s{n}$(head -1 in{n})({",".join(inputs)})"')
        if self.channel == "server":
            lines.append(f'ask put {n} "$value" > /dev/null')
        else:
            lines.append(f'echo "$value" > {self.file}')
        if self.channel == "timestamp":
            lines.append(f": > stamp{n}")
        return "\n".join([*lines, 'echo "$value"'])

    def render_function(self) -> str:
        n = self.number
        inputs = [
            f"ask('{source.channel} {source.number}')"
            if source.channel in ("server", "served")
            else f"read('{source.file}')"
            for source in self.reads
        ]
        lines = [f"value = 's{n}' + read('in{n}') + '(' + ','.join([{', '.join(inputs)}]) + ')'"]
        if self.channel == "server":
            lines.append(f"ask('put {n} ' + value)")
        else:
            lines.append(f"pathlib.Path('{self.file}').write_text(value)")
        if self.channel == "timestamp":
            lines.append(f"pathlib.Path('stamp{n}').write_text('')")
        return "\n    ".join([f"\ndef step{n}():", *lines, "return value\n"])

    def render_node(self) -> str:
        n = self.number
        lines = [f"[nodes.step{n}]", f"needs = {[f'step{need.number}' for need in self.needs]}"]
        if self.kind == "function":
            lines.append(f'python = "steps:step{n}"')
        else:
            lines.append(f"run = {json.dumps(self.render_command())}")
        if self.kind != "uncached":
            # The server is a daemon of this user. Otherwise that gap would make its clients miss after any edit.
            inputs = f', "file:in{n}"' if self.connects else ""
            lines.append(f'cache = {{ ttl = "1d", key = ["inputs", "code"{inputs}] }}')
        return "\n".join([*lines, ""])


def generate_steps(rng: Random) -> list[Step]:
    # One unseen effect keeps the dependencies on all the steps before it, which would hide a fault with another.
    channels = ["project", rng.choice(sorted(FILES))]
    kinds = rng.choice([["command"], ["command"] * 4 + ["function", "uncached"]])
    steps: list[Step] = []
    for number in range(1, rng.randint(4, 6) + 1):
        step = Step(number, rng.choice(kinds), rng.choice(channels))
        if steps:
            step.needs = list(dict.fromkeys([rng.choice(steps[-2:]), rng.choice(steps)]))
            step.reads = [source for source in steps if source in step.ancestors and rng.random() < 0.5]
        if step.is_contained:  # The dot files of a home count only through the key of the step that writes them.
            step.reads = [source for source in step.reads if (source.kind, source.channel) != ("uncached", "ignored")]
        steps.append(step)
    return steps


def check_channel_seed(seed: int, root: Path) -> int:
    """Run a seed in the empty directory `root`, and return the number of runs that were checked. Raises Violation."""
    rng = Random(seed)
    steps = generate_steps(rng)
    project = root / "project"
    for name in ("project", "outside", "home/.state"):
        (root / name).mkdir(parents=True)
    outputs = "".join(f'outputs.step{step.number} = "${{ step{step.number}.out }}"\n' for step in steps)
    flow = outputs + "".join(step.render_node() for step in steps)
    functions = FUNCTIONS + "".join(step.render_function() for step in steps if step.kind == "function")
    (project / "flow.toml").write_text(flow)
    (project / "steps.py").write_text(functions)

    history = []
    earlier: list[tuple[Step, int, int]] = []
    edited = steps
    with _serve(project) as port:
        for run in range(RUNS):
            values = {step: step.value for step in steps}
            # A step that has just rerun may have found nothing to do, so what it reads is often edited next.
            sources = edited[-1].reads if rng.random() < 0.6 else []
            edited = [rng.choice(sources or steps)] if run else steps
            is_revert = run >= RUNS - REVERTS
            if is_revert:
                step, version, comment = earlier.pop()
                step.version = version
                step.comment = comment
                edited = [step]
            for step in edited:
                if not is_revert:
                    earlier.append((step, step.version, step.comment))
                    step.comment += 1
                    step.version += rng.random() < 0.7
                (project / f"in{step.number}").write_text(f"v{step.version}\n{step.comment}\n")
                history.append(f"before run {run + 1}, in{step.number} becomes v{step.version} {step.comment}")
            try:
                _check_run(steps, set(edited), values, _run_graft(project, port))
            except Violation as violation:
                violation.add_note(f"    in run {run + 1} of a flow with channels")
                violation.add_note("\n".join([flow, functions, *history]))
                raise
    return RUNS


def _check_run(steps: list[Step], edited: set[Step], earlier: dict[Step, str], events: list[dict]) -> None:
    hits = {event.get("path") for event in events if "taken from" in (event.get("reason") or "")}
    is_traced = os.environ.get("GRAFT_OBSERVE") != "off" and not file_tracing.find_obstacle()
    for step in steps:
        name = f"step{step.number}"
        if (actual := events[-1]["outputs"][name]) != step.value:
            raise Violation("wrong result", f"expected {name} to be {step.value}, got {actual}")
        unseen = [other for other in step.ancestors if not other.is_contained]
        causes = {step, *unseen}.union(*(other.ancestors for other in unseen))
        is_unaffected = step.value == earlier[step] and not causes & edited
        reads_stamps = any(source.channel == "timestamp" for source in step.reads)
        if is_traced and step.is_contained and is_unaffected and not reads_stamps and name not in hits:
            raise Violation("needless rerun", f"{name} missed the cache")


def _run_graft(project: Path, port: int) -> list[dict]:
    environment = os.environ | {"HOME": str(project.parent / "home"), "PORT": str(port)}
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with start_forked([SCRIPT, "run", "flow.toml", "--json"], cwd=project, env=environment, **pipes) as process:
        try:
            stdout, stderr = process.communicate(timeout=DEFAULT_TIMEOUT_SECONDS)
        finally:
            process.kill()
    if process.returncode:
        raise Violation("wrong exit code", f"got {process.returncode}: {stdout[-1000:]}{stderr}")
    return [json.loads(line) for line in stdout.splitlines()]


@contextmanager
def _serve(project: Path) -> Iterator[int]:
    """Run a server on loopback that stores values and serves the project's files, and yield its port."""
    stored = {}

    class Handler(socketserver.StreamRequestHandler):
        timeout = DEFAULT_TIMEOUT_SECONDS

        def handle(self) -> None:
            verb, number, *value = self.rfile.readline().decode().split()
            if verb == "put":
                stored[number] = value[0]
            response = (project / f"out{number}").read_text().strip() if verb == "served" else stored[number]
            self.wfile.write(f"{response}\n".encode())

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
