"""Without the kernel's help, native code in real tasks still works on copies, or is caught."""

import os
import sys
from pathlib import Path

import duckdb
import pytest

from graft.errors import UsageError
from graft.sim.full.scratch import shared_view
from tests.sim.real_flows import NATIVE, findings, real_flow

FILES = {"project/top": "1\n", "project/data/deep/in": "2\n", "elsewhere/file": "3\n", "elsewhere/tree/leaf": "4\n"}


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path / "project")
    links = {"inner": Path("top").resolve(), "file": "../elsewhere/file", "tree": "../elsewhere/tree"}
    for name, target in (links | {"loop": "loop", "up": "..", "tree/self": "."}).items():
        Path(name).symlink_to(target)
    return tmp_path


def contents(root):
    return {name: (root / name).read_text() for name in FILES}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("top", "top"),
        ("data/deep/in", "data/deep/in"),
        ("inner", "top"),
        ("file", "file"),
        ("tree/self/leaf", "tree/leaf"),
        ("up/project/top", "top"),
    ],
)
def test_a_native_write_changes_only_a_copy_and_is_compared(root, path, name):
    simulator = real_flow(f"assert native_append({path!r}, 'x\\n')", module=NATIVE)
    assert findings(simulator).endswith(f"left 3 lines instead of 2 in {name}")
    assert contents(root) == FILES


@pytest.mark.release
@pytest.mark.parametrize(
    ("statement", "problem"),
    [("insert into visits values (1)", "left 2 rows instead of 1 in log.duckdb:visits"), ("delete from visits", "")],
)
def test_an_existing_duckdb_file_is_compared_by_rows(statement, problem):
    duckdb.connect("log.duckdb").execute("create table visits(n int)").close()
    before = Path("log.duckdb").read_bytes()
    script = f"create or replace table other as select 1; {statement}"
    simulator = real_flow(f"with duckdb.connect('log.duckdb') as db: db.execute('{script}')", module="import duckdb")
    assert findings(simulator).partition("the run ")[2] == problem
    assert Path("log.duckdb").read_bytes() == before


def test_a_run_starts_with_the_original_files_and_only_changes_are_copied_again():
    body = (
        "if not Path('new').exists():\n"
        "    STARTS.append((sorted(os.listdir()), Path('top').read_text(), Path('data/deep/in').read_text()))\n"
        "    STAMPS.add(os.stat('file').st_ctime_ns)\n"
        "    native_append('top'); native_append('new'); os.rename('data', 'moved'); os.chmod('moved', 0o500)\n"
        "    os.symlink('tree', 'data')"
    )
    simulator = real_flow(body, module=f"{NATIVE}STARTS, STAMPS = [], set()")
    assert findings(simulator) == ""
    module = sys.modules["real_code"]
    assert module.STARTS[0][1:] == ("1\n", "2\n")
    assert len(module.STARTS) > 1
    assert all(start == module.STARTS[0] for start in module.STARTS)
    assert len(module.STAMPS) == 1


@pytest.mark.parametrize(("limit", "not_copied"), [("MAX_COPY_BYTES", "data/deep/in"), ("MAX_ENTRIES", "data")])
def test_beyond_a_limit_python_can_read_and_native_code_cannot_write(root, monkeypatch, limit, not_copied):
    monkeypatch.setattr(f"graft.sim.full.scratch.{limit}", 1)
    real_flow("assert not any(map(native_append, ['data/deep/in', '../elsewhere/file']))", module=NATIVE)
    assert not_copied in shared_view.view.not_copied()
    del sys.modules["real_code"]
    real_flow("assert [path.read_text() for path in Path('data').rglob('i*')] == ['2\\n']  # differs in size")
    assert contents(root) == FILES


def test_a_file_above_the_size_limit_is_read_only(monkeypatch):
    monkeypatch.setattr("graft.sim.full.scratch.MAX_COPY_BYTES", 1)
    with pytest.raises(UsageError, match=r"writes .*/project/top"):
        real_flow("append('top', Path('top').read_text())")


def test_native_code_can_read_the_rest_of_the_repository(root):
    (root / ".git").mkdir()
    real_flow("assert LIBC.access(b'../elsewhere/tree/leaf', os.R_OK) == 0", module=NATIVE)


@pytest.mark.parametrize("name", ["top", "data/deep/new", "tree/leaf"])
def test_a_change_to_a_real_file_stops_the_simulation(name):
    with pytest.raises(UsageError, match=f"real files changed: {os.path.realpath(name)}\n"):
        real_flow(f"native_append(Path(__file__).parent / {name!r})", module=NATIVE, escapes=True)


def test_an_ignored_real_file_may_change():
    real_flow("native_append(Path(__file__).parent / 'a.log')", module=NATIVE, sim="ignore = ['*.log']", escapes=True)
    assert Path("a.log").exists()


def test_a_database_that_an_import_left_open_is_refused():
    duckdb.connect("log.duckdb").execute("create table visits(n int)").close()
    with pytest.raises(UsageError, match=r"could change the open file .*/log.duckdb"):
        real_flow(
            "DB.execute('insert into visits values (1)')", module="import duckdb; DB = duckdb.connect('log.duckdb')"
        )
    with sys.modules["real_code"].DB as db:
        assert db.execute("select * from visits").fetchall() == []


def test_the_copy_of_an_earlier_simulation_is_removed():
    real_flow("pass")
    earlier = shared_view.view.root
    real_flow("pass")
    assert not os.path.exists(earlier)
