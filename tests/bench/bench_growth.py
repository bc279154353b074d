"""The CPU time of ordinary operations at a usual size, and at ten times that.

    python -m tests.bench.bench_growth [SCENARIO …] [--scale FACTOR]

Each time covers the command, its children and the members that serve it. The growth is the ratio of the two times after
subtracting the time at size 2, which is start-up. Linear work gives 10, and the exit code is 1 if any exceeds 15.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import resource
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from tests.bench.members import descendants, free_addresses
from tests.support.waiting import until_sync

FACTOR: Final = 10
MAX_GROWTH: Final = 15
PR_SET_CHILD_SUBREAPER: Final = 36
NOISE_SECONDS: Final = 0.25  # A smaller time beyond start-up counts as this much.

PROGRAM: Final = """
import sys

import graft
from graft import flow, task


@task
async def send(row: dict, subject: str) -> int:
    return row["id"]


@task
async def increment(number: int) -> int:
    return number + 1


@flow
def mail(rows: list[dict], subject: str = "News"):
    return send.map(rows, subject=subject)


@flow
async def mapping(count: int) -> int:
    return len(await increment.map(range(count), max_parallel=50))


@flow
async def counting(count: int) -> int:
    number = 0
    while number < count:
        number = await increment(number)
    return number


def run_mail(count):
    rows = [{"id": number, **{f"field{n}": f"value-{number}" for n in range(8)}} for number in range(count)]
    assert graft.run(mail, {"rows": rows}) == list(range(count))


def run_mapping(count):
    assert graft.run(mapping, {"count": count}) == count


def run_counting(count):
    assert graft.run(counting, {"count": count}) == count


def run_many(count):
    for _ in range(count):
        assert graft.run(counting, {"count": 1}) == 1
"""

STEPS: Final = """
async def same(x):
    return x


def write(x):
    with open(f"out-{x}", "w") as file:
        file.write("done")


def records(count):
    return [{"id": number, "text": "x" * 600} for number in range(count)]


def talk(count):
    for number in range(count):
        print("row", number, "x" * 50)
"""

# A session of an editor, which opens a flow and asks for its outline.
EDITOR: Final = """
import json, pathlib, subprocess, sys

file = pathlib.Path("flow.toml").absolute()
document = {"uri": file.as_uri(), "languageId": "toml", "version": 1, "text": file.read_text()}
messages = [
    {"id": 1, "method": "initialize", "params": {"capabilities": {}}},
    {"method": "textDocument/didOpen", "params": {"textDocument": document}},
    {"id": 2, "method": "textDocument/documentSymbol", "params": {"textDocument": document}},
    {"id": 3, "method": "shutdown"},
    {"method": "exit"},
]
bodies = [json.dumps({"jsonrpc": "2.0", **message}).encode() for message in messages]
session = b"".join(b"Content-Length: %d\\r\\n\\r\\n%s" % (len(body), body) for body in bodies)
assert b"selectionRange" in subprocess.check_output([sys.executable, "-m", "graft", "lsp"], input=session)
"""

Files = dict[str, str]


def flow(nodes: str) -> Files:
    return {"flow.toml": f"graft = 1\nname = 'growth'\n{nodes}"}


def mapped(name: str, size: int, argument: str) -> str:
    return f"""
[nodes.{name}]
for_each = "${{ range({size}) }}"
python = "steps:same"
with.x = "${{ {argument} }}"
"""


def one_map(size: int) -> Files:
    return flow(mapped("each", size, "item")) | {"new.toml": flow(mapped("each", size, "item + 1"))["flow.toml"]}


def two_maps(size: int) -> Files:
    return flow(mapped("first", size, "item") + mapped("second", size, "first.out[index]"))


def large_result(size: int) -> Files:
    return flow(
        f'nodes.all = {{ python = "steps:records", with.count = {size} }}' + mapped("ids", size, "all.out[index].id")
    )


def sub_flows(size: int) -> Files:
    inner = "graft = 1\nparams.x.type = 'int'\nnodes.a = { python = 'steps:same', with.x = '${ params.x }' }"
    outer = f'nodes.each = {{ for_each = "${{ range({size}) }}", flow = "inner.toml", with.x = "${{ item }}" }}'
    return flow(outer) | {"inner.toml": inner}


def loop(size: int) -> Files:
    repeat = f'{{ until = "index == {size - 1}", max = {size} }}'
    return flow(f'nodes.a = {{ python = "steps:same", with.x = "${{ index }}", repeat = {repeat} }}')


def chain(size: int) -> Files:
    nodes = (f'nodes.n{n} = {{ python = "steps:same", with.x = "${{ n{n - 1}.out }}" }}\n' for n in range(1, size))
    return flow("nodes.n0.value = 0\n" + "".join(nodes))


def wide(size: int) -> Files:
    files = flow("".join(f"[nodes.n{number}]\nvalue = {number}\n" for number in range(size)))
    return files | {"new.toml": files["flow.toml"] + "[nodes.added]\nvalue = 0\n", "editor.py": EDITOR}


def commands(size: int) -> Files:
    return flow(f'nodes.a = {{ for_each = "${{ range({size}) }}", run = "echo $N > out-$N", env.N = "${{ item }}" }}')


def writers(size: int) -> Files:
    return flow(mapped("each", size, "item").replace("steps:same", "steps:write"))


def long_log(size: int) -> Files:
    return flow(f'nodes.a = {{ python = "steps:talk", with.count = {size} }}')


def many_files(size: int) -> Files:
    # A server must not have them from an earlier measurement.
    return flow("nodes.a.run = 'ls data'") | {f"data/{number}": os.urandom(8).hex() for number in range(size)}


def rows(size: int) -> Files:
    table = [{"id": number, **{f"field{n}": f"value-{number}" for n in range(8)}} for number in range(size)]
    return {"params.json": json.dumps({"rows": table})}


def library(function: str) -> str:
    return f"python -c 'import program; program.{function}({{size}})'"


class Scenario(NamedTuple):
    """Commands that run in turn in a new project, by the names of their operations. One named "" only prepares."""

    size: int
    files: Callable[[int], Files]
    commands: dict[str, str]
    members: int = 0


RUN: Final = "graft run flow.toml --id {run} -q"
RUN_MAIL: Final = "graft run program.py:mail --params-file params.json -q"
UPGRADE: Final = "graft upgrade {run} --to new.toml"
TAIL: Final = "graft logs {run} -n 10"
SCENARIOS: Final = {
    "params": Scenario(200, rows, {"a map that reads a param": RUN_MAIL}),
    "results": Scenario(300, two_maps, {"a map that reads another": RUN}),
    "spilled": Scenario(300, large_result, {"a map that reads a large result": RUN}),
    "map": Scenario(
        200,
        one_map,
        {
            "run": RUN,
            "show": "graft show {run} --json",
            "events": "graft events {run}",
            "replay": "graft replay {run}",
            "sim": "graft sim flow.toml --seed 1",
            "retry": "graft retry {run} --from each",
            "upgrade": UPGRADE,
            "rm": "graft rm {run}",
        },
    ),
    "sub-flows": Scenario(200, sub_flows, {"a map of sub-flows": RUN}),
    "loop": Scenario(100, loop, {"run": RUN, "replay": "graft replay {run}"}),
    "chain": Scenario(100, chain, {"run": RUN, "sim": "graft sim flow.toml --seed 1"}),
    "nodes": Scenario(
        400,
        wide,
        {
            "check": "graft check flow.toml",
            "the editor's outline": "python editor.py",
            "run": RUN,
            "upgrade --plan": UPGRADE + " --plan",
            "upgrade": UPGRADE,
        },
    ),
    "commands": Scenario(100, commands, {"run": RUN}),
    "real": Scenario(40, writers, {"sim --real": "graft sim flow.toml --real --seed 1"}),
    "log": Scenario(30_000, long_log, {"run": RUN, "logs -n": TAIL}),
    "files": Scenario(200, many_files, {"deploy": "graft deploy flow.toml"}),
    "library": Scenario(
        200,
        lambda _: {},
        {
            "a map that reads a param": library("run_mail"),
            "an async map": library("run_mapping"),
            "an async loop": library("run_counting"),
        },
    ),
    "library-runs": Scenario(40, lambda _: {}, {"runs in turn": library("run_many")}),
    "server-params": Scenario(200, rows, {"a map that reads a param": RUN_MAIL}, members=1),
    "server-results": Scenario(300, two_maps, {"a map that reads another": RUN}, members=1),
    "server-loop": Scenario(100, loop, {"run": RUN}, members=1),
    "server-log": Scenario(30_000, long_log, {"": RUN, "logs -n": TAIL}, members=1),
    "server-files": Scenario(200, many_files, {"deploy": "graft deploy flow.toml"}, members=1),
    "cluster": Scenario(1000, one_map, {"a map on three members": RUN}, members=3),
}


@contextmanager
def open_members(count: int, directory: Path, variables: dict[str, str]) -> Iterator[None]:
    """Start a cluster, and add its addresses to `variables`."""
    addresses = {f"m{number}": address for number, address in enumerate(free_addresses(count))}
    with ExitStack() as stack:
        for name, address in addresses.items():
            command = [sys.executable, "-m", "graft", "serve", "--plaintext", "--stop-at-eof", f"--name={name}"]
            command += [f"--data={directory / name}", f"--listen={address}"]
            command += [f"--founder={founder}" for founder in addresses]
            command += [f"--peer={peer}" for peer in addresses.values()]
            log = stack.enter_context(open(directory / f"{name}.log", "wb"))
            stack.enter_context(subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stderr=log))
        if addresses:
            variables["GRAFT_SERVER"] = ",".join(addresses.values())
            status = [sys.executable, "-m", "graft", "runs"]
            until_sync(lambda: subprocess.run(status, env=variables, capture_output=True).returncode == 0)
        yield


def cpu_seconds() -> float:
    """Return the CPU time so far of all descendants: those that were waited for, and the others."""
    ticks = 0
    for pid in descendants(os.getpid()):
        with suppress(OSError):  # It has ended, and its parent's time includes it.
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) + ticks / os.sysconf("SC_CLK_TCK")


def measure(scenario: Scenario, size: int, top: Path, variables: dict[str, str]) -> list[float]:
    """Return the CPU time of each command, in a new project."""
    project = Path(tempfile.mkdtemp(dir=top, prefix="run"))
    for name, text in ({"program.py": PROGRAM, "steps.py": STEPS} | scenario.files(size)).items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(text)
    times = []
    for template in scenario.commands.values():
        program, *arguments = shlex.split(template.format(size=size, run=project.name))
        command = [sys.executable, *(["-m", "graft"] if program == "graft" else []), *arguments]
        before = cpu_seconds()
        done = subprocess.run(command, cwd=project, env=variables, input="", capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"`{template}` failed at size {size}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        times.append(cpu_seconds() - before)
    return times


def report(name: str, scenario: Scenario, size: int) -> list[float]:
    """Print a row for each operation of a scenario, and return their growth."""
    variables = {key: value for key, value in os.environ.items() if not key.startswith("GRAFT_")}
    with tempfile.TemporaryDirectory() as directory:
        top = Path(directory)
        with open_members(scenario.members, top, variables):
            # The first also compiles modules, and starts the worker hosts of members.
            _, *columns = [measure(scenario, count, top, variables) for count in (2, 2, size, FACTOR * size)]
    growths = []
    for operation, start_up, small, large in zip(scenario.commands, *columns, strict=True):
        if operation:
            growth = max(large - start_up, NOISE_SECONDS) / max(small - start_up, NOISE_SECONDS)
            growths.append(growth)
            label = f"{name}: {operation}"
            print(f"{label:45}{size:8,}{start_up:10.2f}{small:8.2f}{large:10.2f}{growth:8.1f}", flush=True)
    return growths


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"default: {', '.join(SCENARIOS)}")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the sizes by this")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"no scenario {', '.join(sorted(unknown))}; there are {', '.join(SCENARIOS)}")
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)  # so that processes which outlive their command still count
    print(f"{'CPU seconds':45}{'size':>8}{'start-up':>10}{'usual':>8}{'tenfold':>10}{'growth':>8}")
    growths = []
    for name in options.scenarios or SCENARIOS:
        scenario = SCENARIOS[name]
        growths += report(name, scenario, max(2, round(scenario.size * options.scale)))
    return 1 if max(growths) > MAX_GROWTH else 0


if __name__ == "__main__":
    sys.exit(main())
