"""A cached command needs no declarations, because Graft observes the files that it uses."""

import json
import os
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from graft.platform import file_tracing

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())

HIDDEN = 'eval "$(cat hidden)"'  # No parser can tell what this command does.
GAP = "the cached result depends on the whole project, because"


@pytest.fixture
def step(graft, write):
    """Return a function that defines the flow's only step, and returns a function that runs it."""

    def define(command=HIDDEN, *, hidden=None, python=None, cache='"1d"', extra=""):
        if hidden is not None:
            write("hidden", hidden)
        if python is not None:
            write("script.py", python)
            command = f"{sys.executable} script.py"
        node = f"nodes.a = {{ run = {json.dumps(command)}, cache = {cache} }}"
        write("flow.toml", f"{node}\noutputs.a = '${{ a.out }}'\n{extra}")
        return run

    def run(*options):
        """Return the step's result, and whether it was taken from the cache."""
        result = graft("run", "flow.toml", *options)
        assert result.code == 0, result.err
        run.messages = " ".join(result.err.split())
        run.log = lambda: graft("logs", "last").out
        return json.loads(result.out)["a"], "taken from" in result.err

    return define


def test_a_script_reruns_when_a_file_that_it_opens_changes(step, write):
    run = step(python="import json, helper\nwith open('data.csv') as file: print(sum(map(int, file)))")
    write("helper.py", "")
    write("data.csv", "1\n2\n")
    assert run() == ("3", False)
    write("unrelated.txt", "")
    assert run() == ("3", True)
    write("data.csv", "1\n2\n40\n")
    assert run() == ("43", False)
    assert "`data.csv` changed" in run.messages
    assert run() == ("43", True)


@pytest.mark.parametrize(
    ("command", "edit"),
    [
        ("cat data/x", "echo new > data/x"),
        ("test -e data/y && echo new || echo old", "touch data/y"),
        ("test -d other && echo new || echo old", "mkdir other"),
        ("ls data | wc -l", "touch data/.y data/y"),
        ("ls data | wc -l", "rm data/x"),
        ("wc -c < data/x; stat -c %s data/x", "echo longer > data/x"),
        ("cd current && cat x", "ln -sfn next current"),
        ("cat current/../data/x", "mkdir -p deep/er deep/data; echo new > deep/data/x; ln -sfn deep/er current"),
        ("cat /proc/self/cwd/data/x", "echo new > data/x"),
        ("cat /dev/fd/3/x 3< data", "echo new > data/x"),
        ("cat data/x; touch -c data/x", "echo new > data/x"),
        ("readlink current", "ln -sfn next current"),
        ("tar cf - data | cksum", "echo new > data/x"),
        ("cat .git/HEAD node_modules/x .venv/x", "echo new > .git/HEAD"),
        ("cat .git/HEAD node_modules/x .venv/x", "echo new > node_modules/x"),
        ("cat .git/HEAD node_modules/x .venv/x", "echo new > .venv/x"),
        ("cp data/x t; mv t made; cat made; date +%N", "rm made"),
        ("mkdir -p t; cp data/x t; rm -rf site; mv t site; date +%N", "echo junk > site/x"),
        ("test ! -e in || { cat in; rm in; }", "echo new > in"),
        ("t=$(mktemp -d); ln -s $PWD/data $t/d; cat $t/d/x; ls $t; rm -r $t", "echo new > data/x"),
    ],
)
def test_a_command_hits_until_what_it_has_used_changes(step, write, command, edit):
    for name in ("data/x", ".git/HEAD", "node_modules/x", ".venv/x", ".venv/pyvenv.cfg", "in"):
        write(name, "old")
    write("next/x", "new")
    os.symlink("data", "current")
    run = step(hidden=command)
    first, _ = run()
    assert run() == (first, True)
    assert "warning" not in run.messages
    assert os.system(edit) == 0
    second, is_hit = run()
    assert (second != first, is_hit) == (True, False)


@pytest.mark.parametrize(
    "listing",
    [
        "os.listdir()",
        "os.listdir(here)",
        "[path.stat() for path in here.glob('*.py')]",
        "data.exists() and data.is_dir() and list(data.glob('*.py')) + [__import__('json')]",
    ],
)
def test_only_the_listings_of_imports_are_ignored(step, write, listing):
    paths = "here = pathlib.Path(__file__).parent\ndata = here / 'data'"
    run = step(python=f"import os, pathlib\n{paths}\nprint(len({listing}))")
    os.mkdir("data")
    first, _ = run()
    assert run() == (first, True)
    write("new.py", "")
    write("data/new.py", "")
    assert run() == (str(int(first) + 1), False)
    assert "new.py had appeared" in run.messages


def test_a_module_that_is_imported_by_a_computed_name_counts_despite_its_bytecode(step, write, monkeypatch):
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    run = step(python="print(__import__('plug' + 'in').VALUE)")
    write("plugin.py", "VALUE = 1")
    run()
    assert run("--no-cache") == ("1", False)
    write("plugin.py", "VALUE = 22")
    assert run() == ("22", False)


def test_a_miss_names_a_deleted_output(step):
    run = step(hidden="echo text > made")
    run()
    os.unlink("made")
    run()
    assert "ran because made was missing or had changed" in run.messages


def test_a_guessed_wildcard_does_not_count(step, write):
    run = step("cat $(echo eu)/sales")
    write("eu/sales", "1")
    write("us/sales", "1")
    run()
    write("us/sales", "2")
    assert run() == ("1", True)


def test_a_literal_name_counts_even_if_the_command_does_not_open_it(step, write):
    run = step("true Dockerfile")
    write("Dockerfile", "old")
    run()
    write("Dockerfile", "new")
    assert run() == ("", False)


def test_an_observed_write_overrides_the_guessed_role(step, write):
    run = step("tar cf x.tar data")
    write("x.tar", "earlier")
    write("data/x", "1")
    run()
    assert run() == ("", True)


@pytest.mark.parametrize("command", [HIDDEN, "dd if=/dev/null of=/dev/null; sh hidden calls.log"])
def test_a_log_costs_no_miss(step, write, command):
    run = step(command, hidden='log=$(echo "${1:-calls.log}"); echo call | dd of="$log" oflag=append conv=notrunc')
    run()
    with open("calls.log", "a") as log:
        log.write("another step\n")
    assert run() == ("", True)


def test_a_file_in_the_scratch_directory_counts(graft, write):
    flow = """
        params.text.type = "string"
        nodes.a = { run = 'echo "$TEXT" > "$GRAFT_SCRATCH/x"', env = { TEXT = "${ params.text }" } }
        nodes.b = { needs = ["a"], run = 'eval "$(cat hidden)"', cache = "1d" }
        outputs.b = "${ b.out }"
    """
    write("flow.toml", flow)
    write("hidden", "cat $GRAFT_SCRATCH/x")
    for text, is_hit in (("old", False), ("old", True), ("new", False)):
        result = graft("run", "flow.toml", "--text", text)
        assert (json.loads(result.out), "taken from" in result.err) == ({"b": text}, is_hit)


def test_a_file_that_another_process_changes_meanwhile_prevents_caching(graft, write):
    flow = """
        nodes.a = { run = 'eval "$(cat hidden)"', cache = "1d" }
        nodes.editor.run = "until test -e read; do sleep 0.01; done; echo newer > data; echo > gate"
    """
    write("flow.toml", flow)
    write("hidden", "cat data; touch read; cat gate")
    write("data", "old")
    os.mkfifo("gate")
    assert "not cached: data changed while the step ran" in graft("run", "flow.toml").err


def test_a_command_that_updates_a_database_hits_until_that_changes(step, write):
    insert = (
        "with sqlite3.connect('db') as db, open('row') as row: db.execute('INSERT INTO t VALUES (?)', [row.read()])"
    )
    run = step(python=f"import sqlite3\n{insert}")
    write("row", "1")
    with closing(sqlite3.connect("db", isolation_level=None)) as db:
        db.execute("CREATE TABLE t (x)")
        run()
        assert run() == ("", True)
        db.execute("INSERT INTO t VALUES ('of another step')")
    assert run() == ("", False)
    assert "db was missing or had changed" in run.messages


def test_a_retry_reruns_a_command_whose_unnamed_input_has_changed(graft, write):
    flow = f"nodes.a = {{ run = '{HIDDEN}', cache = '1d' }}\nnodes.b = {{ needs = ['a'], run = 'test -e ok' }}"
    write("flow.toml", flow + "\noutputs.a = '${ a.out }'")
    write("hidden", "cat data")
    write("data", "old")
    for run_id in ("computed", "reused"):
        assert graft("run", "flow.toml", "--id", run_id).code == 1
    write("data", "new")
    write("ok", "")
    for run_id in ("computed", "reused"):
        assert "data, which a reads, has changed" in graft("retry", run_id, "--stale", "fail").err
        assert json.loads(graft("retry", run_id).out) == {"a": "new"}


@pytest.mark.parametrize("work", ["touch new", "echo changed > data", "rm data"])
def test_the_unnamed_work_of_a_later_script_repeats_no_ordinary_step(graft, write, work):
    flow = f"""
        nodes.a = {{ run = '{HIDDEN}', cache = "1d" }}
        nodes.load = {{ needs = ["a"], run = 'eval "$(cat work)"; echo row >> table' }}
        nodes.notify = {{ needs = ["load"], run = "false" }}
    """
    write("flow.toml", flow)
    write("hidden", "ls; cat data")
    write("work", work)
    write("data", "old")
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert graft("retry", "r").code == 1
    assert Path("table").read_text() == "row\n"


# Fallbacks


@pytest.mark.parametrize("switch", ["key", "variable"])
def test_observation_can_be_turned_off(step, write, monkeypatch, switch):
    command = "grep TracerPid /proc/self/status; cat data"
    run = step(hidden=command, cache='{ ttl = "1d", observe = false }' if switch == "key" else '"1d"')
    if switch == "variable":
        monkeypatch.setenv("GRAFT_OBSERVE", "off")
    write("data", "old")
    assert run() == ("TracerPid:\t0\nold", False)
    assert run() == ("TracerPid:\t0\nold", True)
    write("data", "new")
    assert run() == ("TracerPid:\t0\nnew", False)
    assert "data had changed, and Graft cannot see whether the step reads it" in run.messages


def test_only_a_command_has_the_key_observe(graft, write):
    write("flow.toml", "nodes.a = { http = 'http://localhost', cache = { ttl = '1d', observe = false } }")
    assert "`observe` applies only to commands" in graft("check", "flow.toml").err


def test_io_uring_is_a_gap(step):
    run = step(python="import ctypes\nctypes.CDLL(None).syscall(425, 0, 0)")
    run()
    assert f"{GAP} it uses io_uring" in run.log()


TRACE = f"{sys.executable} -S -c 'import ctypes; print(ctypes.CDLL(None).ptrace(0, 0, 0, 0))'"


def test_a_command_that_has_only_overwritten_files_starts_again_unobserved_once(step):
    run = step(hidden=f"echo 1 > made; echo 2 >> made; cp made temporary; mv temporary moved; {TRACE}")
    assert run() == ("0", False)
    assert "started again unobserved, because it traces a process itself" in run.log()
    assert run("--no-cache") == ("0", False)
    assert "started again" not in run.log()


@pytest.mark.parametrize("effect", ["echo row >> ledger", "sed -i s/^/row/ ledger"])
def test_a_command_that_has_done_more_fails_instead(graft, step, write, effect):
    write("ledger", "\n")
    step(hidden=f"{effect}; {TRACE}")
    result = graft("run", "flow.toml")
    assert result.code == 1
    assert "would repeat its change to ledger; turn observation off with `observe = false`" in result.err
    assert Path("ledger").read_text().count("row") == 1


def test_a_command_that_names_a_debugger_is_not_observed(step):
    run = step("grep TracerPid /proc/self/status; true || gdb")
    assert run() == ("TracerPid:\t0", False)
    assert f"{GAP} it runs gdb" in run.log()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a program away")
@pytest.mark.parametrize("command", ["eval $(echo ./id) -u", "echo start >> starts; ./id -u"])
def test_a_setuid_program_gets_its_user(step, command):
    if os.statvfs(".").f_flag & os.ST_NOSUID:
        pytest.skip("the file system ignores setuid")
    os.chown(shutil.copy(shutil.which("id"), "id"), 12345, -1)
    os.chmod("id", 0o4755)
    assert step(command)() == ("12345", False)


@pytest.mark.slow
def test_a_nested_graft_is_a_gap(graft, step, write):
    write("inner.toml", "nodes.a = { run = 'echo inner', cache = '1d' }")
    run = step(hidden=f"echo start >> starts; {sys.executable} -m graft run inner.toml -q")
    run("--id", "outer")
    assert f"{GAP} it runs Graft" in graft("logs", "outer").out
    assert Path("starts").read_text() == "start\n"


# Observation changes no result


@pytest.mark.skipif(not shutil.which("dash"), reason="dash is not installed")
def test_a_signal_fails_no_call(step, write):
    write("x", "")
    loop = "n=0; for i in $(seq 3000); do case $i in *0) true & ;; esac; [ -f x ] || n=$((n + 1)); done; wait; echo $n"
    write("loop", loop)
    assert step("dash loop")() == ("0", False)


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="only there can the wait be restarted")
def test_an_ignored_signal_interrupts_no_wait(step):
    source = """
        import ctypes, os, select, signal
        reader, writer = os.pipe()
        poller = select.epoll()
        poller.register(reader, select.EPOLLIN)
        parent = os.getpid()
        if os.fork() == 0:
            for _ in range(3):
                while open(f"/proc/{parent}/stat").read().split()[2] != "S": pass
                os.kill(parent, signal.SIGWINCH)
            os.write(writer, b"x")
            os._exit(0)
        print(ctypes.CDLL(None).epoll_wait(poller.fileno(), ctypes.create_string_buffer(16), 1, -1), flush=True)
        os.wait()
    """
    assert step(python=source)() == ("1", False)


def test_a_stopped_process_stays_stopped(step):
    wait = "until grep -q '^State:.[Tt]' /proc/$p/status; do sleep 0.01; done"
    script = f"sh -c 'kill -STOP $$; echo second' & p=$!; {wait}; echo first; "
    script += "while kill -CONT $p 2> /dev/null; do sleep 0.01; done"
    assert step(hidden=script)() == ("first\nsecond", False)


def test_a_program_that_cannot_start_fails_as_it_does_unobserved(graft, write):
    write("flow.toml", "nodes.a = { exec = ['no-such-program'], cache = '1d' }")
    assert "`no-such-program`: command not found" in graft("run", "flow.toml").err


# Variables


@pytest.mark.parametrize("name", ["MAX_TOKENS", "USER", "TZ"])
def test_a_variable_that_the_command_expands_counts(step, monkeypatch, name):
    run = step(f"echo ${name}")
    for value in ("UTC", "CET"):
        monkeypatch.setenv(name, value)
        assert run() == (value, False)
