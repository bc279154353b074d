"""Record the fixture of a release: `python -m tests.compatibility.make_fixture RELEASE PATH/TO/ITS/graft`.

Append `-encrypted` to the release to record it with a master key. The archive in `fixtures/` contains:

* `standalone/`: the directory of four local runs, the last of which was killed (`killed_runs.py` records log tails);
* `data/a`, `data/b`, `data/c`: a killed cluster. `b` has installed a snapshot, and `c` has missed every run in `RUNS`;
* `backup`: a backup of that cluster;
* `outputs.json`: the release's own view of the standalone runs.

A run stores the absolute directory of its flow, so the flow is written to /tmp, which exists on every machine. Its
steps fail or hang while that file exists. Each release has its own file, so that a recording disturbs no running test.
"""

import json
import lzma
import os
import subprocess
import sys
import tarfile
import tempfile
from contextlib import chdir
from pathlib import Path

import trio

from tests.compatibility.releases import FIXTURES, KEY, KEY_VARIABLE, open_mixed_fleet
from tests.support.waiting import until_sync

RUNS = {"finished": 0, "failed": 1, "sleeping": 3, "crashed": None}  # exit codes of `graft run --no-wait`
FLOW = """
graft = 1
name = "fixture"
params.mode = { type = "string" }

[nodes.first]
run = "echo a log line >&2; echo 20"
output = "json"

[nodes.squares]
for_each = "${ [1, 2, 3] }"
python = "textwrap:dedent"
with = { text = "  ${ item * item }" }

[nodes.flaky]
run = "exit 7"
retry = { attempts = 2, initial = "1ms" }
catch = [{ on = ["exit.7"], to = "fallback" }]

[nodes.fallback]
value = "${ flaky.error.type }"

[nodes.group]
needs = ["first", "squares", "fallback"]
join = "none_failed"

[nodes.group.nodes.nap]
when = "${ params.mode == 'sleeping' }"
sleep = "36500d"

# Fails or hangs only while the fixture is being recorded.
[nodes.group.nodes.work]
run = '''
if [ -e FLOW_FILE ]; then
  case $MODE in failed) exit 3;; crashed) echo hanging >&2; sleep 300;; esac
fi
echo 22
'''
env = { MODE = "${ params.mode }" }
output = "json"

[outputs]
answer = "${ first.out + group.out.work }"
squares = "${ squares.out }"
"""
OUTPUTS = {"answer": 42, "squares": ["1", "4", "9"]}


def call(*command, code=0):
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert code in (None, result.returncode), result
    return result.stdout


def record_runs(graft, flow_file, *location):
    for run, code in RUNS.items():
        command = [graft, "run", flow_file, "--id", run, "--mode", run, *location]
        if "--server" in location and "--no-bundle" in call(graft, "run", "--help"):
            command.append("--no-bundle")
        if code is not None:
            call(*command, *(["--no-wait"] if run == "sleeping" else []), code=code)
            continue
        with subprocess.Popen(command) as process:
            try:
                until_sync(lambda: "hanging" in call(graft, "logs", "crashed", *location, code=None))
            finally:
                process.kill()


def record_standalone(graft, flow_file):
    record_runs(graft, flow_file, "--data", "standalone")
    lines = ["runs", *(f"{command} {run}" for run in RUNS for command in ("show", "events", "logs"))]
    outputs = {line: call(graft, *line.split(), "--json", "--data", "standalone") for line in lines}
    Path("outputs.json").write_text(json.dumps(outputs))


async def record_cluster(graft, flow_file):
    program = ["env", "-u", "PYTHONPATH", graft]  # the fleet would put this tree on its path
    async with open_mixed_fleet(Path(), settings={"storage.retain_entries": 100}) as fleet:
        for member in "abc":
            fleet.start(member, program)
        await fleet.all_live()
        await fleet.shut_down("b")
        while min(status.first_index for status in (await fleet.settled()).values()) < 50:
            async with fleet.client("a") as client:
                for undo in [False, True] * 25:  # log entries that leave no state behind
                    await client.drain("a", undo=undo)
        fleet.start("b", program)
        await fleet.all_live()
        await fleet.settled()
        await fleet.shut_down("c")
        record_runs(graft, flow_file, *fleet.flags())
        call(graft, "backup", "backup", *fleet.flags())


def pack(fixture, directory, names):
    """Archive the entries `names` of a directory, without what identifies this machine."""
    for lock in directory.rglob("lock"):
        before = lock.stat()
        lock.write_text(json.dumps(json.loads(lock.read_text()) | {"host": "fixture", "boot": "fixture"}))
        os.utime(lock, ns=(before.st_atime_ns, before.st_mtime_ns))
    with tarfile.open(FIXTURES / f"{fixture}.tar.xz", "w:xz", preset=lzma.PRESET_EXTREME | 6) as archive:
        for name in names:
            archive.add(directory / name, name, filter=_anonymize)


def _anonymize(entry):
    if entry.name.endswith("__pycache__"):
        return None
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def main(release, executable):
    graft = os.path.abspath(executable)
    if release.endswith("-encrypted"):
        os.environ[KEY_VARIABLE] = KEY
    flow_file = Path(f"/tmp/graft-fixture-{release}.toml")
    with tempfile.TemporaryDirectory() as directory, chdir(directory):
        flow_file.write_text(FLOW.replace("FLOW_FILE", flow_file.name))
        try:
            record_standalone(graft, flow_file)
            trio.run(record_cluster, graft, flow_file)
        finally:
            flow_file.unlink()
        pack(release, Path(), ["standalone", "data", "backup", "outputs.json"])


if __name__ == "__main__":
    main(*sys.argv[1:])
