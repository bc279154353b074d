"""Files in the flow's directory that steps pass on by name, or leave alone because they are up to date."""

import json
import shutil
from pathlib import Path

import pytest

from tests.support.matrices import release_except
from tests.support.terminals import Program
from tests.support.waiting import until_sync

HEAD = 'graft = 1\ntake_turns = false\nparams.who.type = "string"\noutputs.o = "${ read.out }"\n'
GATE = 'nodes.gate = { needs = ["make"], wait = "signal" }'
DECLARED = """run = 'printf $W > data.csv'\nenv.W = "${ params.who }"\noutput = "file"\noutput_path = 'data.csv'"""
TASKS = """
import time
from pathlib import Path

def path(who) -> Path:
    file = Path("data.csv")
    file.write_text(who)
    while Path("hold").exists():
        time.sleep(0.02)
    return file

def string(who):
    with open("data.csv", "w") as file:
        file.write(who)
    return file.name

def read(file: Path):
    return file.read_text()

def read_later(file: Path):
    Path("reading").touch()
    while Path("reading").exists():
        time.sleep(0.02)
    return file.read_text()
"""
RETURNED = 'python = "sharing:path"\nwith.who = "${ params.who }"'
READ = 'python = "sharing:read"\nwith.file = "${ make.out }"'
CACHE = '\ncache = "1h"'
REPLACED = "another run has overwritten data.csv"


def write_flow(make, read, gate="nodes.gate = { needs = ['make'], value = 1 }", name="flow.toml"):
    Path("sharing.py").write_text(TASKS)
    Path(name).write_text(f'{HEAD}{gate}\n[nodes.make]\n{make}\n[nodes.read]\nneeds = ["gate"]\n{read}')


def start(graft, *customers):
    for number, who in enumerate(customers):
        assert graft("run", "flow.toml", "--id", f"r{number}", "--who", who).code == 3


@pytest.mark.parametrize(
    ("make", "read"),
    release_except(
        [
            (RETURNED, READ),
            (RETURNED + CACHE, READ + CACHE),
            (RETURNED + '\nexecutor = "process"', READ + '\nexecutor = "process"'),
            (RETURNED.replace(":path", ":string"), 'exec = ["cat", "${ make.out }"]'),
            (DECLARED, 'run = "cat data.csv"'),
            (DECLARED + CACHE, 'run = "cat *.csv"' + CACHE),
            (DECLARED, READ.replace("make.out", "make.out.path")),
        ],
        in_ci={0, 3, 4, 5},
    ),
    ids=["Path", "cached", "process", "string", "name", "cached glob", "record"],
)
def test_a_step_does_not_read_a_file_that_another_run_overwrote(graft, make, read):
    write_flow(make, read, GATE)
    start(graft, "ada", "ada", "bob", "bob")
    for run in ("r2", "r3"):  # the same content is no conflict
        assert '{"o": "bob"}' in graft("signal", run, "gate").out
    for run in ("r0", "r1"):
        error = graft("signal", run, "gate").err
        assert REPLACED in error
        assert "ctx.scratch" in error
    assert "has stale steps: data.csv, which make writes, has changed" in graft("retry", "r0").err
    assert graft("retry", "r0", "--stale", "rerun").code == 3
    assert '{"o": "ada"}' in graft("signal", "r0", "gate").out


@pytest.mark.parametrize(
    "read",
    [
        'run = "echo data.csv >&2; cat"\nstdin = "${ make.out }"',
        'run = "printf ada > data.csv; cat data.csv"',
        'run = "rm data.csv; printf ada"',
    ],
)
def test_naming_a_file_without_reading_it_is_no_conflict(graft, read):
    write_flow(DECLARED, read, GATE)
    start(graft, "ada", "bob")
    assert '{"o": "ada"}' in graft("signal", "r0", "gate").out


ASYNC_FLOW = """
import graft, sharing

@graft.flow(take_turns=False)
async def share(who: str):
    file = await graft.task(sharing.path)(who)
    await graft.signal("gate")
    return await %s
"""


@pytest.mark.parametrize("read", ["graft.task(sharing.read)(file)", "graft.shell('cat data.csv')"])
def test_a_call_does_not_read_a_file_that_another_run_overwrote(graft, write, read):
    write("sharing.py", TASKS)
    write("flow.py", ASYNC_FLOW % read)
    for who in ("ada", "bob"):
        assert graft("run", "flow.py", "--id", who, "--who", who).code == 3
    assert '"bob"' in graft("signal", "bob", "gate").out
    result = graft("signal", "ada", "gate")
    assert (result.code, REPLACED in result.err) == (1, True), result.err


def test_a_user_may_edit_the_file(graft, write):
    write_flow(RETURNED, READ, GATE)
    start(graft, "bob", "ada")
    write("data.csv", "edited")
    assert '{"o": "edited"}' in graft("signal", "r1", "gate").out


@pytest.mark.parametrize("marker", ["hold", "reading"])
def test_another_run_waits_while_a_returned_file_is_written_or_read(graft, tmp_path, marker):
    write_flow(RETURNED, READ.replace(":read", ":read_later") if marker == "reading" else READ)
    write_flow(RETURNED, READ, name="other.toml")
    if marker == "hold":
        Path(marker).touch()
    with Program("run", "flow.toml", "--who", "ada", cwd=tmp_path) as ada:
        until_sync(lambda: Path(marker).exists() and Path("data.csv").exists())
        with Program("run", "other.toml", "--who", "bob", "--id", "bob", cwd=tmp_path) as bob:
            log = Path(".graft/logs/bob/make.log")
            until_sync(lambda: Path("data.csv").read_text() == "bob" or (log.exists() and "waiting" in log.read_text()))
            Path(marker).unlink()
            assert (bob.end(), json.loads(bob.out)) == (0, {"o": "bob"})
        ada.end()
        assert '{"o": "ada"}' in ada.out or (marker == "hold" and REPLACED in ada.err)


@pytest.mark.parametrize(
    "command", ["make", "test -f data.csv || printf $W > data.csv", "if [ ! -s ./data.csv ]; then sh build; fi"]
)
def test_an_incremental_command_keeps_a_file_that_was_built_from_the_same_inputs(graft, write, command):
    if command == "make" and not shutil.which("make"):
        pytest.skip("needs make")
    write("Makefile", "data.csv: ; sh build\n")
    write("build", "printf $W > data.csv")
    write_flow(DECLARED.replace("printf $W > data.csv", command), 'run = "cat"\nstdin = "${ make.out }"')
    for _ in range(2):
        assert '{"o": "ada"}' in graft("run", "flow.toml", "--who", "ada").out
    assert "left over" in graft("run", "flow.toml", "--who", "bob").err
