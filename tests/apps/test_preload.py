"""`graft worker --preload`: what a fork must not share. `test_children.py` runs in this mode too."""

import os
import signal
import socket
import sys

import psutil
import pytest

from tests.apps.test_children import JOBS, PRELOADED, Site
from tests.support.waiting import until_sync

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")]

HARMLESS = """
import atexit, multiprocessing.util, random, socket, sqlite3, tempfile, uuid
import numpy

note("imported")
numpy.ones((300, 300)) @ numpy.ones((300, 300))
logging.getLogger("jobs").addHandler(logging.FileHandler("jobs.log"))
statsd = socket.socket(type=socket.SOCK_DGRAM)
output = os.dup(2)
in_memory = sqlite3.connect(":memory:")
finished = threading.Thread(target=time.sleep, args=[0])
finished.start()
socket.setdefaulttimeout(600)

pathlib.Path("table").write_text("abcdef")
table = open("table", "rb", buffering=0)
table.read(1)
journal = open("journal", "a")
journal.write("import ")
scratch = tempfile.TemporaryDirectory(dir=".")
atexit.register(note, "exit-of-import")
signal.signal(signal.SIGUSR1, lambda *_: note("signalled"))

unseeded = [random.Random(), numpy.random.default_rng(), numpy.random.RandomState(), random, numpy.random]
parent_generator = numpy.random.default_rng()
seeded = [random.Random(1), numpy.random.default_rng(2**127 + 1)]

@task
def inspect() -> dict:
    journal.write("task ")
    atexit.register(note, "exit-of-task")
    scratch.of_task = tempfile.TemporaryDirectory(prefix="of-task", dir=".")
    multiprocessing.util.Finalize(None, note, ["finalized"], exitpriority=0)
    signal.raise_signal(signal.SIGUSR1)
    drawn = [generator.random() for generator in [*unseeded, *parent_generator.spawn(1)]]
    return {
        "unique": [os.getpid(), str(uuid.uuid4()), *drawn],
        "seeded": [generator.random() for generator in seeded],
        "read": table.read(2).decode(),
        "has_scratch": os.path.isdir(scratch.name),
        "stdin": os.readlink("/proc/self/fd/0"),
        "blocked": list(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "alarm": repr(signal.getsignal(signal.SIGALRM)),
    }

@app.flow
async def twice() -> list:
    return [await inspect(), await inspect()]
"""

TRACED = """
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

exporter = ConsoleSpanExporter(out=open("spans", "a"), formatter=lambda span: f"{span.name} ")
provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=10**9))
provider.get_tracer("jobs").start_span("import").end()

@app.task
def traced() -> None:
    provider.get_tracer("jobs").start_span("task").end()
"""

FORKING = """
@task(effect="once")
def daemonize(ctx) -> None:
    if (pid := os.fork()) == 0:
        os.setsid()
        if os.fork() == 0:
            note(f"{ctx.run_id}.daemon")
            time.sleep(600)
        os._exit(0)
    os.waitpid(pid, 0)
    wait_for(f"{ctx.run_id}.daemon")
    note(ctx.run_id)
    time.sleep(600)

@app.flow
async def daemonized() -> None:
    await daemonize()
"""


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path, PRELOADED)
    yield site
    site.close()


def test_children_share_the_import_but_not_its_state(site):
    pytest.importorskip("numpy")
    site.write("jobs.py", JOBS + HARMLESS)
    site.work("--processes", "1", "--max-tasks", "1")
    first, second = site.submit("twice").result()
    site.parent.send(signal.SIGTERM)
    assert site.parent.end() == 0

    children = [first["unique"][0], second["unique"][0]]
    assert site.pids("imported") == site.pids("exit-of-import") == [site.parent.pid]
    assert site.pids("exit-of-task") == site.pids("signalled") == children
    assert not list(site.directory.glob("of-task*"))
    assert site.pids("finalized") == children
    assert set(children) < set(site.pids("torn-down"))
    assert site.read("journal") == "import task task "
    assert not set(first.pop("unique")) & set(second.pop("unique"))
    assert first == second
    del first["seeded"]
    assert first == {
        "read": "bc",
        "has_scratch": True,
        "stdin": os.devnull,
        "blocked": [],
        "alarm": repr(signal.SIG_DFL),
    }
    until_sync(lambda: not site.processes())


@pytest.mark.release
def test_opentelemetry_exports_each_span_once(site):
    pytest.importorskip("opentelemetry.sdk")
    site.write("jobs.py", JOBS + TRACED)
    site.work("--processes", "1")
    site.submit("traced").result()
    site.parent.send(signal.SIGTERM)
    assert site.parent.end() == 0
    assert site.read("spans") == "import task "


@pytest.mark.release
def test_the_refusal_names_each_thread_and_connection_with_its_module(site):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        site.write("cache.py", f"import socket\nclient = socket.create_connection(('127.0.0.1', {port}))")
        site.write("store.py", "import sqlite3\nimport cache\ndatabase = sqlite3.connect('shop.db')")
        site.write(
            "metrics.py",
            """
            import _thread, asyncio, os, threading, time
            threading.Thread(target=time.sleep, args=[600], name="exporter", daemon=True).start()
            _thread.start_new_thread(time.sleep, (600,))
            loop = asyncio.new_event_loop()
            pipe = os.pipe()
            """,
        )
        site.write("jobs.py", JOBS + "import store, metrics")
        code, _, err = site.graft("worker", "jobs:app", "--processes", "1", "--preload")
    assert code == 2
    message = " ".join(err.split())
    assert f"a connection to 127.0.0.1:{port}, from the import of cache" in message
    assert f"the database or read-write file {site.directory / 'shop.db'}, from the import of store" in message
    for leftover in ("the thread 'exporter'", "an event loop", "a pipe"):
        assert f"{leftover}, from the import of metrics" in message
    assert "the native thread" in message
    assert "--lifespan" in message
    assert not site.data.exists()


@pytest.mark.release
def test_the_refusal_does_not_wait_for_the_thread(site):
    site.write("jobs.py", JOBS + "threading.Thread(target=threading.Event().wait, name='poller').start()")
    code, _, err = site.graft("worker", "jobs:app", "--processes", "2", "--preload")
    assert code == 2
    assert "the thread 'poller'" in err


@pytest.mark.release
@pytest.mark.parametrize("has_daemon", [False, pytest.param(True, marks=pytest.mark.release)])
def test_an_import_may_start_a_run(site, has_daemon):
    if has_daemon:
        site.work()
        site.parent.send(signal.SIGKILL)
    site.write("jobs.py", JOBS + "graft.start(dag)")
    site.work("--processes", "1")
    assert site.submit("dag").result() in site.pids("set-up")


@pytest.mark.release
def test_children_have_the_urlconf_of_a_django_project(site):
    pytest.importorskip("django")
    site.write("settings.py", "SECRET_KEY = 'x'\nROOT_URLCONF = 'urls'")
    site.write("urls.py", "import os\nurlpatterns = []\nimporter = os.getpid()")
    site.write(
        "shop.py",
        """
        import sys
        import graft.django

        app = graft.django.App("shop")

        @app.task
        def importer() -> int:
            return sys.modules["urls"].importer
        """,
    )
    worker = site.worker("shop:app", "--processes", "1", "--preload", DJANGO_SETTINGS_MODULE="settings")
    assert site.submit("importer").result() == worker.pid


@pytest.mark.release
def test_running_tasks_outlive_the_template_and_the_worker_exits_for_lack_of_a_child(site):
    site.work("--processes", "1", "--max-tasks", "1")
    run = site.submit_and_wait_for_task("held")
    (child,) = site.pids(run.id)
    template = psutil.Process(child).parent().parent()
    assert template.ppid() == site.parent.pid
    template.kill()
    until_sync(lambda: template.status() == psutil.STATUS_ZOMBIE)
    site.write(f"{run.id}.go", "")
    assert site.parent.end() == 1
    assert "the template process of --preload was killed" in site.parent.err
    until_sync(lambda: not site.processes())
    site.work()  # Without children, the variable has no effect.
    assert run.result() == child


@pytest.mark.release
@pytest.mark.parametrize("victim", ["child", pytest.param("worker", marks=pytest.mark.release)])
def test_a_daemon_that_a_task_has_forked_dies_with(site, victim):
    site.write("jobs.py", JOBS + FORKING)
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("daemonized")
    until_sync(lambda: len(site.leftovers(run)) == 2)
    if victim == "child":
        os.kill(*site.pids(run.id), signal.SIGKILL)
        until_sync(lambda: "SIGKILL" in site.output("inbox"))
        assert not site.leftovers(run)
    else:
        os.kill(site.parent.pid, signal.SIGKILL)
        until_sync(lambda: not site.processes())


@pytest.mark.release
def test_a_child_and_its_subprocesses_die_with_its_reaper(site):
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("bad", how="gil", options="once")
    psutil.Process(*site.pids(run.id)).parent().kill()
    until_sync(lambda: "lost its process supervisor" in site.output("inbox"))
    assert not site.leftovers(run)
    assert site.submit("dag").result() == site.pids("set-up")[-1]


@pytest.mark.release
def test_a_replaced_child_has_the_code_that_the_worker_imported(site):
    site.work("--processes", "1", "--max-tasks", "1")
    site.write("jobs.py", "raise ImportError")
    _, *children = site.submit("pids").result()
    assert len(set(children)) == 3


@pytest.mark.release
def test_other_systems_start_new_interpreters(site):
    site.write("jobs.py", JOBS + "note('imported')")
    site.write(
        "sitecustomize.py",
        "import graft.cli.commands.execution.worker as worker\nworker.LINUX = False",
    )
    site.mode = {**PRELOADED, "PYTHONPATH": str(site.directory)}
    site.work("--processes", "1")
    assert "--preload has no effect" in site.parent.err
    assert len(site.pids("imported")) == 2
