"""A cached step runs again when a file has changed that Polars, DuckDB or PyArrow opened for it."""

import errno
import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from graft.platform import LINUX, inotify
from graft.worker.cache import native_opens
from tests.cli.conftest import CommandResult
from tests.cli.execution.test_cache_dependencies import run, write_flow
from tests.support.terminals import graft_process

pytestmark = pytest.mark.skipif(not LINUX, reason="needs inotify")

# These open files through libc. The real libraries would leave threads in this process, which later tests fork.
READERS = """
    import ctypes, os

    def never_called():
        import polars

    def open_natively(path, flags=os.O_RDONLY):
        return open(ctypes.CDLL(None).open(path.encode(), flags, 0o644), "r" if flags == os.O_RDONLY else "w")

    def read(path):
        with open_natively(path) as file:
            return int(file.read())

    def write(path, number):
        with open_natively(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as file:
            file.write(str(number))

    RATE = read("constant")

    def plain(): return read("data/plain")
    def constant(): return RATE
    def linked(): return read("current/nested/value")
    def outside(): return read("outside")

    def exports():
        write("export", read("data/plain"))
        return read("export")

    def counts():
        write("data/plain", read("data/plain") + 1)
        return read("data/plain")
"""


@pytest.fixture
def project(write):
    write("natives.py", READERS)
    write("constant", "1")
    write("data/plain", "1")


@pytest.mark.parametrize("name", ["plain", "constant", "linked", "outside", "exports"])
def test_a_native_read_counts(graft, write, project, tmp_path_factory, name):
    outside = tmp_path_factory.mktemp("outside") / "value"
    Path("outside").symlink_to(outside)

    def edit(version):
        if name == "linked":
            write(f"v{version}/nested/value", version)
            Path("current").unlink(missing_ok=True)
            Path("current").symlink_to(f"v{version}")
        elif name == "outside":
            outside.write_text(version)
        else:
            write("constant" if name == "constant" else "data/plain", version)

    write_flow("natives", [name])
    for version in (1, 2):
        edit(str(version))
        assert run(graft, "flow.toml") == ({name: version}, set())
        write(f"unrelated-{version}", "")
        assert run(graft, "flow.toml") == ({name: version}, {name})
    assert native_opens._watcher is None


def test_a_step_that_updates_what_it_read_is_not_cached(graft, project):
    write_flow("natives", ["counts"])
    assert [run(graft, "flow.toml") for _ in range(2)] == [({"counts": 2}, set()), ({"counts": 3}, set())]


LIBRARIES = """
    def polars():
        import polars
        return polars.read_csv("polars.csv")["n"].sum()

    def pattern():
        import polars
        return polars.scan_csv("parts/*.csv").collect().height

    def duckdb():
        import duckdb
        with duckdb.connect() as database:
            return database.sql("SELECT sum(n) FROM 'duckdb.csv'").fetchall()[0][0]

    def database():
        import duckdb
        with duckdb.connect("shop.duckdb") as database:
            return database.sql("SELECT n FROM sales").fetchall()[0][0]

    def pyarrow():
        from pyarrow import csv
        return csv.read_csv("pyarrow.csv")["n"][0].as_py()
"""


@pytest.mark.parametrize(
    ("names", "options"),
    [
        pytest.param(["polars", "pattern", "duckdb", "pyarrow"], "", marks=pytest.mark.release, id="concurrent"),
        pytest.param(["polars"], "", marks=pytest.mark.slow, id="polars"),
        pytest.param(["polars"], "executor = 'process'", marks=pytest.mark.release, id="process"),
        *(
            pytest.param([name], "", marks=pytest.mark.release, id=name)
            for name in ("pattern", "duckdb", "database", "pyarrow")
        ),
    ],
)
def test_the_real_libraries(write, tmp_path, names, options):
    def graft(*arguments):
        return CommandResult(*graft_process(*arguments, cwd=tmp_path))

    write("libraries.py", LIBRARIES)
    write_flow("libraries", names, options)
    for version in (1, 2):
        for file in ("polars.csv", "duckdb.csv", "pyarrow.csv", f"parts/{version}.csv"):
            write(file, f"n\n{version}\n")
        if "database" in names:
            statement = f"CREATE OR REPLACE TABLE sales AS SELECT {version} n"
            fill = f"import duckdb; duckdb.connect('shop.duckdb').execute({statement!r}).close()"
            subprocess.run([sys.executable, "-c", fill], check=True)
        assert run(graft, "flow.toml") == (dict.fromkeys(names, version), set())
    write("unrelated", "")
    assert run(graft, "flow.toml") == (dict.fromkeys(names, 2), set(names))


SCRIPT = """
    import polars as pl
    import graft

    @graft.task(cache="1d")
    def add_up() -> int:
        return pl.read_csv("sales.csv")["n"].sum()

    @graft.flow
    async def total() -> int:
        return await add_up()

    if __name__ == "__main__":
        for version in "12":
            with open("sales.csv", "w") as file:
                file.write(f"n\\n{version}\\n")
            print(graft.run(total))
"""


@pytest.mark.release
@pytest.mark.parametrize(
    "command",
    [["script.py"], ["-c", dedent(SCRIPT).replace("async ", "").replace("await ", "")]],
    ids=["async", "by value"],
)
def test_a_task_of_a_program(write, command):
    write("script.py", SCRIPT)
    done = subprocess.run([sys.executable, *command], capture_output=True, text=True)
    assert done.stdout == "1\n2\n", done.stderr


def exhaust_watches(self, path, mask):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize(
    ("target", "name", "value", "reason"),
    [
        (inotify, "LINUX", False, "no inotify"),
        (inotify.Inotify, "watch", exhaust_watches, "max_user_watches"),
        (native_opens, "MAX_DIRECTORIES", 1, "directories"),
    ],
    ids=["macOS", "watches", "directories"],
)
def test_unseen_opens_are_a_gap(graft, project, write, monkeypatch, target, name, value, reason):
    monkeypatch.setattr(target, name, value)
    write_flow("natives", ["plain"])
    graft("run", "flow.toml")
    assert reason in graft("logs", "last").out
    assert "taken from" in graft("run", "flow.toml").err
    write("unrelated", "")
    assert "unrelated had changed" in graft("run", "flow.toml").err


def test_an_overflow_of_the_queue_is_reported(tmp_path):
    limit = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    if limit > 100_000:
        pytest.skip("the queue is too long to fill")
    (tmp_path / "a").touch()
    first = native_opens.start_recording((str(tmp_path),), lambda path: False)
    for _ in range(limit):
        os.close(os.open(tmp_path / "a", os.O_RDONLY))
    (tmp_path / "new").mkdir()  # whose event is lost
    (tmp_path / "new/b").touch()
    second = native_opens.start_recording((str(tmp_path),), lambda path: False)
    (tmp_path / "new/b").read_text()
    for recording in (first, second):
        native_opens.stop_recording(recording)
    assert "max_queued_events" in first.problem
    assert (second.problem, second.files) == ("", {str(tmp_path / "new/b"): "read"})


def test_a_listing_has_the_names_from_the_start(tmp_path):
    (tmp_path / "old").touch()
    recording = native_opens.start_recording((str(tmp_path),), lambda path: False)
    os.close(os.open(tmp_path, os.O_RDONLY))
    (tmp_path / "old").rename(tmp_path / "new")
    native_opens.stop_recording(recording)
    assert recording.listings == {str(tmp_path): {"old"}}
