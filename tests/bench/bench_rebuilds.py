"""A file pipeline in Graft, Snakemake, doit and Make: `python -m tests.bench rebuilds`.

Each tool counts the lines of every file with two processes, and adds up the counts. Every result is checked. The
figures are wall times: of one first build, and the medians of the later runs. A tool that is not on PATH is skipped.
`python -m tests.bench.bench_rebuilds 500` selects a workload by its number of files.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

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
TOOLS = {
    "Graft": ("flow.toml", FLOW, [sys.executable, "-m", "graft", "run", "flow.toml", "-q"]),
    "Snakemake": ("Snakefile", SNAKEFILE, ["snakemake", "-c2", "--scheduler", "greedy", "--quiet"]),
    "doit": ("dodo.py", DODO, ["doit", "-n", "2"]),
    "Make": ("Makefile", MAKEFILE, ["make", "-s", "-j2"]),
}
# The number of files, the MiB of each, and the tools.
WORKLOADS = [(500, 0, list(TOOLS)), (8, 256, list(TOOLS)), (5000, 0, ["Graft"])]


def run(command, directory, expected):
    """Return the seconds and the peak MiB of the largest process."""
    started = time.perf_counter()
    process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    seconds = time.perf_counter() - started
    process.returncode = os.waitstatus_to_exitcode(status)
    assert (process.returncode, int((directory / "total").read_text())) == (0, expected), command
    return seconds, usage.ru_maxrss / 1024


def measure(tool, directory, files, rounds):
    name, text, command = TOOLS[tool]
    (directory / name).write_text(text)
    os.sync()
    first = run(command, directory, files)
    unchanged = [run(command, directory, files) for _ in range(rounds)]
    edited = []
    for edits in range(1, rounds + 1):
        with (directory / "raw/0").open("a") as file:
            file.write("more\n")
        edited.append(run(command, directory, files + edits))
    times = (statistics.median(seconds for seconds, _ in phase) for phase in ([first], unchanged, edited))
    peak = max(memory for _, memory in (first, *unchanged, *edited))
    return "first {:.2f} s, unchanged {:.2f} s, one edit {:.2f} s, ".format(*times) + f"{peak:.0f} MiB"


def main():
    for files, mebibytes, tools in WORKLOADS:
        if sys.argv[1:] and str(files) not in sys.argv[1:]:
            continue
        for tool in filter(lambda tool: shutil.which(TOOLS[tool][2][0]), tools):
            with tempfile.TemporaryDirectory() as temporary:
                directory = Path(temporary)
                (directory / "raw").mkdir()
                for number in range(files):
                    # A child inherits this process's peak memory, so no large buffer is used.
                    with (directory / f"raw/{number}").open("wb") as file:
                        file.writelines([b"%d\n" % number, *[b"x" * (1 << 20)] * mebibytes])
                figures = measure(tool, directory, files, ROUNDS if files < 1000 else 1)
            print(f"{files} files of {mebibytes} MiB, {tool}: {figures}", flush=True)


if __name__ == "__main__":
    main()
