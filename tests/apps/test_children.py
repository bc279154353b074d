"""`graft worker --processes`: each task runs alone in a child process."""

import os
import secrets
import signal

import psutil
import pytest

import graft
from tests.apps.harness import Project, kill_owner, owner_of
from tests.support.processes import kill_marked, marked
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

FRESH = {"GRAFT_PRELOAD": "0"}
PRELOADED = {"GRAFT_PRELOAD": "1"}

JOBS = """
import asyncio, contextlib, ctypes, logging, os, pathlib, resource, signal, subprocess, threading, time
import graft
from graft import Retry, task

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
app = graft.App("jobs", release="r1", drain=600)
state = threading.local()

def note(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)

def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.02)

@contextlib.asynccontextmanager
async def lifespan():
    note("set-up")
    async with app:
        yield
    note("torn-down")

@contextlib.contextmanager
def exclusive():
    os.mkdir("taken")
    yield

@app.around_step
@contextlib.contextmanager
def around(ctx):
    state.step = ctx.step
    yield
    if ctx.function_name.endswith(".double"):
        pathlib.Path(f"{ctx.run_id}.seen").write_text(repr((ctx.kwargs, ctx.result)))

@task
def double(number: int) -> int:
    return 2 * number

@app.flow
async def doubled() -> list:
    await double(21)
    return await graft.step("read", lambda path=f"{graft.info().run_id}.seen": [pathlib.Path(path).read_text()])

@task
def hold(ctx) -> int:
    note(ctx.run_id)
    wait_for(f"{ctx.run_id}.go")
    return os.getpid()

@app.flow
async def held() -> int:
    return await hold()

def misbehave(ctx, how: str) -> None:
    daemon = subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path(f"{ctx.run_id}.daemon").write_text(str(daemon.pid))
    note(ctx.run_id)
    ctx.log("last words")
    if how == "segfault":
        ctypes.string_at(0)
    elif how == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    elif how == "exit":
        os._exit(3)
    elif how == "gil":
        ctypes.PyDLL(None).sleep(600)
    time.sleep(600)

@task(retry=Retry(1, max_lost=1))
def repeated(ctx, how: str) -> None:
    misbehave(ctx, how)

@task(timeout="3s")
def timeout(ctx, how: str) -> None:
    misbehave(ctx, how)

@task(heartbeat="1s")
def heartbeat(ctx, how: str) -> None:
    misbehave(ctx, how)

@task(effect="once")
def once(ctx, how: str) -> None:
    misbehave(ctx, how)

@app.flow
async def bad(how: str, options: str = "repeated") -> None:
    await globals()[options](how)

@task
def sync_pid() -> int:
    assert state.step.startswith("sync_pid")
    return os.getpid()

@task(effect="once")
async def async_pid() -> int:
    assert state.step.startswith("async_pid")
    return os.getpid()

@app.flow
async def pids() -> list:
    return [await graft.step("inline", lambda: os.getpid()), await sync_pid(), await async_pid(), await sync_pid()]

@app.flow
def dag():
    return sync_pid()

@task(heartbeat="1h", retry=Retry(2, initial="1ms"))
def narrate(ctx, token: str) -> int:
    if ctx.last_heartbeat is None:
        ctx.heartbeat(4711)
        raise OSError("try again")
    ctx.log("the token is", token)
    logging.getLogger("jobs").info("halfway")
    ctx.emit("a chunk")
    return ctx.last_heartbeat

@app.flow
async def narrated() -> int:
    return await narrate(graft.secret("JOBS_TOKEN"))

@task(cache={"ttl": "1h", "key": ["inputs"]})
def produce(size: int) -> str:
    note("produced")
    return "x" * size

@task
def store(ctx, text: str):
    (ctx.scratch / "text").write_text(text)
    return ctx.keep(ctx.scratch / "text")

@task
def measure(file) -> int:
    return os.path.getsize(file)

@app.flow
async def large(size: int) -> int:
    return await measure(await store(await produce(size)))

def was_paid():
    return "found by the check"

@task(effect="once", check=was_paid, check_delay=0)
def pay() -> str:
    note("paid")
    raise ConnectionResetError

@app.flow
async def payment() -> str:
    return await pay()

@task(heartbeat="1h")
def convert() -> str:
    note("converted")
    ctypes.PyDLL(None).sleep(20)
    return "ok"

@app.flow
async def document() -> str:
    return await convert()

@task
async def offload(ctx) -> None:
    note(ctx.run_id)
    print("printed by a task")
    try:
        await asyncio.to_thread(time.sleep, 600)
    finally:
        note("cancelled")

@app.flow
async def offloaded() -> None:
    await offload()

@app.task
def outlast(ctx) -> int:
    from graft.worker.python.current_step import running_step
    note(ctx.run_id)
    while not running_step().is_abandoned:  # Reading `ctx.is_stopped` would count as seeing the stop.
        time.sleep(0.02)
    return os.getpid()
"""


class Site(Project):
    def __init__(self, directory, mode=FRESH):
        super().__init__(directory)
        self.mode = mode
        self.write("jobs.py", JOBS)
        self.token = secrets.token_hex(8)  # It also marks the worker's processes.

    def work(self, *options):
        arguments = ("jobs:app", "--lifespan", "jobs:lifespan", *options)
        self.parent = self.worker(*arguments, JOBS_TOKEN=self.token, **self.mode)

    def submit(self, flow, **params):
        return graft.start(flow, params, data=self.data)

    def submit_and_wait_for_task(self, flow, **params):
        run = self.submit(flow, **params)
        until_sync(lambda: self.pids(run.id))
        return run

    def pids(self, name):
        return list(map(int, self.read(name).split()))

    def output(self, *args):
        return " ".join(self.graft(*args)[1].split())

    def processes(self):
        """Return the worker's processes. Reapers, and a daemon that has unlocked its store, exit just after it."""
        return set(marked(self.token)) - {owner_of(self.data)}

    def leftovers(self, run):
        return self.processes() & {*self.pids(run.id), *self.pids(f"{run.id}.daemon")}


@pytest.fixture(scope="module", params=[FRESH, PRELOADED], ids=["fresh", "preloaded"])
def mode(request):
    return request.param


@pytest.fixture(scope="module")
def shared(tmp_path_factory, mode):
    site = Site(tmp_path_factory.mktemp("children"), mode)
    try:
        site.work("--processes", "2")
        yield site
    finally:
        site.close()


@pytest.fixture
def site(tmp_path, mode):
    site = Site(tmp_path, mode)
    yield site
    site.close()


@pytest.fixture
def fresh(tmp_path):
    site = Site(tmp_path)
    yield site
    site.close()


@pytest.fixture
def neighbour(shared):
    """Run another task throughout the test, and check that it is undisturbed."""
    run = shared.submit_and_wait_for_task("held")
    yield
    shared.write(f"{run.id}.go", "")
    assert [run.result()] == shared.pids(run.id)


def test_tasks_run_in_reused_children_inside_the_lifespan_and_around_step(shared):
    inline, *tasks = shared.submit("pids").result()
    assert inline == shared.parent.pid
    assert len(set(tasks)) <= 2
    assert {*tasks, shared.submit("dag").result()} <= set(shared.pids("set-up")) - {inline}
    status = shared.output("status")
    assert f":{inline}" in status
    assert not any(f":{pid}" in status for pid in tasks)


def test_around_step_sees_the_call_in_a_child(shared):
    assert shared.submit("doubled").result() == ["({'number': 21}, 42)"]


def test_logs_chunks_and_heartbeats_pass_through_the_parent(shared):
    run = shared.submit("narrated")
    assert run.result() == 4711
    assert "a chunk" in repr(list(run.stream()))
    log = shared.output("logs", run.id)
    assert "the token is" in log
    assert shared.token not in log
    assert "halfway" in log
    shared.parent.see("INFO jobs: halfway")
    assert shared.parent.err.count("will be retried") == 1


def test_large_values_files_and_the_cache(shared):
    for _ in range(2):
        assert shared.submit("large", size=2 << 20).result() == 2 << 20
    assert len(shared.pids("produced")) == 1


def test_a_lost_response_leads_to_the_check(shared):
    assert shared.submit("payment").result() == "found by the check"
    assert len(shared.pids("paid")) == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("how", "cause"),
    [
        ("segfault", "was killed by SIGSEGV"),
        pytest.param("kill", "was killed by SIGKILL", marks=pytest.mark.release),
        pytest.param("exit", "exited with 3", marks=pytest.mark.release),
    ],
)
def test_a_crash_repeats_only_its_own_step_up_to_max_lost(shared, neighbour, how, cause):
    run = shared.submit("bad", how=how)
    with pytest.raises(graft.RunBlocked, match=cause):
        run.result()
    assert len(shared.pids(run.id)) == 2
    assert shared.output("logs", run.id).count("last words") == 2
    assert not shared.leftovers(run)


@pytest.mark.release
def test_a_crash_makes_a_once_step_uncertain(shared):
    run = shared.submit("bad", how="segfault", options="once")
    with pytest.raises(graft.RunBlocked, match="SIGSEGV"):
        run.result()
    assert f"graft resolve {run.id}/once" in shared.output("inbox")
    assert len(shared.pids(run.id)) == 1


@pytest.mark.release
@pytest.mark.parametrize(
    ("how", "options", "title"),
    [("hang", "timeout", "timed out"), ("gil", "timeout", "timed out"), ("gil", "heartbeat", "no heartbeat for 1 s")],
)
def test_a_task_that_exceeds_a_limit_is_killed(shared, neighbour, how, options, title):
    run = shared.submit("bad", how=how, options=options)
    with pytest.raises(graft.RunFailed, match=title):
        run.result()
    assert not shared.leftovers(run)
    assert "its process was killed" in shared.output("logs", run.id)


@pytest.mark.release
def test_a_task_may_hold_the_gil_for_longer_than_a_worker_may_be_silent(shared, neighbour):
    assert shared.submit("document").result() == "ok"
    assert len(shared.pids("converted")) == 1


@pytest.mark.release
def test_a_cancelled_task_cleans_up_and_leaves_no_thread(site):
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("offloaded")
    run.cancel()
    until_sync(lambda: run.status() == "cancelled")
    assert site.pids("cancelled") == site.pids(run.id)
    assert not site.leftovers(run)
    site.parent.send(signal.SIGTERM)
    assert site.parent.end() == 0
    assert "printed by a task" in site.parent.out


@pytest.mark.release
def test_max_tasks_replaces_a_child_after_its_lifespan_has_ended(site):
    site.work("--processes", "1", "--max-tasks", "2")
    _, first, second, third = site.submit("pids").result()
    assert first == second != third
    assert site.pids("torn-down") == [first]


@pytest.mark.release
def test_a_signal_to_all_processes_drains_the_children(site):
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("held")
    (child,) = site.pids(run.id)
    for pid in (child, psutil.Process(child).ppid(), site.parent.pid):
        os.kill(pid, signal.SIGTERM)
    site.parent.see("stopping")
    site.write(f"{run.id}.go", "")
    assert site.parent.end() == 0
    assert site.pids("torn-down") == [child, site.parent.pid]
    assert not site.leftovers(run)
    site.work()
    assert run.result() == child


@pytest.mark.release
def test_a_task_that_finishes_without_seeing_the_end_of_a_drain_counts(site):
    site.write("jobs.py", JOBS.replace("drain=600", "drain=0"))
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("outlast")
    os.kill(site.parent.pid, signal.SIGTERM)
    assert site.parent.end() == 0
    assert run.status() == "succeeded"


@pytest.mark.release
def test_a_task_in_a_child_outlives_the_daemon(site):
    site.work("--processes", "1")
    run = site.submit_and_wait_for_task("held")
    kill_owner(site.data)
    site.parent.see("is attached to")
    site.write(f"{run.id}.go", "")
    assert [run.result()] == site.pids(run.id)


@pytest.mark.release
def test_children_die_with_their_parent(site):
    site.work("--processes", "2")
    run = site.submit_and_wait_for_task("bad", how="gil")
    assert len(site.leftovers(run)) == 2
    os.kill(site.parent.pid, signal.SIGKILL)
    until_sync(lambda: not site.processes())


@pytest.mark.release
def test_a_worker_exits_rather_than_start_a_child_with_other_code(fresh):
    site = fresh
    site.work("--processes", "1")
    site.write("jobs.py", JOBS + "EDITED = True")
    os.kill(site.pids("set-up")[-1], signal.SIGKILL)
    assert site.parent.end() == 1
    assert "have changed since the worker started" in site.parent.err
    assert "Traceback" not in site.parent.err


@pytest.mark.release
def test_a_worker_does_not_attach_if_a_child_cannot_enter_the_lifespan(site):
    code, _, err = site.graft("worker", "jobs:app", "--processes", "1", "--lifespan", "jobs:exclusive", **site.mode)
    assert code == 1
    assert "FileExistsError" in err
    assert "a new process for tasks exited with 1" in err
    assert not site.data.exists()


@pytest.mark.release
def test_without_processes_the_inbox_lists_the_steps_that_were_lost_together(fresh):
    site = fresh
    site.work()
    first = site.submit_and_wait_for_task("bad", how="hang")
    second = site.submit_and_wait_for_task("bad", how="hang")
    try:
        os.kill(site.parent.pid, signal.SIGKILL)
        site.work()
        until_sync(lambda: len(site.pids(first.id)) == len(site.pids(second.id)) == 2)
        os.kill(site.parent.pid, signal.SIGKILL)
        until_sync(lambda: f"lost together with {second.id}/repeated" in site.output("inbox"))
    finally:
        kill_marked(site.token)


@pytest.mark.release
@pytest.mark.parametrize("option", ["--max-tasks=1", "--preload"])
def test_the_options_of_children_need_processes(project, option):
    code, _, err = project.graft("worker", "jobs:app", option)
    assert code == 2
    assert "add --processes" in err
