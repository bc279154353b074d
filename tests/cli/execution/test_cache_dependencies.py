"""A cached step runs again when a file that it used, or a cached step that it needs, has changed."""

import json
import os
import re
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, nullcontext
from importlib.util import spec_from_file_location
from pathlib import Path

import pytest

from tests.support.background import background_server


def run(graft, flow, *args):
    """Return the outputs, and the steps that were cache hits."""
    result = graft("run", flow, *args)
    assert result.code == 0, result.err
    server = args[args.index("--server") :] if "--server" in args else ()
    events = graft("events", "last", *server).out
    return json.loads(result.out), set(re.findall(r"taken from [^/]+/(\S+),", events))


def write_flow(module, functions, options=""):
    nodes = "".join(f"[nodes.{name}]\npython = '{module}:{name}'\ncache = '1d'\n{options}\n" for name in functions)
    outputs = "".join(f"{name} = '${{ {name}.out }}'\n" for name in functions)
    Path("flow.toml").write_text(f"graft = 1\nname = 'f'\n{nodes}[outputs]\n{outputs}")


READERS = """
    import asyncio, glob, os, pkgutil, sqlite3, subprocess, threading
    from concurrent.futures import ThreadPoolExecutor
    from contextlib import closing
    from pathlib import Path
    import trio

    def plain(): return Path("plain").read_text()
    def listed(): return str(len(glob.glob("parts/*")))
    def probed(): return "2" if os.path.exists("probed") else "1"
    def sized(): return str(Path("sized").stat().st_size)
    def resource(): return pkgutil.get_data("reader_data", "resource").decode()
    def command(): return subprocess.check_output("cat command", shell=True, text=True)
    async def in_trio(): return await trio.Path("in_trio").read_text()
    async def in_asyncio(): return await asyncio.to_thread(Path("in_asyncio").read_text)

    def optional():
        try:
            return Path("optional").read_text()
        except FileNotFoundError:
            return "1"

    def pooled():
        with ThreadPoolExecutor() as pool:
            return pool.submit(Path("pooled").read_text).result()

    def threaded():
        found = []
        thread = threading.Thread(target=lambda: found.append(Path("threaded").read_text()))
        thread.start()
        thread.join()
        return found[0]

    def queried():
        with closing(sqlite3.connect("queried")) as database:
            return str(database.execute("pragma user_version").fetchone()[0])
"""


def test_each_task_depends_on_the_files_that_it_used(graft, write):
    def query(version):
        with closing(sqlite3.connect("queried")) as database:
            database.execute(f"pragma user_version = {version}")

    files = ("plain", "command", "in_trio", "in_asyncio", "pooled", "threaded")
    edits = {name: lambda version, name=name: write(name, version) for name in files} | {
        "listed": lambda version: write(f"parts/{version}", ""),
        "sized": lambda version: write("sized", "x" * int(version)),
        "resource": lambda version: write("reader_data/resource", version),
        "queried": query,
    }
    created = {name: lambda version, name=name: write(name, version) for name in ("probed", "optional")}
    names = {*edits, *created}
    write("readers.py", READERS)
    write("reader_data/__init__.py", "")
    write_flow("readers", names)
    for edit in edits.values():
        edit("1")
    assert run(graft, "flow.toml") == (dict.fromkeys(names, "1"), set())
    write("unrelated", "")
    edits.pop("plain")("2")
    assert run(graft, "flow.toml") == (dict.fromkeys(names, "1") | {"plain": "2"}, names - {"plain", "command"})
    assert "it ran because `plain` changed since" in graft("explain", "last", "plain").out
    for edit in (edits | created).values():
        edit("2")
    assert run(graft, "flow.toml") == (dict.fromkeys(names, "2"), {"plain"})


PROBES = """
    import os
    from pathlib import Path

    def resolved(): return int(Path("current/value").resolve().read_text())
    def real(): return int(Path(os.path.realpath("current/value")).read_text())
    def target(): return int(os.readlink("current")[-1])
    def through_parent(): return int(Path("sizes/../current/value").read_text())
    def outside(): return int(Path("mounted/value").resolve().read_text())
    def scanned(): return sum(entry.stat().st_size for entry in os.scandir("sizes"))
    def link_size(): return os.lstat("sizes/file").st_size
    def accessible(): return 1 + os.access("flag", os.R_OK)
    def present(): return 1 + os.path.lexists("flag")
    def names(): return len(next(os.walk("sizes"))[2])
    def is_directory(): return int(Path("sizes").is_dir())
"""


@pytest.mark.release
def test_links_and_every_kind_of_probe_count(graft, write, tmp_path_factory):
    write("probes.py", PROBES)
    write_flow("probes", names := set(re.findall(r"def (\w+)", PROBES)))
    Path("mounted").symlink_to(tmp_path_factory.mktemp("mounted"))
    for name, text in {"v1/value": "1", "v2/value": "2", "mounted/value": "1", "sizes/file": "x"}.items():
        write(name, text)
    Path("current").symlink_to("v1")
    for hits in (set(), names):
        assert run(graft, "flow.toml") == (dict.fromkeys(names, 1), hits)
    Path("current").unlink()
    Path("current").symlink_to("v2")
    for name, text in {"mounted/value": "2", "sizes/file": "xx", "flag": ""}.items():
        write(name, text)
    unaffected = {"names": 1, "is_directory": 1}
    assert run(graft, "flow.toml") == (dict.fromkeys(names, 2) | unaffected, set(unaffected))


QUERIES = """
    import sqlite3
    from contextlib import closing
    from pathlib import Path

    def _count(name, setup="", **options):
        with closing(sqlite3.connect(name, **options)) as database:
            database.executescript(setup)
            return database.execute("select count(*) from t").fetchone()[0]

    def plain(): return _count("live db", "create table if not exists t(x)")
    def read_only(): return _count("file:live%20db?mode=ro", uri=True)
    def shared(): return _count("live db", check_same_thread=False)
    def argument(path: Path = Path("live db")): return _count(path)
    def attached(): return _count(":memory:", "attach 'live db' as live")
    def load(): return _count("loaded", "create table if not exists t(x); insert into t values (1)")

    def overtaken():
        count = _count("live db")
        if count == 1:  # on a connection whose statements are not observed, like those of another process
            _count("live db", "insert into t values (1)", check_same_thread=False)
        return count
"""


@pytest.fixture
def live_database(write):
    """Return the connection of an application, whose commits stay in the write-ahead log."""
    write("queries.py", QUERIES)
    with closing(sqlite3.connect("live db", isolation_level=None)) as database:
        database.executescript("pragma journal_mode = wal; create table t(x); insert into t values (1)")
        yield database


@pytest.mark.release
def test_commits_in_a_write_ahead_log_count(graft, live_database):
    readers = {"plain", "read_only", "shared", "argument", "attached"}
    write_flow("queries", names := {*readers, "load"})
    for hits in (set(), names):
        assert run(graft, "flow.toml") == (dict.fromkeys(names, 1), hits)
    live_database.execute("insert into t values (1)")
    assert run(graft, "flow.toml") == (dict.fromkeys(readers, 2) | {"load": 1}, {"load"})
    assert "it ran because `live db` changed since" in graft("explain", "last", "plain").out


@pytest.mark.release
def test_a_query_that_a_commit_overtook_is_not_cached(graft, live_database):
    write_flow("queries", ["overtaken"])
    assert run(graft, "flow.toml")[0] == {"overtaken": 1}
    assert "not cached: live db changed while the step ran" in graft("logs", "last").out
    assert run(graft, "flow.toml")[0] == {"overtaken": 2}


PARTITIONS = """
    import pandas

    def total(): return int(pandas.read_parquet("sales").amount.sum())
    def export(): pandas.DataFrame({"amount": [1]}).to_csv("exports/amounts.csv")
"""


@pytest.mark.release
def test_a_directory_that_a_library_reads_natively_counts(graft, write):
    import pandas

    write("partitions.py", PARTITIONS)
    write_flow("partitions", ["total", "export"])
    Path("sales/2026").mkdir(parents=True)
    for day, total, hits in [(1, 1, set()), (2, 2, {"export"}), (2, 2, {"export", "total"})]:
        pandas.DataFrame({"amount": [1]}).to_parquet(f"sales/2026/{day}.parquet")
        write(f"exports/{day}", "")
        assert run(graft, "flow.toml") == ({"total": total, "export": None}, hits)


@pytest.mark.release
def test_a_miss_is_explained_by_a_file_that_the_new_result_does_not_use(graft, write):
    write(
        "rates.py", "import functools, pathlib\n@functools.cache\ndef load(): return pathlib.Path('rate').read_text()"
    )
    write("rate_steps.py", "import rates\ndef uses(): return rates.load()\ndef other(): return 1")
    flow = "graft = 1\nname = 'f'\nnodes.other = { python = 'rate_steps:other', cache = '1d', when = '%s' }\n"
    flow += "outputs.other = '${ default(other.out, 0) }'\n"
    write("flow.toml", flow % "len(uses.out) > 0" + "nodes.uses.python = 'rate_steps:uses'")
    write("rate", "1")
    run(graft, "flow.toml")
    write("flow.toml", flow % "True")  # so `other` no longer runs after the memo was filled
    write("rate", "2")
    assert run(graft, "flow.toml")[1] == set()
    assert "it ran because `rate` changed since" in graft("explain", "last", "other").out
    write("rate", "3")
    assert run(graft, "flow.toml")[1] == {"other"}


CONSTANTS = """
    from pathlib import Path

    QUERY = Path("query.sql").read_text()

    def fetch(): return QUERY
    def other(): return 1
"""


@pytest.mark.release
def test_files_read_on_import_count_and_other_tasks_do_not(graft, write):
    write("constant_steps.py", CONSTANTS)
    write_flow("constant_steps", ["fetch", "other"])
    for query, hits in [("a", set()), ("b", set()), ("b", {"fetch", "other"})]:
        write("query.sql", query)
        assert run(graft, "flow.toml") == ({"fetch": query, "other": 1}, hits)
    write("constant_steps.py", CONSTANTS.replace("return 1", "return 2"))
    assert run(graft, "flow.toml") == ({"fetch": "b", "other": 2}, {"fetch"})


MEMOS = {
    "decorator": "import functools\n@functools.cache\ndef load(): return open_it()",
    "variable": "value = None\ndef load():\n    global value\n    value = value or open_it()\n    return value",
    "attribute": "class C:\n    d = {}\ndef load(): return C.d.get(0) or C.d.setdefault(0, open_it())",
}


@pytest.mark.matrix
@pytest.mark.parametrize("memo", MEMOS)
def test_a_file_that_an_earlier_task_memoized_counts(graft, write, memo):
    write("memo.py", f"import pathlib\ndef open_it(): return pathlib.Path('settings').read_text()\n{MEMOS[memo]}")
    write("memo_steps.py", "from memo import load\ndef get(): return load()")
    nodes = "nodes.first.python = 'memo_steps:get'\n"
    nodes += "nodes.second = { python = 'memo_steps:get', cache = '1d', needs = ['first'] }"
    write("flow.toml", f"graft = 1\nname = 'f'\n{nodes}\noutputs.second = '${{ second.out }}'")
    for version, hits in [("1", set()), ("2", set()), ("2", {"second"})]:
        write("settings", version)
        assert run(graft, "flow.toml") == ({"second": version}, hits)


ITEMS = """
    import logging
    from pathlib import Path
    from graft import flow, task

    DATA, OPTIONS, log = Path("data"), {"encoding": "utf-8"}, logging.getLogger("items")

    @task(cache="1d")
    def read(number: int) -> str:
        log.info("reading in %s", DATA)
        with open("ran", "a") as ran:
            ran.write("x")
        Path(f"copy{number}").write_text((DATA / str(number)).read_text(**OPTIONS))
        return Path(f"copy{number}").read_text()

    @flow
    def items():
        return read.map([0, 1, 2])
"""


def test_items_depend_on_their_own_inputs_and_outputs_only(graft, write):
    write("item_flow.py", ITEMS)
    for name in "012":
        write(f"data/{name}", "old")
    run(graft, "item_flow.py")
    write("data/1", "new")
    Path("copy0").unlink()
    assert run(graft, "item_flow.py") == ({"result": ["old", "new", "old"]}, {"read[2]"})
    assert Path("copy0").exists()


def test_a_task_that_updates_a_file_it_read_is_not_cached(graft, write):
    write("count", "")
    write(
        "counting.py",
        "from pathlib import Path\ndef add(): return Path('count').write_text(Path('count').read_text() + 'x')",
    )
    write_flow("counting", ["add"])
    assert [run(graft, "flow.toml")[0]["add"] for _ in range(2)] == [1, 2]
    assert "not cached: count changed while the step ran" in graft("logs", "last").out


@pytest.mark.release
def test_modules_from_import_hooks_and_computed_names_count(graft, write, monkeypatch, tmp_path_factory):
    source = tmp_path_factory.mktemp("editable") / "rates.py"

    class Finder:
        @staticmethod
        def find_spec(name, path=None, target=None):
            return spec_from_file_location(name, source) if name == "hooked_rates" else None

    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, Finder])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    steps = """
        import hooked_rates, pydoc
        def hooked(): return hooked_rates.RATE
        def first(): return pydoc.locate("rate_plugins.flat.RATE")
        def second(): return pydoc.locate("rate_plugins.flat.RATE")
    """
    write("hooked_steps.py", steps)
    write_flow("hooked_steps", names := {"hooked", "first", "second"})
    for hooked, plugin in [(1, 1), (2, 1), (2, 2)]:
        source.write_text(f"RATE = {hooked}")
        write("rate_plugins/flat.py", f"RATE = {plugin}")
        assert run(graft, "flow.toml")[0] == {"hooked": hooked, "first": plugin, "second": plugin}
    assert run(graft, "flow.toml")[1] == names


NESTED_PATHS = """
    from pathlib import Path
    import pandas, pyarrow, pydantic
    from graft import flow, task

    def read_natively(path):
        return pyarrow.OSFile(str(path)).read().decode()

    class Job(pydantic.BaseModel):
        source: Path

    @task
    def manifest() -> pandas.DataFrame:
        return pandas.DataFrame({"file": [Path("input")]})

    @task(cache="1h")
    def from_model(job: Job) -> str:
        return read_natively(job.source)

    @task(cache="1h")
    def from_frame(files: pandas.DataFrame) -> str:
        return read_natively(files["file"][0])

    @flow
    def read(job: Job):
        return [from_model(job), from_frame(manifest())]
"""


@pytest.mark.release
def test_paths_in_models_and_frames_count(graft, write):
    write("nested_paths.py", NESTED_PATHS)
    for text in ("old", "newer"):
        write("input", text)
        assert run(graft, "nested_paths.py", "--job", '{"source": "input"}')[0] == {"result": [text, text]}


CHILDREN = """
    import multiprocessing
    from concurrent.futures import ProcessPoolExecutor
    from pathlib import Path

    QUERY = Path("constant").read_text()

    def constant(): return QUERY
    def plain(): return Path("plain").read_text()

    def spawned():
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            return pool.submit(Path("spawned").read_text).result()

    def forked():
        queue = multiprocessing.get_context("fork").SimpleQueue()
        multiprocessing.get_context("fork").Process(target=lambda: queue.put(Path("forked").read_text())).start()
        return queue.get()
"""


@pytest.mark.parametrize(
    "where", [pytest.param("bundle", marks=pytest.mark.slow), pytest.param("process", marks=pytest.mark.release)]
)
def test_files_count_in_other_processes_and_directories(graft, write, tmp_path_factory, where):
    write("child_steps.py", CHILDREN)
    write_flow(
        "child_steps",
        names := {"constant", "plain", "spawned", "forked"},
        "executor = 'process'" * (where == "process"),
    )
    with background_server(tmp_path_factory.mktemp("server")) as address:
        for name in names:
            write(name, "1")
        options = ("--server", address) * (where == "bundle")
        assert run(graft, "flow.toml", *options) == (dict.fromkeys(names, "1"), set())
        for name in names - {"constant"}:
            write(name, "2")
        assert run(graft, "flow.toml", *options) == (dict.fromkeys(names, "2") | {"constant": "1"}, {"constant"})
        write("constant", "2")
        assert run(graft, "flow.toml", *options) == (dict.fromkeys(names, "2"), set())


@pytest.mark.release
@pytest.mark.parametrize("where", ["process", "bundle"])
def test_a_function_that_starts_a_program_depends_on_its_project(graft, write, tmp_path_factory, where):
    write("starters.py", "import os\ndef total(): return os.popen('cat $(echo tnuoma | rev)').read()")
    write_flow("starters", ["total"], "executor = 'process'" * (where == "process"))
    with background_server(tmp_path_factory.mktemp("server")) if where == "bundle" else nullcontext() as address:
        options = ("--server", address) * (where == "bundle")
        for amount, hits in [("1", set()), ("1", {"total"}), ("2", set())]:
            write("amount", amount)
            assert run(graft, "flow.toml", *options) == ({"total": amount}, hits)


def test_an_entry_of_other_rules_is_a_miss(graft, write, monkeypatch):
    write("flow.toml", "nodes.a = { run = 'true', cache = { key = ['inputs'], ttl = '1d' } }")
    graft("run", "flow.toml")
    monkeypatch.setattr("graft.worker.cache.keys.RULES", ("cache rules", b"next"))
    assert "ran because `cache rules` changed" in graft("run", "flow.toml").err


CONVERT = "run = 'cat a.in > a.out'\ncache = '1d'"
MERGE = """run = 'for part in $PARTS; do cat $part.out; done'\nenv.PARTS = 'a b'\ncache = '1d'"""
SHAPES = {
    "direct": f"[nodes.convert]\n{CONVERT}\n[nodes.merge]\nneeds = ['convert']\n{MERGE}",
    "indirect": f"[nodes.convert]\n{CONVERT}\n[nodes.pause]\nneeds = ['convert']\nsleep = '1ms'\n"
    f"[nodes.merge]\nneeds = ['pause']\n{MERGE}",
    "map": f"[nodes.convert]\nfor_each = [1]\n{CONVERT}\n[nodes.merge]\nneeds = ['convert']\n{MERGE}",
    "groups": f"[nodes.one.nodes.convert]\n{CONVERT}\n[nodes.two]\nneeds = ['one']\n[nodes.two.nodes.merge]\n{MERGE}",
}


@pytest.mark.matrix
@pytest.mark.parametrize("shape", SHAPES)
def test_a_step_depends_on_the_keys_of_cached_steps_that_it_needs(graft, write, shape):
    result = "two.out.merge" if shape == "groups" else "merge.out"
    write("flow.toml", f"graft = 1\nname = 'f'\n{SHAPES[shape]}\n[outputs]\nmerged = '${{ {result} }}'")
    write("b.out", "5\n")
    for version, hit_count in [("1", 0), ("1", 2), ("2", 0)]:
        write("a.in", f"{version}\n")
        outputs, hits = run(graft, "flow.toml")
        assert (outputs, len(hits)) == ({"merged": f"{version}\n5"}, hit_count)


def test_a_step_that_reads_a_result_depends_only_on_that(graft, write):
    nodes = f"[nodes.convert]\n{CONVERT}\n[nodes.show]\nexec = ['echo', '${{ convert.out }}']\ncache = '1d'"
    write("flow.toml", f"graft = 1\nname = 'f'\n{nodes}\n[outputs]\nshown = '${{ show.out }}'")
    for version, hits in [("1", set()), ("2", {"show"})]:
        write("a.in", version)
        assert run(graft, "flow.toml")[1] == hits


HANDOVER = """
    from pathlib import Path
    from graft import flow, task

    @task(cache="1d")
    def convert(number: int) -> None:
        Path("part").write_text(str(number))

    @task(cache="1d")
    def merge() -> int:
        return int(Path("part").read_text())

    @flow
    def handover(number: int):
        return merge().after(convert(number))
"""


@pytest.mark.release
def test_a_task_is_reused_only_while_the_files_that_it_hands_over_are_intact(graft, write):
    write("handover.py", HANDOVER)
    for number, hits in [(1, set()), (2, set()), (1, set()), (1, {"convert", "merge"})]:
        assert run(graft, "handover.py", "--number", str(number)) == ({"result": number}, hits)


SPAWNERS = """
    import multiprocessing
    from pathlib import Path

    def send(queue, name): queue.put(Path(name).read_text())
    def loaded(): return text

    def load():
        global text
        text = Path("initializer").read_text()

    def start(method):
        context = multiprocessing.get_context(method)
        process = context.Process(target=send, args=(queue := context.SimpleQueue(), method))
        process.start()
        process.join()
        return queue.get()

    def spawn(): return start("spawn")
    def forkserver(): return start("forkserver")

    def initializer():
        with multiprocessing.get_context("spawn").Pool(1, load) as pool:
            return pool.apply(loaded)

    def parallel():
        import joblib
        return joblib.Parallel(2)([joblib.delayed(Path("parallel").read_text)()])[0]
"""


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("spawn", marks=pytest.mark.slow),
        *(pytest.param(name, marks=pytest.mark.release) for name in ("forkserver", "initializer", "parallel")),
    ],
)
@pytest.mark.release
def test_files_count_in_new_interpreters(graft, write, name):
    write("spawners.py", SPAWNERS)
    write_flow("spawners", [name])
    for version, hits in [("1", set()), ("2", set()), ("2", {name})]:
        write(name, version)
        assert run(graft, "flow.toml") == ({name: version}, hits)


LATE_STEPS = """
    import inspect, os, pickle
    import shared_settings

    def is_observed():
        assert pickle.loads(pickle.dumps(os.stat)) is os.stat
        assert all(os.stat in names for names in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks))
        return not inspect.isbuiltin(os.stat)

    def setting(): return shared_settings.VALUE
"""
LATE_CALLER = """
import inspect, os, pathlib, graft

assert graft.run("uncached.toml") == {"is_observed": False}
for value in "23":
    pathlib.Path("setting").write_text(value)
    assert graft.run("flow.toml") == {"is_observed": True, "setting": value}
assert inspect.isbuiltin(os.stat)
"""


@pytest.mark.release
def test_observation_starts_with_the_first_flow_that_caches_a_function(graft, write, monkeypatch, tmp_path_factory):
    package = tmp_path_factory.mktemp("editable")
    (package / "shared_settings.py").write_text("import pathlib\nVALUE = pathlib.Path('setting').read_text()")
    monkeypatch.setenv("PYTHONPATH", str(package))
    write("late_steps.py", LATE_STEPS)
    write("setting", "1")
    write_flow("late_steps", ["is_observed"])
    write("uncached.toml", Path("flow.toml").read_text().replace("cache = '1d'", ""))
    write_flow("late_steps", ["is_observed", "setting"])
    subprocess.run([sys.executable, "-c", LATE_CALLER], check=True)


PARTIAL_STEPS = """
    import glob
    from pathlib import Path

    def load(): return Path("rate").read_text() + str(len(glob.glob("*.csv")))
    def report(value): return value
"""
PARTIAL_FLOW = """
    graft = 1
    name = "f"
    nodes.load = { python = "partial_steps:load", cache = "1d" }
    nodes.report = { python = "partial_steps:report", with.value = "${ load.out }" }
"""
EDITS = {
    "edited": ("rate", lambda: Path("rate").write_text("2")),
    "deleted": ("rate", lambda: Path("rate").unlink()),
    "listed": (".", lambda: Path("new.csv").touch()),
}


def postdate(path):
    later = time.time() + 60  # file timestamps are coarser than the clock
    os.utime(path, (later, later))


@pytest.mark.matrix
@pytest.mark.parametrize(("edit", "option"), [("edited", "--from"), ("deleted", "--only"), ("listed", "--from")])
def test_a_partial_run_checks_the_files_that_a_cached_function_used(graft, write, edit, option):
    write("partial_steps.py", PARTIAL_STEPS)
    write("flow.toml", PARTIAL_FLOW)
    write("rate", "1")
    for _ in range(1 + (edit == "deleted")):  # the second is a cache hit
        assert graft("run", "flow.toml").code == 0
    write("rate", "1")
    assert graft("run", "flow.toml", option, "report").code == 0
    file, change = EDITS[edit]
    change()
    postdate(file if Path(file).exists() else ".")
    outcome = "has changed" if option == "--from" else "changed after run"  # `--only` may not rerun `load`
    assert f"{file}, which load reads, {outcome}" in graft("run", "flow.toml", option, "report").err


@pytest.mark.release
def test_an_upgrade_reruns_a_cached_function_whose_files_have_changed(graft, write, monkeypatch, tmp_path_factory):
    # The function lists its directory, so the command's temporary files must go elsewhere.
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path_factory.mktemp("temporary")))
    write("partial_steps.py", PARTIAL_STEPS)
    write("flow.toml", PARTIAL_FLOW + '    nodes.last = { needs = ["report"], run = "false" }')
    write("rate", "1")
    assert graft("run", "flow.toml", "--id", "old").code != 0
    postdate(write("rate", "2"))
    write("flow.toml", PARTIAL_FLOW + '    nodes.last = { needs = ["report"], run = "true" }')
    assert graft("run", "flow.toml").code == 0  # it replaces the entry
    upgraded = graft("upgrade", "old", "--to", "flow.toml", "--stale", "rerun")  # An ordinary step follows it.
    assert "runs again: load (rate has changed)" in upgraded.err


@pytest.mark.release
def test_a_module_that_has_not_run_does_not_cause_a_reload(graft, write):
    steps = """
        import contextlib, itertools
        with contextlib.suppress(SyntaxError):
            import uncompiled
        calls = itertools.count(1)
        def count(): return next(calls)
    """
    write("uncompiled.py", "(")
    write("counted_steps.py", steps)
    nodes = "nodes.first.python = 'counted_steps:count'\n"
    nodes += "nodes.second = { python = 'counted_steps:count', cache = '1d', needs = ['first'] }"
    write("flow.toml", f"graft = 1\nname = 'f'\n{nodes}\noutputs.second = '${{ second.out }}'")
    assert run(graft, "flow.toml")[0] == {"second": 2}


@pytest.mark.release
def test_a_partial_run_on_a_server_checks_the_files_that_a_cached_function_used(graft, write, tmp_path_factory):
    write("partial_steps.py", PARTIAL_STEPS)
    write("flow.toml", PARTIAL_FLOW)
    write("rate", "1")
    with background_server(tmp_path_factory.mktemp("server")) as address:
        command = ("run", "flow.toml", "--server", address)
        assert graft(*command).code == 0
        postdate(".")
        assert graft(*command, "--from", "report").code == 0
        for file, change in (EDITS[edit] for edit in ("listed", "edited", "deleted")):
            change()
            postdate(".")
            assert f"runs again: {file}, which load reads, has changed" in graft(*command, "--from", "report").err


@pytest.mark.release
def test_a_pattern_that_ends_in_a_literal_name_counts(graft, write):
    """Python 3.13 tests that name with an `os.lstat` that it has bound on import."""
    write("days.py", "from pathlib import Path\ndef complete(): return len(list(Path('days').glob('*/_SUCCESS')))")
    write_flow("days", ["complete"])
    write("days/monday/part", "")
    assert run(graft, "flow.toml") == ({"complete": 0}, set())
    write("days/monday/_SUCCESS", "")
    assert run(graft, "flow.toml") == ({"complete": 1}, set())
