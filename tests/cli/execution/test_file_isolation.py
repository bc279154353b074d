"""Local runs share the flow's directory, but not each other's files."""

import json
import os
import signal
from contextlib import ExitStack, suppress
from pathlib import Path
from textwrap import dedent

import pytest

from tests.support.matrices import release_except
from tests.support.terminals import COMMAND, Program
from tests.support.waiting import until_sync

HEAD = 'graft = 1\nname = "files"\nparams.n = { type = "int", default = 1 }\n'
SPLIT = """
[nodes.split]
run = 'mkdir -p parts; for i in $(seq "$N"); do echo x > parts/$i; done; . ./then.sh'
env = { N = "${ params.n }" }
output = "files"
output_path = "parts/*"
[outputs]
o = "${ len(split.out) }"
"""
READ = '[nodes.read]\nfor_each = "${ make.out }"\nrun = "cat"\nstdin = "${ item }"\n[outputs]\no = "${ read.out }"\n'


def write_flow(text):
    Path("flow.toml").write_text(HEAD + dedent(text))


@pytest.fixture
def run(graft):
    def run_flow(*options):
        result = graft("run", "flow.toml", *options)
        assert result.code == 0, result.err
        return json.loads(result.out or "{}").get("o")

    return run_flow


def test_leftovers_are_reported_but_neither_collected_nor_deleted(run, graft, write):
    write_flow(SPLIT)
    write("then.sh", "")
    assert [run("--n", n) for n in "3110"] == [3, 1, 1, 0]
    assert "ignored leftover files: parts/1, parts/2, parts/3" in graft("logs", "last").out
    assert "leftover files ignored: 3" in graft("show", "last").out
    assert len(os.listdir("parts")) == 3


def test_leftover_is_not_accepted_as_step_output(run, graft, write):
    write("source", "same")
    write_flow("""
        [nodes.make]
        run = 'test "$N" = 0 || cp -p source out'
        env = { N = "${ params.n }" }
        output = "file"
        output_path = "out"
    """)
    run()
    run()  # the same bytes, with the same mtime
    assert "the step did not write out" in graft("run", "flow.toml", "--n", "0").err


def test_a_retry_does_not_collect_the_files_of_the_failed_attempt(run, write):
    write_flow(SPLIT.replace("[outputs]", 'retry = { attempts = 2, initial = "1ms" }\n[outputs]'))
    write("then.sh", 'test "$GRAFT_ATTEMPT" = 2 || { touch parts/partial; exit 1; }')
    assert run() == 1


def test_a_resumed_run_does_not_collect_the_files_of_the_killed_attempt(graft, write, tmp_path):
    write_flow(SPLIT)
    write("then.sh", "touch parts/partial; sleep 300")
    with Program("run", "flow.toml", "--id", "r", cwd=tmp_path) as program:
        until_sync(Path("parts/partial").exists)
        until_sync(lambda: lock_heartbeat(tmp_path) > Path("parts/partial").stat().st_ctime)
        program.send(signal.SIGKILL)
    write("then.sh", "")
    assert json.loads(graft("resume", "r").out) == {"o": 1}


def lock_heartbeat(directory):
    for lock in Path(f"/tmp/graft-outputs-{os.geteuid()}/locks").glob("*"):
        with suppress(FileNotFoundError):
            if f'"{directory}"' in lock.read_text():
                return lock.stat().st_mtime
    return 0


def test_files_of_earlier_steps_count_but_those_of_a_later_run_do_not(graft, write):
    steps = """needs = ["gate"]
        [nodes.notes]
        run = "mkdir -p parts; echo x > parts/notes"
        [nodes.gate]
        needs = ["notes"]
        wait = "approval"
        ask = "Continue?"
        [outputs]"""
    write_flow(SPLIT.replace("[outputs]", steps))
    write("other.toml", HEAD + SPLIT)
    write("then.sh", "")
    assert graft("run", "flow.toml", "--id", "r").code == 3
    assert json.loads(graft("run", "other.toml", "--n", "4").out) == {"o": 4}
    assert '{"o": 2}' in graft("approve", "r/gate").out


@pytest.mark.parametrize("path", ["o.txt", "$GRAFT_SCRATCH/o.txt"])
def test_items_with_one_output_path_get_their_own_files(run, path):
    write_flow(f"""
        [nodes.make]
        for_each = [1, 2, 3]
        run = 'echo "$I" > "{path}"; sleep 0.1'
        env = {{ I = "${{ item }}" }}
        output = "file"
        output_path = "{path}"
        {READ}""")
    assert run() == ["1", "2", "3"]


@pytest.mark.parametrize("executor", ["thread", "process"])
def test_functions_storing_same_path_get_separate_files(run, write, executor):
    code = """
        import pathlib, time
        def make(ctx):
            pathlib.Path("o.txt").write_text(str(ctx.item))
            time.sleep(0.1)
            return ctx.keep("o.txt")
    """
    write("keeping.py", code)
    write_flow(f'[nodes.make]\nfor_each = [1, 2, 3]\npython = "keeping:make"\nexecutor = "{executor}"\n{READ}')
    assert run() == ["1", "2", "3"]


def test_items_that_collide_on_an_unpredictable_path_fail(graft, write):
    code = """
        import pathlib, threading
        both = threading.Barrier(2)
        def render(item):
            both.wait()
            pathlib.Path("o.txt").write_text(str(item))
            both.wait()
            return "o.txt"
        def make(ctx):
            return ctx.keep(render(ctx.item))
    """
    write("colliding.py", code)
    write_flow('[nodes.make]\nfor_each = [1, 2]\npython = "colliding:make"')
    assert "another step wrote and stored" in graft("run", "flow.toml").err


@pytest.mark.parametrize(
    "options", release_except([[], ["--ephemeral"]], in_ci={1}), ids=["one data directory", "separate ones"]
)
def test_concurrent_runs_read_their_own_output(tmp_path, options):
    write_flow("""
        take_turns = false
        [nodes.arrive]
        run = 'touch "here.$GRAFT_RUN_ID"; until [ $(ls here.* | wc -l) = 3 ]; do sleep 0.02; done'
        [nodes.make]
        needs = ["arrive"]
        run = 'echo "invoice of $N" > invoice.txt; sleep 0.3'
        env = { N = "${ params.n }" }
        output = "file"
        output_path = "invoice.txt"
        [nodes.send]
        run = "cat"
        stdin = "${ make.out }"
        [outputs]
        o = "${ send.out }"
    """)
    with ExitStack() as stack:
        programs = {
            n: stack.enter_context(Program("run", "flow.toml", "--n", n, *options, cwd=tmp_path)) for n in "123"
        }
        for n, program in programs.items():
            assert program.end() == 0, program.err
            assert json.loads(program.out) == {"o": f"invoice of {n}"}


def test_a_nested_run_may_write_to_the_path_that_its_step_has_locked(run, write):
    output = 'output = "file"\noutput_path = "out"\n[outputs]\no = "${ make.out.size }"'
    write("inner.toml", f'{HEAD}[nodes.make]\nrun = "echo x > out"\n{output}')
    write_flow(f'[nodes.make]\ntimeout = "60s"\nexec = {json.dumps([*COMMAND, "run", "inner.toml"])}\n{output}')
    assert run() == 2


def test_a_step_changes_only_its_copy_of_a_file(run):
    write_flow("""
        nodes.make = { run = "echo data > x", output = "file", output_path = "x" }
        nodes.edit = { run = 'echo footer >> "$X"; chmod 0 "$X"', env = { X = "${ make.out }" } }
        nodes.read = { needs = ["edit"], run = 'cat "$X"', env = { X = "${ make.out }" } }
        outputs.o = "${ read.out }"
    """)
    assert run() == "data"


def test_modes_survive_the_store_the_cache_and_a_download(run, graft):
    write_flow("""
        [nodes.build]
        run = 'printf "#!/bin/sh\\necho hi\\n" | tee tool > copy; chmod 750 tool; chmod 600 copy; echo ran >> builds'
        output = "files"
        output_path = "[tc]o*"
        cache = "1h"
        [nodes.use]
        run = '"$T"'
        env = { T = "${ build.out[1] }" }
        [outputs]
        o = "${ use.out }"
    """)
    assert run() == "hi"
    graft("artifacts", "last", "get", "build", "--to", "got")
    assert {file.name: file.stat().st_mode & 0o777 for file in Path("got").iterdir()} == {"tool": 0o750, "copy": 0o600}
    os.unlink("tool")
    assert run() == "hi"
    assert Path("builds").read_text() == "ran\n", "the result came from the cache"
    assert Path("tool").stat().st_mode & 0o777 == 0o750


def test_downloaded_artifacts_never_replace_each_other(run, graft, write):
    code = """
        import pathlib
        def twice(ctx):
            return [pathlib.Path("a.txt").write_text(text) and ctx.keep("a.txt") for text in "12"]
    """
    write("repeating.py", code)
    write_flow("""
        nodes.twice.python = "repeating:twice"
        nodes.test = { for_each = [1, 2], run = 'printf $I > r', env = { I = "${ item }" }, artifacts = ["r"] }
    """)
    run()
    for step, names in {"test": ["test[0]/r", "test[1]/r"], "twice": ["twice/a.txt", "twice/a-2.txt"]}.items():
        assert graft("artifacts", "last", "get", step).out.split() == names
        assert [Path(name).read_text() for name in names] == ["1", "2"]


def test_the_scratch_directory_lasts_until_the_run_succeeds_or_is_removed(graft, write):
    write("reading.py", "def read(ctx):\n    open('fixed').close()\n    return (ctx.scratch / 'n').read_text()")
    write_flow("""
        nodes.make = { run = 'printf $N >> n', cwd = "$GRAFT_SCRATCH", env = { N = "${ params.n }" } }
        nodes.read = { needs = ["make"], python = "reading:read" }
        outputs.o = "${ read.out }"
    """)
    assert [graft("run", "flow.toml", "--id", f"r{n}", "--n", n).code for n in "12"] == [1, 1]
    write("fixed", "")
    assert json.loads(graft("retry", "r1").out) == {"o": "1"}
    assert len(os.listdir(".graft/scratch")) == 1
    assert graft("rm", "r2").code == 0
    assert os.listdir(".graft/scratch") == []


def test_a_path_in_the_scratch_directory_is_not_cached(run):
    write_flow("""
        nodes.make = { run = 'cd "${GRAFT_SCRATCH:?}"; echo x > x; echo "$PWD/x"', cache = "1h" }
        nodes.read.exec = ["cat", "${ make.out }"]
        outputs.o = "${ read.out }"
    """)
    assert [run(), run()] == ["x", "x"]


def test_cache_keys_cover_the_content_of_scratch_files_but_not_their_location(run, graft, write):
    write("cached_reading.py", "def read(ctx):\n    return (ctx.scratch / 'n').read_text()")
    write_flow("""
        nodes.make = { run = 'printf $N > "${GRAFT_SCRATCH:?}/n"', env = { N = "${ params.n }" } }
        nodes.a = { needs = ["make"], python = "cached_reading:read", cache = "1h" }
        nodes.b = { needs = ["make"], run = "cat n", cwd = "$GRAFT_SCRATCH", cache = "1h" }
        outputs.o = "${ [a.out, b.out, c.out.size] }"
        [nodes.c]
        needs = ["a"]
        run = 'cp "$GRAFT_SCRATCH/n" "$GRAFT_SCRATCH/copy"'
        output = "file"
        output_path = "$GRAFT_SCRATCH/copy"
        cache = "1h"
    """)
    assert [run("--n", n) for n in ("1", "22", "1")] == [["1", "1", 1], ["22", "22", 2], ["1", "1", 1]]
    assert graft("show", "last").out.count("taken from") == 3


@pytest.mark.parametrize("action", ['run = "true"', 'run = "test -s input"', 'exec = ["true"]'])
def test_a_step_that_writes_nothing_stores_an_input_file(run, write, action):
    write("input", "data")
    write_flow(f'outputs.o = "${{ a.out.size }}"\n[nodes.a]\n{action}\noutput = "file"\noutput_path = "input"')
    assert [run(), run()] == [4, 4]


def test_a_step_collects_the_files_of_a_reused_step(run):
    write_flow("""
        nodes.build = { run = "mkdir dist; echo x > dist/app", cache = "1h" }
        nodes.pack = { needs = ["build"], for_each = [1], run = "echo ok", output = "files", output_path = "dist/*" }
        outputs.o = "${ len(pack.out[0]) }"
    """)
    assert [run(), run(), run("--from", "pack")] == [1, 1, 1]
