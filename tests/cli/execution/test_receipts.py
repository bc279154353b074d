"""A receipt spares a hit its search, and is never more trusting than the ordinary lookup.

`tests/reuse/wide.py` compares the two on generated histories.
"""

import json
import os
import shutil
import sys
import threading
import venv
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from graft.dispatch.hits import Hits
from graft.dispatch.python_environments import PythonEnvironments
from graft.engine import hits
from graft.engine.driver.attempts import SETTLED, SETTLED_BY_KIND
from graft.platform import file_tracing
from graft.usercode.environments import selection
from graft.usercode.environments.selection import PythonEnvironment
from graft.worker.cache import probes, project, receipts
from graft.worker.cache.footprint_recorder import FootprintRecorder
from graft.worker.cache.keys import CacheKey
from graft.worker.cache.local_store import LocalStore
from graft.worker.cache.observed_commands import CommandObservation

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())

WIDTH = 6
RECEIPTS = Path(".graft/cache/receipts")


@pytest.fixture
def run(graft, monkeypatch):
    """Return a function that runs the flow with two slots, and tells what has happened to its steps."""
    searched, bulk = [], {}
    read, reuse = CacheKey.read, hits.reuse

    async def note_search(key):
        searched.append(key._attempt.assignment.path)
        await read(key)

    def note_bulk(state, command, finished):
        reuse(state, command, finished)
        bulk.update((hit.ordinal, hit) for hit in command.hits if hit.ordinal in finished)

    monkeypatch.setattr(CacheKey, "read", note_search)
    monkeypatch.setattr(hits, "reuse", note_bulk)

    def run(*options, jobs="2"):
        searched.clear()
        bulk.clear()
        result = graft("run", "flow.toml", "--json", "-j", jobs, *options)
        assert result.code == 0, result.err
        events = [json.loads(line) for line in result.out.splitlines()]
        ended = [event for event in events if event.get("path") and "succeeded" in event.values()]
        reused = {event["path"] for event in ended if "taken from" in (event.get("reason") or "")}
        return SimpleNamespace(hits=reused, searched=set(searched), bulk=dict(bulk), out=events[-1]["outputs"])

    return run


@pytest.fixture
def wide(write):
    """Return a function that defines a map, whose items have the number `$N` and the file `raw/$N`."""

    def define(command="cat raw/$N > copy$N", extra=""):
        for number in range(WIDTH):
            write(f"raw/{number}", f"{number}")
        node = f"for_each = '${{ range({WIDTH}) }}'\nrun = {json.dumps(command)}\nenv.N = '${{ item }}'\ncache = '1d'"
        write("flow.toml", f"outputs.a = '${{ a.out }}'\n[nodes.a]\n{node}\n{extra}")

    return define


def test_unchanged_items_need_no_search_and_queued_ones_no_slot(run, wide):
    wide()
    run()
    again = run()
    assert (len(again.hits), again.searched, sorted(again.bulk)) == (WIDTH, set(), [2, 3, 4, 5])
    assert not run(jobs="1").bulk


def test_bulk_hits_count_as_attempts(run, wide, monkeypatch):
    wide()
    run()
    stages = []
    prepare = Hits.prepare
    monkeypatch.setattr(Hits, "prepare", lambda stage, attempt: stages.append(stage) or prepare(stage, attempt))
    assert run().bulk
    totals = stages[0]._host.environment.instruments.totals
    assert (totals[SETTLED], totals[SETTLED_BY_KIND]) == ({("succeeded",): WIDTH}, {("run",): WIDTH})


def test_an_edit_sends_only_its_item_to_the_ordinary_lookup(run, wide, write):
    wide()
    run()
    write("raw/3", "new")
    edited = run()
    assert (edited.searched, Path("copy3").read_text()) == ({"a[3]"}, "new")
    assert 2 in edited.bulk
    assert not run().searched


@pytest.mark.parametrize("extra", ["", "output = 'file'\noutput_path = 'copy${ item }'"])
def test_a_bulk_hit_has_the_footprint_of_an_ordinary_one(run, wide, monkeypatch, extra):
    wide(extra=extra)
    run()
    again = run()
    assert (again.searched, len(again.bulk)) == (set(), WIDTH - 2)
    footprints = {}
    finish = FootprintRecorder.finish

    async def note(recorder, outcome):
        footprints[recorder._assignment.key[2]] = await finish(recorder, outcome)
        return footprints[recorder._assignment.key[2]]

    monkeypatch.setattr(FootprintRecorder, "finish", note)
    shutil.rmtree(RECEIPTS)
    assert run().out == again.out
    assert all(hit.footprint == footprints[ordinal] for ordinal, hit in again.bulk.items())


def test_a_missing_declared_output_is_restored(run, wide):
    wide("cat raw/$N > $(echo copy)$N", "output = 'file'\noutput_path = 'copy${ item }'")
    run()
    os.remove("copy4")
    again = run()
    assert (len(again.hits), again.searched, Path("copy4").read_text()) == (WIDTH, {"a[4]"}, "4")


def test_a_missing_directory_is_created(run, wide):
    wide("mkdir -p made$N")
    run()
    os.rmdir("made4")
    run()
    assert os.path.isdir("made4")


def test_the_cache_stays_the_authority(run, wide, graft, downtime):
    wide()
    run()
    assert not run("--no-cache").hits
    downtime(2 * 24 * 3600)
    assert not run().hits
    assert graft("cache", "rm", "flow/a").code == 0
    assert not RECEIPTS.exists()


def test_an_old_receipt_does_not_vouch_for_a_replaced_entry(run, write, graft, monkeypatch):
    write("flow.toml", "nodes.a = { run = 'sh $(cat name)', cache = '1d' }\noutputs.a = '${ a.out }'")
    write("name", "script")
    write("script", "echo $MODE")
    monkeypatch.setenv("MODE", "debug")
    run("--id", "first")
    (book,) = RECEIPTS.glob("????????*")
    old = book.read_bytes()
    monkeypatch.setenv("MODE", "release")
    assert graft("retry", "first", "--from", "a").code == 0
    book.write_bytes(old)
    assert run().searched == {"a"}  # The old footprint need not be that of the new entry.
    book.write_bytes(old)
    monkeypatch.setenv("MODE", "debug")
    assert run().out == {"a": "debug"}


def test_look_ahead_stops_at_a_step_that_is_no_hit(run, write):
    write(
        "flow.toml",
        """
        nodes.a = { run = "true", cache = "1d" }
        nodes.b = { run = "true", cache = "1d" }
        nodes.fetch = { run = "cp remote ref" }
        nodes.slow = { run = "until cmp -s remote ref; do sleep 0.01; done; until test -s used; do sleep 0.01; done" }
        nodes.use = { run = "cat ref > used", cache = "1d" }
        """,
    )
    for version in ("v1", "v2"):
        write("remote", version)
        run()
    assert Path("used").read_text() == "v2"


@pytest.mark.parametrize("command", ["echo $PARTITION_KEY", "sh $(cat name)"])
def test_a_named_variable_counts_and_those_of_the_job_do_not(run, wide, write, monkeypatch, command):
    wide(command)
    write("name", "script.sh")
    write("script.sh", "echo $PARTITION_KEY")
    monkeypatch.setenv("PARTITION_KEY", "east")
    run()
    for name in ("GITHUB_RUN_ID", "HOSTNAME", "API_TOKEN", "OTHER_KEY"):
        monkeypatch.setenv(name, "2")
    assert not run().searched
    monkeypatch.setenv("PARTITION_KEY", "west")
    assert run().out == {"a": ["west"] * WIDTH}


def test_a_variable_that_appears_selects_other_files(run, wide, write, monkeypatch):
    wide('cat "raw/${GITHUB_REF:-0}"')
    monkeypatch.delenv("GITHUB_REF", raising=False)
    run()
    monkeypatch.setenv("GITHUB_REF", "1")
    assert run().out == {"a": ["1"] * WIDTH}


def test_receipts_have_no_values_in_the_clear(run, wide, monkeypatch):
    wide("echo $PLACE $WORD", "env.WORD = 'hunter2'\nstdin = 'swordfish'")
    monkeypatch.setenv("PLACE", "timbuktu")
    run()
    assert not run().searched
    stored = b"".join(file.read_bytes() for file in RECEIPTS.iterdir())
    assert not any(word in stored for word in (b"hunter2", b"swordfish", b"timbuktu"))


def test_receipts_need_the_key_of_their_data_directory(run, wide, monkeypatch):
    wide()
    monkeypatch.setattr(LocalStore, "encryption_key", lambda store: b"1" * 32)
    run()
    assert not run().searched
    monkeypatch.setattr(LocalStore, "encryption_key", lambda store: b"2" * 32)
    assert len(run().searched) == WIDTH


def test_a_receipt_cannot_confirm_a_guessed_credential(run, wide, monkeypatch):
    wide("test -n $DB_PASSWORD")
    monkeypatch.setenv("DB_PASSWORD", "hunter2")
    run()
    assert not RECEIPTS.exists()


def test_a_damaged_receipt_costs_only_a_search(run, wide):
    wide()
    run()
    (book,) = RECEIPTS.glob("????????*")
    book.write_bytes(book.read_bytes()[:-30] + bytes(30))
    again = run()
    assert (len(again.hits), len(again.searched)) == (WIDTH, 1)


def test_nodes_with_gaps_share_a_digest_of_the_project(run, write, monkeypatch):
    node = "{ run = 'cat $(cat name)', cache = { ttl = '1d', observe = false } }"
    write("flow.toml", "".join(f"nodes.n{n} = {node}\noutputs.n{n} = '${{ n{n}.out }}'\n" for n in range(WIDTH)))
    write("name", "data")
    write("data", "old")
    run()
    scans = []
    scan = project.Project._scan
    monkeypatch.setattr(project.Project, "_scan", lambda self: scans.append(self) or scan(self))
    again = run()
    assert (again.searched, len(again.bulk)) == (set(), WIDTH - 2)
    assert len(scans) <= 3  # for the steps that have a slot, and for the others
    write("data", "new")
    assert set(run().out.values()) == {"new"}


def test_a_file_that_hangs_does_not_hold_up_the_steps_before_it(run, wide, monkeypatch):
    wide("cat raw/$N")
    run()
    released = threading.Event()
    digest = probes._probes["digest_file"]

    def hang_once(file):
        if file.endswith("raw/4") and not hung:
            hung.append(file)
            released.wait()
        return digest(file)

    hung = []
    monkeypatch.setitem(probes._probes, "digest_file", hang_once)
    try:
        again = run()
    finally:
        released.set()
    assert (len(again.hits), 4 in again.bulk) == (WIDTH, False)


# The invariant of probes

TRACED = """
cd sub/../s*b || true; cat ../raw/0 ../raw/*.x ../link/../raw/1 /tmp/no/such > ../copy; cd ..
sh script.sh; python3 -S job.py; python3 -S -m package; python3 -S -c 'import helper'; tool; grep -r x raw
if true; then F=raw/2; fi; cat $F ~/none "$PLACE"; echo --log-dir sub
"""
NO_FILE_ACCESS = {"fspath", "_path_normpath", "_path_splitroot_ex", "getcwd", "urandom"}


def test_a_search_touches_no_path_that_its_receipt_lacks(run, write, monkeypatch):
    """Every call of `os` or `open` from the search to the footprint is within a probe that the receipt repeats."""
    files = {"script.sh": "cat raw/0", "job.py": "import helper", "helper.py": "", "package/__main__.py": ""}
    for name, text in (files | {"bin/tool": "#!/bin/sh", "sub/x": "", "raw/0": "", "raw/1": "", "raw/2": ""}).items():
        write(name, text)
    os.chmod("bin/tool", 0o755)
    os.symlink("sub", "link")
    monkeypatch.setenv("PATH", f"{Path.cwd()}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("PLACE", "nowhere")
    write("flow.toml", f"nodes.a = {{ run = {json.dumps('set +e' + TRACED + 'true')}, cache = '1d' }}")
    run()
    shutil.rmtree(RECEIPTS)

    asked, unrecorded, stored = set(), set(), set()
    by_code = {function.__code__: name for name, function in probes._probes.items()}

    def trace(frame, event, function):
        owner = getattr(function, "__self__", None)
        is_access = getattr(function, "__module__", "") == "posix" or function is open or type(owner) is os.DirEntry
        if event != "c_call" or not is_access or function.__name__ in NO_FILE_ACCESS:
            return
        caller, outermost = frame, None
        while caller is not None:
            if "importlib" in caller.f_code.co_filename or caller.f_code.co_filename.endswith("removals.py"):
                return  # Graft's own modules, and the run's list of known files
            outermost = caller if caller.f_code in by_code else outermost
            caller = caller.f_back
        if outermost is None:
            unrecorded.add(f"{frame.f_code.co_filename}:{frame.f_lineno}: {function.__name__}")
        else:
            code = outermost.f_code
            arguments = [outermost.f_locals[name] for name in code.co_varnames[: code.co_argcount]]
            asked.add(msgspec.msgpack.encode((by_code[code], arguments)))

    def traced(method):
        def call(*arguments):
            sys.setprofile(trace)
            try:
                return method(*arguments)
            finally:
                sys.setprofile(None)

        return call

    for owner, name in (
        (CacheKey, "_code_references"),
        (CacheKey, "_hash"),
        (CommandObservation, "keys"),
        (FootprintRecorder, "_uses"),
    ):
        monkeypatch.setattr(owner, name, traced(getattr(owner, name)))
    assert run().hits == {"a"}

    monkeypatch.setattr(receipts, "still_holds", lambda answer: not stored.add(answer[: -probes.DIGEST_BYTES]))
    assert not run().searched
    assert not unrecorded
    assert asked <= stored
    expected = {"find_scripts", "find_modules", "read_script", "matching_names", "has_name", "_follow_parents"}
    assert {msgspec.msgpack.decode(question)[0] for question in asked} >= expected


def test_environment_that_is_not_activated_costs_no_receipt(run, wide, write, monkeypatch):
    def install(text):
        write(".venv/bin/tool", f"#!/bin/sh\necho {text} $VIRTUAL_ENV")
        Path(".venv/bin/tool").chmod(0o755)

    async def select(*_):
        return PythonEnvironment(f"{Path.cwd()}/.venv/bin/python", f"{Path.cwd()}/.venv/bin", "digest")

    venv.create(".venv", symlinks=True)
    monkeypatch.setattr(PythonEnvironments, "_select", select)
    monkeypatch.setattr(selection, "select_environment", lambda *_, **__: PythonEnvironment())
    wide("tool", "output = 'text'")
    install("old")
    assert run().out == {"a": [f"old {Path.cwd()}/.venv"] * WIDTH}
    again = run()
    assert (len(again.hits), again.searched, len(again.bulk)) == (WIDTH, set(), WIDTH - 2)
    install("new")
    assert run().out == {"a": [f"new {Path.cwd()}/.venv"] * WIDTH}
    assert os.environ.get("VIRTUAL_ENV") != f"{Path.cwd()}/.venv"
