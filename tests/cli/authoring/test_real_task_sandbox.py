"""Real tasks read the project, and change nothing outside their scratch directory."""

import json
import os
import re
import select
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from textwrap import indent

import pytest

from graft.errors import UsageError
from graft.platform.landlock import abi_version
from graft.sim.full.protection import REQUIRED
from graft.testing import simulate
from tests.sim.real_flows import NATIVE
from tests.support.terminals import graft_process
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

FLOW = "[nodes.load]\npython = 'sandboxed:load'\n[sim.mock.load]\nreal = true\n"
HEADER = """\
import multiprocessing.pool, os, shutil, sqlite3, subprocess, tempfile, urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
HERE = Path(__file__).parent
"""

needs_landlock = pytest.mark.skipif(abi_version() < 2, reason="the kernel has no Landlock")


def snapshot(root):
    paths = (path for path in root.rglob("*") if "__pycache__" not in path.parts and path.suffix != ".py")
    return {path: (path.stat().st_mode, path.is_file() and path.read_bytes()) for path in paths}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Provide a project as the working directory, and assert that the test leaves it unchanged."""
    root = tmp_path / "project"
    (root / "data/deep").mkdir(parents=True)
    (root / "data/deep/in.txt").write_text("real")
    (root / "flow.toml").write_text(FLOW)
    (tmp_path / "shared.txt").write_text("shared")
    with closing(sqlite3.connect(root / "sales.db")) as db:
        db.executescript("create table sales(id); insert into sales values(1)")
    monkeypatch.chdir(root)
    before = snapshot(tmp_path)
    yield root
    assert (snapshot(tmp_path), Path.cwd()) == (before, root)


def write_task(body, setup=""):
    Path("sandboxed.py").write_text(f"{HEADER}{setup}\ndef load(ctx) -> None:\n{indent(body, '    ')}\n")


def simulate_task(body, setup=""):
    write_task(body, setup)
    return simulate("flow.toml", seeds=1, tier="full", members=1).play()


@pytest.mark.parametrize(
    "body",
    [
        "with open('data/deep/in.txt') as file: assert file.read() == (HERE / 'data/deep/in.txt').read_text()",
        "assert Path('../shared.txt').read_text() == 'shared'",
        "assert list(Path().rglob('*.txt')) == [Path('data/deep/in.txt')]",
        "Path('new').write_text('x'); os.replace('new', 'sales.db'); assert Path('sales.db').read_text() == 'x'",
        "with open('data/deep/in.txt', 'a') as file: file.write('!')\nassert 'real!' in Path(file.name).read_text()",
        "shutil.rmtree('data', ignore_errors=True); assert not os.path.exists('data')",
        "os.chmod('sales.db', 0o600); (HERE / 'data').mkdir(exist_ok=True)",
        "(ctx.scratch / 'x').touch()",
        "with tempfile.TemporaryDirectory() as name: Path(name, 'x').touch()",
        "with closing(sqlite3.connect('sales.db')) as db: db.executescript('insert into sales select * from sales')",
        "with closing(sqlite3.connect(f'file:{HERE}/sales.db?mode=ro', uri=True)) as db: db.execute('select 1')",
        "with ThreadPoolExecutor() as pool: pool.submit(Path('new').touch).result()",
    ],
)
def test_a_task_works_on_a_private_view_of_the_project(body):
    simulate_task(body)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("(HERE / 'new').write_text('x')", "sandboxed, line 9, writes {}/new"),
        ("Path('../shared.txt').write_text('x')", "writes {.parent}/shared.txt"),
        ("os.chdir(HERE); Path('new').touch()", "{}/new"),
        ("os.remove(HERE / 'sales.db')", "deletes {}/sales.db"),
        ("shutil.rmtree(HERE / 'data')", "deletes {}/data"),
        ("shutil.move(HERE / 'sales.db', 'mine')", "moves {}/sales.db"),
        ("os.link(HERE / 'sales.db', 'mine')", "hard-links {}/sales.db"),
        ("os.truncate(HERE / 'sales.db', 0)", "changes {}/sales.db"),
        ("os.makedirs(HERE / 'a/b')", "creates {}/a"),
        ("sqlite3.connect(HERE / 'new.db')", "SQLite database {}/new.db"),
        ("with closing(sqlite3.connect('')) as db: db.execute(f\"attach '{HERE}/b.db' as b\")", "database {}/b.db"),
        ("subprocess.run(['touch', HERE / 'new'])", "starts the program `touch`"),
        ("os.system('true')", "starts the program `true`"),
        ("multiprocessing.get_context('spawn').Process(target=int).start()", "starts a process"),
        ("ThreadPoolExecutor().submit(os.remove, HERE / 'sales.db')", "deletes {}/sales.db"),
        ("with multiprocessing.pool.ThreadPool(1) as pool: pool.map(os.remove, [HERE / 'sales.db'])", "deletes"),
    ],
)
def test_an_outside_effect_is_blocked_and_named_even_if_caught(project, monkeypatch, statement, message):
    if ".submit(" in statement:  # nothing else waits for the background work
        monkeypatch.setattr("graft.sim.full.sandbox.JOIN_SECONDS", DEFAULT_TIMEOUT_SECONDS)
    with pytest.raises(UsageError, match=f"`load` cannot be simulated: .*{re.escape(message.format(project))}"):
        simulate_task(f"try:\n    {statement}\nexcept BaseException:\n    pass")


def test_a_connection_opened_at_import_is_read_only():
    body = (
        "with closing(DB):\n    DB.execute('select * from sales').fetchall()\n    DB.executescript('delete from sales')"
    )
    with pytest.raises(UsageError, match="line 10, changes the SQLite database"):
        simulate_task(body, "DB = sqlite3.connect('sales.db', check_same_thread=False)")


@pytest.mark.parametrize(
    "call",
    [
        "urllib.request.build_opener(urllib.request.ProxyHandler({})).open(URL, timeout=1)",
        "import httpx2; httpx2.get(URL, trust_env=False)",
    ],
)
def test_no_request_reaches_a_server(call):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(UsageError, match=f"line 8, (connects to |sends GET http://){address}"):
            simulate_task(call, f"URL = 'http://{address}/'")
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


@needs_landlock
def test_the_kernel_confines_worker_processes_but_not_the_reports(project, tmp_path_factory):
    with socket.create_server(("127.0.0.1", 0)) as server:
        write_task(
            "Path('exported.txt').write_text('x')\n"
            "assert native_append('sales.db', '') and native_append(Path(tempfile.gettempdir(), 'x'))\n"
            "assert not any(map(native_append, [HERE / 'sales.db', HERE / 'new', '../shared.txt']))\n"
            f"assert not native_connect({server.getsockname()[1]})",
            f"{NATIVE}assert not native_append(HERE / 'sales.db')",
        )
        reports = tmp_path_factory.mktemp("reports")
        options = ["--junit", reports / "a.xml", "--html", reports / "a.html", "--save-seeds", reports / "seeds"]
        code, output, errors = graft_process(
            "sim", "flow.toml", "--seeds", "2", "--jobs", "2", "--json", *map(str, options), cwd=project
        )
    assert code == 0, output + errors
    denied = [*REQUIRED, "UDP"]
    protection = {"files": "copy", "kernel": "landlock", "denied": denied, "not_copied": [], "exposure": ""}
    assert json.loads(output.splitlines()[-1])["protection"] == protection
    assert sorted(os.listdir(reports)) == ["a.html", "a.xml", "seeds"]
    assert "the kernel blocked outside access (file writes" in (reports / "a.xml").read_text()


@needs_landlock
@pytest.mark.parametrize("real", ["True", pytest.param("bool(1)", marks=pytest.mark.release)])
def test_a_write_that_the_kernel_denies_is_named(project, real):
    write_task("duckdb.connect(HERE / 'new.duckdb')", "import duckdb")
    Path("etl.py").write_text(
        f"import graft, sandboxed\n@graft.flow(sim={{'mock': {{'load': {{'real': {real}}}}}}})\n"
        "def etl(): graft.task(sandboxed.load)()"
    )
    code, _, errors = graft_process("sim", "etl.py", cwd=project)
    assert code == 2
    assert re.search(f"`load` cannot be simulated: .*{project}/new.duckdb.*Permission denied", errors)


@needs_landlock
@pytest.mark.release
def test_a_tolerated_refusal_is_not_blamed_for_an_injected_failure(project, tmp_path_factory):
    directory = tmp_path_factory.mktemp("flow")
    (directory / "flow.toml").write_text(f"{FLOW}[sim.http]\n'http://bank.example' = {{ model = 'mail' }}\n")
    with socket.create_server(("127.0.0.1", 0)) as server:
        (directory / "sandboxed.py").write_text(
            f"{HEADER}{NATIVE}def load() -> None:\n    native_connect({server.getsockname()[1]})\n"
            "    urllib.request.urlopen('http://bank.example', b'{}')\n"
        )
        _, output, errors = graft_process("sim", "flow.toml", "--seed", "0", "--only", "load:503@1", cwd=directory)
    assert "cannot be simulated" not in errors
    assert "`load` carried on after the sandbox blocked a connection" in output


def test_without_the_kernel_the_report_says_so(graft, monkeypatch):
    monkeypatch.setattr("graft.sim.full.scratch.MAX_COPY_BYTES", 1000)
    write_task("pass")
    result = graft("sim", "flow.toml", "--seed", "0", "--only", "none")
    assert "protection: real tasks used a copy of the working directory; native code was not confined" in result.out
    assert "native code cannot open: sales.db" in result.err
    record = json.loads(graft("sim", "flow.toml", "--seed", "0", "--only", "none", "--json").out)
    assert "real files" in record["protection"].pop("exposure")
    assert record["protection"] == {"files": "copy", "kernel": None, "denied": [], "not_copied": ["sales.db"]}


def test_the_initializer_of_a_thread_pool_is_confined():
    setup = "POOL = ThreadPoolExecutor(initializer=os.remove, initargs=[HERE / 'sales.db'])"
    with pytest.raises(UsageError, match="deletes"):
        simulate_task("with POOL: POOL.submit(int).result()", setup)


@pytest.mark.release
def test_module_level_code_works_on_a_private_view(project):
    setup = "os.makedirs('out', exist_ok=True); LOG = open('data/deep/in.txt', 'w')"
    write_task("print('x', file=LOG, flush=True); Path('out/x').touch()", setup)
    code, _, errors = graft_process("sim", "flow.toml", "--tier", "full", "--seeds", "2", "--jobs", "2", cwd=project)
    assert code == 0, errors


@pytest.mark.parametrize("flow", ["flow.toml", "etl.py"])
def test_an_outside_effect_of_module_level_code_is_blocked(project, flow):
    write_task("pass", "os.remove(HERE / 'sales.db')")
    Path("etl.py").write_text(
        "import graft, sandboxed\n@graft.flow(sim={'mock': {'load': {'real': True}}})\n"
        "def etl(): graft.task(sandboxed.load)()"
    )
    code, output, errors = graft_process("sim", flow, cwd=project)
    assert code == 2
    assert "sandboxed, line 6, deletes" in output + errors


@pytest.mark.release
def test_a_module_may_import_parts_of_graft_that_are_not_loaded_yet(project):
    write_task("pass", "from graft import *")
    code, _, errors = graft_process("sim", "flow.toml", "--tier", "full", "--seeds", "1", cwd=project)
    assert code == 0, errors


# `--real`

POOLED = """\
import graft, sqlalchemy
ENGINE = sqlalchemy.create_engine('sqlite:///sales.db')
with ENGINE.begin() as db:
    db.exec_driver_sql('select 1')

@graft.task
def double(n: int) -> int:
    print('noise')
    return 2 * n

@graft.task
def visit(n: int) -> None:
    with ENGINE.begin() as db:
        for name in {'a', 'b', 'c', 'd'}:
            db.exec_driver_sql('insert into sales values (?)', (name,))

@graft.flow
def main():
    visit(double(21))
"""


@pytest.mark.slow
@needs_landlock
def test_real_finds_a_bug_that_the_default_only_mentions(project):
    Path("pooled.py").write_text(POOLED)
    code, output, errors = graft_process("sim", "pooled.py", "--seeds", "9", "--tier", "core", "--strict", cwd=project)
    assert (code, "tip:" in output) == (0, False), output + errors
    assert "note: 2 tasks were mocked; use --real" in output
    code, output, errors = graft_process("sim", "pooled.py", "--real", "--seeds", "6", "--json", cwd=project)
    finding, summary = map(json.loads, output.splitlines())
    assert (code, finding["subject"]) == (1, "visit"), errors
    assert "9 rows instead of 5 in sales.db:sales\nfault: a crash at pooled.py:13" in finding["text"]
    assert summary["coverage"]["task_faults"] == {"task_crash": {"tried": 3, "of": 3}}
    again = json.loads(graft_process(*finding["again"].split()[1:], "--json", cwd=project)[1])
    assert (again["text"], again["trace"]) == (finding["text"], finding["trace"])


@pytest.mark.slow
@needs_landlock
def test_a_command_cannot_leave_the_sandbox(project, tmp_path_factory):
    directory = tmp_path_factory.mktemp("flow")
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_server(str(directory / "s"), family=socket.AF_UNIX) as local,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as bystander,
    ):
        (directory / "connect.py").write_text(f"import socket; socket.socket(socket.AF_UNIX).connect('{directory}/s')")
        commands = {
            "write": f"echo x > {project}/data/deep/in.txt",
            "tcp": f"echo x > /dev/tcp/127.0.0.1/{server.getsockname()[1]}",
            "unix": f"{sys.executable} connect.py",
            "signal": f"kill {bystander.pid}",
        }
        (directory / "flow.toml").write_text("".join(f'nodes.{name}.run = "{run}"\n' for name, run in commands.items()))
        code, output, errors = graft_process("sim", "flow.toml", "--real", "--seeds", "1", "--json", cwd=directory)
        assert bystander.poll() is None
        assert not select.select([server, local], [], [], 0)[0]
    assert code == 1, errors  # because no step could run
    gaps = {gap["subject"]: gap["text"] for gap in json.loads(output)["coverage"]["gaps"]}
    assert all(
        re.search("was mocked: .*(Permission denied|not permitted|sandbox blocked)", gaps[name]) for name in commands
    ), gaps


@pytest.mark.slow
@needs_landlock
def test_a_command_changes_the_mode_and_time_only_of_copies(tmp_path_factory):
    directory = tmp_path_factory.mktemp("flow")
    files = [directory / name for name in ("node_modules/cli", "env/pyvenv.cfg")]
    for file in files:
        file.parent.mkdir()
        file.write_text("true")
    before = [file.stat().st_ctime_ns for file in files]
    command = f"chmod 755 node_modules/cli env/pyvenv.cfg {files[0]}; touch -c env/pyvenv.cfg; node_modules/cli"
    command += f"; chgrp {os.getgid()} env/pyvenv.cfg; cp --attributes-only -p node_modules/cli env/pyvenv.cfg || true"
    (directory / "flow.toml").write_text(f"nodes.build.run = '{command}'")
    code, output, errors = graft_process("sim", "flow.toml", "--real", "--seed=0", "--only=none", cwd=directory)
    assert [file.stat().st_ctime_ns for file in files] == before
    assert code == 0, output + errors


@pytest.mark.slow
@needs_landlock
def test_a_denial_is_recognized_in_the_spelling_of_go(tmp_path_factory):
    directory = tmp_path_factory.mktemp("flow")
    (directory / "flow.toml").write_text(f"nodes.build.run = 'touch {directory}/cache 2>&1 | tr P p >&2'")
    _, output, _ = graft_process("sim", "flow.toml", "--real", "--seeds=1", cwd=directory)
    assert "permission denied" in output
    assert "fails without faults" not in output
