"""A file pipeline in Graft, an earlier release, Snakemake, doit and Make: `python -m tests.bench rebuilds`.

Each tool counts the lines of every file, and adds up the counts. Every result is checked. The figures are wall seconds:
of one first build, and the medians of the later runs. A tool that is not on PATH is skipped.
`python -m tests.bench.bench_rebuilds --help` lists the options.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.bench.trees import python_of
from tests.compatibility.releases import PREVIOUS

ROUNDS = int(os.environ.get("ROUNDS", "3"))
SUM = "cat out/* | awk '{ n += $1 } END { print n }' > total"
FLOW = f"""
nodes.names = {{ run = "ls raw", output = "lines" }}
nodes.total = {{ needs = ["count"], run = "{SUM}", cache = "30d" }}
[nodes.count]
for_each = "${{ names.out }}"
run = 'mkdir -p out; wc -l < "raw/$F" > "out/$F"'
env.F = "${{ item }}"
cache = "30d"
"""
NODE = 'nodes.n{0} = {{ run = "mkdir -p out; wc -l < raw/{0} > out/{0}", cache = "30d" }}\n'
SNAKEFILE = f"""
import os
rule total:
    input: expand("out/{{f}}", f=os.listdir("raw"))
    output: "total"
    shell: "{SUM.replace("{", "{{").replace("}", "}}")}"
rule count:
    input: "raw/{{f}}"
    output: "out/{{f}}"
    shell: "mkdir -p out; wc -l < {{input}} > {{output}}"
"""
DODO = f"""
import os
def task_count():
    for f in os.listdir("raw"):
        command = f"mkdir -p out; wc -l < raw/{{f}} > out/{{f}}"
        yield dict(name=f, file_dep=[f"raw/{{f}}"], targets=[f"out/{{f}}"], actions=[command])
def task_total():
    return dict(file_dep=[f"out/{{f}}" for f in os.listdir("raw")], targets=["total"], actions=["{SUM}"])
"""
MAKEFILE = f"""
total: $(patsubst raw/%,out/%,$(wildcard raw/*))
\t{SUM.replace("$", "$$")}
out/%: raw/%
\tmkdir -p out; wc -l < $< > $@
"""
OTHER_TOOLS = {
    "Snakemake": ("Snakefile", SNAKEFILE, ["snakemake", "-c2", "--scheduler", "greedy", "--quiet"]),
    "doit": ("dodo.py", DODO, ["doit", "-n", "2"]),
    "Make": ("Makefile", MAKEFILE, ["make", "-s", "-j2"]),
}
# The number of files, and the MiB of each.
WORKLOADS = {"map": (500, 0), "nodes": (500, 0), "wide": (5000, 0), "large": (8, 256)}
HEADER = '# /// script\n# dependencies = ["trio"]\n# ///\n'  # This interpreter satisfies it.
MODES = {
    "traced": [],
    "untraced": ["env", "GRAFT_OBSERVE=off"],
    # These are traced too, and their flow declares a Python environment.
    "activated": ["env", f"PATH={os.path.dirname(sys.executable)}:{os.defpath}"],
    "unactivated": ["env", f"PATH={os.defpath}"],
}
PHASES = ("first build", "unchanged", "one edited")


def render_flow(workload):
    if workload != "nodes":
        return FLOW
    numbers = range(WORKLOADS[workload][0])
    total = f'nodes.total = {{ needs = {[f"n{number}" for number in numbers]}, run = "{SUM}", cache = "30d" }}'
    return "".join(map(NODE.format, numbers)) + total


def run(command, directory, expected):
    """Return the seconds, and whether any count was written."""
    started_ns = time.time_ns()
    subprocess.run(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)
    seconds = (time.time_ns() - started_ns) / 1e9
    assert int((directory / "total").read_text()) == expected, command
    return seconds, any(file.stat().st_mtime_ns >= started_ns for file in directory.glob("out/*"))


def measure(workload, name, text, command):
    """Return the seconds of each phase, as text. A `*` marks an unchanged rebuild that never stopped running steps."""
    files, mebibytes = WORKLOADS[workload]
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        (directory / name).write_text(text)
        (directory / "raw").mkdir()
        for number in range(files):
            with (directory / f"raw/{number}").open("wb") as file:
                file.writelines([b"%d\n" % number, *[b"x" * (1 << 20)] * mebibytes])
        os.sync()
        # The first build of the wide map is only preparation, which syncs would prolong.
        preparation = ["env", "GRAFT_STORAGE__SYNC_STEPS=false"] if workload == "wide" else []
        first, _ = run([*preparation, *command], directory, files)
        seconds, has_run = run(command, directory, files)
        if has_run:  # Without a tracer, only the third run has to hit.
            seconds, has_run = run(command, directory, files)
        more = 0 if has_run else ROUNDS - 1
        unchanged = statistics.median([seconds, *(run(command, directory, files)[0] for _ in range(more))])
        figures = [f"{first:.2f}", f"{unchanged:.2f}{'*' * has_run}"]
        if workload == "wide":
            return ["", figures[1], ""]
        edited = []
        # An edit makes every untraced step run again, which one round shows well enough.
        for edits in range(1, 1 + (1 if "GRAFT_OBSERVE=off" in command else ROUNDS)):
            with (directory / "raw/0").open("a") as file:
                file.write("more\n")
            edited.append(run(command, directory, files + edits)[0])
        return [*figures, f"{statistics.median(edited):.2f}"]


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.bench.bench_rebuilds", description=__doc__)
    parser.add_argument("workloads", nargs="*", help=f"any of {', '.join(WORKLOADS)} (default: all)")
    parser.add_argument("--release", default=PREVIOUS, metavar="COMMIT", help="the earlier one, or an empty string")
    parser.add_argument("--only", choices=MODES, action="append", help="a mode (default: traced and untraced)")
    parser.add_argument("--files", type=int, help="the number of small files (default: 500)")
    parser.add_argument("--no-tools", action="store_true", help="leave out the other tools")
    options = parser.parse_args()
    if options.files:
        WORKLOADS.update(dict.fromkeys(["map", "nodes"], (options.files, 0)))
    pythons = {release or "this tree": python_of(release) for release in ("", options.release)}
    for python in pythons.values():  # This writes the bytecode.
        with tempfile.TemporaryDirectory() as temporary:
            Path(temporary, "flow.toml").write_text(NODE.format(0).replace("raw/0", "flow.toml"))
            subprocess.run([*python, "-m", "graft", "run", "flow.toml"], cwd=temporary, capture_output=True, check=True)
    tools = {name: tool for name, tool in OTHER_TOOLS.items() if shutil.which(tool[2][0]) and not options.no_tools}
    print("| Files | Mode | Phase | " + " | ".join([*pythons, *tools]) + " |")
    print("| --- | --- | --- |" + " ---: |" * (len(pythons) + len(tools)), flush=True)
    others = {}  # by size, since the other tools know neither maps nor modes
    for workload in options.workloads or WORKLOADS:
        size = WORKLOADS[workload]
        if size not in others:
            others[size] = [("", "", "") if workload == "wide" else measure(workload, *tool) for tool in tools.values()]
        for mode in options.only or ["traced", "untraced"]:
            commands = ([*MODES[mode], *python, "-m", "graft", "run", "flow.toml", "-q"] for python in pythons.values())
            text = HEADER * mode.endswith("activated") + render_flow(workload)
            columns = [measure(workload, "flow.toml", text, command) for command in commands]
            for phase, *figures in zip(PHASES, *columns, *others[size], strict=True):
                if any(figures):
                    print(f"| {size[0]:,}, {workload} | {mode} | {phase} | {' | '.join(figures)} |", flush=True)


if __name__ == "__main__":
    main()
