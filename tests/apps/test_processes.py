"""Apps across processes: `graft worker`, the owner of the data directory, exits, forks and releases."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest

from tests.apps.harness import kill_owner, owner_of
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, contextlib, logging, os, pathlib
import graft

app = graft.App("shop", drain=600)

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@graft.task
async def hold() -> int:
    logging.getLogger("shop").info("holding")
    note("started")
    try:
        while not os.path.exists("go"):
            await asyncio.sleep(0.02)
    except asyncio.CancelledError:
        note("cancelled")
        raise
    note("finished")
    return os.getpid()

@app.flow
async def order(label: str = "") -> int:
    return await hold()

@app.flow
async def remind() -> str:
    await graft.sleep("1s")
    return "reminded"

@contextlib.asynccontextmanager
async def lifespan():
    note("set up")
    yield
    note("torn down")

@contextlib.contextmanager
def sync_lifespan():
    note("set up")
    yield
    note("torn down")

@contextlib.asynccontextmanager
async def web_lifespan(api):
    async with lifespan(), app:
        yield
"""

SWEEP = """
@graft.task
def swept() -> None:
    pathlib.Path("swept").write_text("yes")

@app.flow(schedules=[{"every": "1s"}])
async def sweep():
    await swept()
"""

WAITS = """
@app.flow
async def shipment():
    await graft.signal("shipped")
"""

PLAIN = """
graft = 1
name = "plain"

[nodes.wait]
run = "touch owning; until test -e done; do sleep 0.05; done"
"""


@pytest.fixture(autouse=True)
def shop(project):
    project.write("shop.py", SHOP)


def notes(project):
    return project.read("notes").splitlines()


def start_order(project):
    assert project.graft("run", "order", "--id", "o", "--detach")[0] == 0
    until_sync(lambda: "started" in notes(project))


@pytest.mark.release
def test_a_signal_to_the_worker_and_its_daemon_drains_both(project):
    project.write("shop.py", SHOP.replace("@graft.task", '@graft.task(effect="once")'))
    worker = project.worker("shop:app")
    start_order(project)
    daemon = owner_of(project.data)
    worker.send(signal.SIGTERM)
    os.kill(daemon, signal.SIGTERM)
    until_sync(lambda: "waiting for" in project.read(".graft/holder.log") or owner_of(project.data) != daemon)
    assert owner_of(project.data) == daemon

    project.write("go", "")
    worker.end()
    until_sync(lambda: owner_of(project.data) != daemon)
    assert owner_of(project.data) is None
    project.worker("shop:app")
    until_sync(lambda: "order succeeded" in project.graft("show", "o")[1])
    assert notes(project) == ["started", "finished"]


@pytest.mark.release
def test_a_cancellation_without_a_worker_takes_effect_when_one_connects(project):
    project.write("shop.py", SHOP + WAITS)
    worker = project.worker("shop:app")
    assert project.graft("run", "shipment", "--id", "s", "--no-wait")[0] == 3
    worker.send(signal.SIGTERM)
    worker.end()

    code, _, err = project.graft("cancel", "s")
    assert code == 3
    assert "the cancellation is recorded" in err

    project.worker("shop:app")
    until_sync(lambda: "shipment cancelled" in project.graft("show", "s")[1])


@pytest.mark.release
def test_graft_run_submits_to_the_workers_and_says_if_there_is_none(project):
    project.write("go", "")
    code, _, err = project.graft("run", "shop.py:order", "--id", "early")
    assert code == 3
    assert "no worker of the app shop" in err
    assert "interrupted" not in project.graft("runs")[1]
    assert "continue by themselves" in project.graft("resume")[2]
    assert notes(project) == []

    worker = project.worker("shop:app")
    for arguments in (["shop:order", "--id", "early"], ["order", "--label", "by name"]):
        code, out, err = project.graft("run", *arguments)
        assert code == 0, err
        assert str(worker.pid) in out
    worker.see("INFO shop: holding")
    assert "does not apply" in project.graft("run", "shop:order", "--ephemeral")[2]


@pytest.mark.parametrize(
    "lifespan",
    ["lifespan", *(pytest.param(name, marks=pytest.mark.release) for name in ("sync_lifespan", "web_lifespan"))],
)
def test_a_signal_drains_a_worker_inside_its_lifespan(project, lifespan):
    worker = project.worker("shop:app", "--lifespan", f"shop:{lifespan}")
    start_order(project)
    worker.send(signal.SIGTERM)
    worker.see("stopping")
    project.write("go", "")
    assert worker.end() == 0
    assert notes(project) == ["set up", "started", "finished", "torn down"]


@pytest.mark.release
def test_a_second_signal_cancels_the_steps_and_they_move(project):
    worker = project.worker("shop:app")
    start_order(project)
    worker.send(signal.SIGINT)
    worker.see("stopping")
    until_sync(lambda: worker.send(signal.SIGINT) or "cancelled" in notes(project))
    worker.end()
    project.write("go", "")
    successor = project.worker("shop:app")
    assert str(successor.pid) in project.graft("run", "order", "--id", "o")[1]


@pytest.mark.release
def test_a_worker_replaces_a_killed_daemon(project):
    worker = project.worker("shop:app")
    start_order(project)
    killed = kill_owner(project.data)
    project.write("go", "")
    until_sync(lambda: owner_of(project.data) not in (None, killed))
    until_sync(lambda: "succeeded" in project.graft("runs")[1])
    assert str(worker.pid) in project.graft("run", "order", "--id", "o")[1]


@pytest.mark.release
def test_the_daemon_exits_after_the_last_worker_despite_schedules_and_timers(project):
    project.write("shop.py", SHOP.replace('"1s"', '"1d"') + SWEEP)
    worker = project.worker("shop:app")
    assert project.graft("run", "remind", "--detach")[0] == 0
    worker.send(signal.SIGTERM)
    assert worker.end() == 0
    until_sync(lambda: owner_of(project.data) is None)


@pytest.mark.release
def test_a_command_that_owns_the_directory_hands_it_over_after_the_running_tasks(project):
    project.write("shop.py", SHOP + SWEEP)
    project.write("plain.toml", PLAIN)
    command = project.start("run", "plain.toml")
    until_sync((project.directory / "owning").exists)
    worker = project.worker("shop:app")
    start_order(project)
    until_sync(lambda: project.read("swept"))
    assert owner_of(project.data) == command.pid
    code, listed, notices = project.graft("schedule", "ls")
    assert (code, notices) == (0, "")
    assert "sweep" in listed

    project.write("done", "")
    command.see("waiting for the running steps of the app shop")
    project.write("go", "")
    assert command.end() == 0
    until_sync(lambda: "succeeded" in project.graft("show", "o")[1].partition("\n")[0])
    assert notes(project) == ["started", "finished"]
    assert str(worker.pid) in project.graft("run", "order", "--id", "o")[1]


@pytest.mark.release
def test_the_engine_of_a_program_that_exits_stays_for_the_workers(project):
    project.python(
        """
        import graft, os, shop, subprocess, sys, time
        graft.start(shop.order, id="o")
        worker = subprocess.Popen(
            [sys.executable, "-m", "graft", "worker", "shop:app"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        open("pid", "w").write(str(worker.pid))
        while not os.path.exists("notes") and worker.poll() is None:
            time.sleep(0.02)
        """
    )
    with project.ending(int(project.read("pid"))):
        project.write("go", "")
        assert project.read("pid") in project.graft("run", "order", "--id", "o")[1]
        assert notes(project) == ["started", "finished"]


@pytest.mark.release
def test_a_restart_continues_runs_and_timers_and_fires_schedules(project):
    project.write("shop.py", SHOP.replace('"1s"', '"3s"') + SWEEP)
    project.python(
        """
        import graft, os, shop, time
        shop.app.__enter__()
        run = graft.start(shop.remind, id="r")
        while not any("sleep" in event.path for event in run.events()):
            time.sleep(0.02)
        os._exit(0)
        """
    )
    until_sync(lambda: kill_owner(project.data) is None)
    done = project.python(
        """
        import graft, os, shop, time
        time.sleep(3)
        if os.path.exists("swept"):
            os.remove("swept")
        with shop.app:
            print(graft.get_run("r").result())
            print([event.what for event in graft.get_run("r").events() if "paused" in event.what])
            while not os.path.exists("swept"):
                time.sleep(0.02)
        """,
        DATABASE_URL="changed",
    )
    assert done.stdout == "reminded\n[]\n"


@pytest.mark.release
@pytest.mark.parametrize("entry", ["shop.app.__enter__()", "enter_async()"])
def test_a_process_that_exits_without_leaving_loses_nothing(project, entry):
    project.python(
        f"""
        import asyncio, graft, os, shop, threading, time

        def enter_async():
            loop = asyncio.new_event_loop()
            threading.Thread(target=loop.run_forever, daemon=True).start()
            asyncio.run_coroutine_threadsafe(shop.app.__aenter__(), loop).result()

        {entry}
        graft.start(shop.order, id="o")
        while not os.path.exists("notes"):
            time.sleep(0.02)
        timer = threading.Timer(0.3, open, ["go", "w"])
        timer.daemon = True
        timer.start()
        """
    )
    if entry.startswith("shop"):
        assert notes(project) == ["started", "finished"]
    project.write("go", "")
    assert project.python("import graft, shop\nwith shop.app: print(graft.get_run('o').result())").stdout.strip()


@pytest.mark.release
def test_a_fork_must_enter_the_app_again(project):
    project.write("go", "")
    done = project.python(
        """
        import graft, os, shop, sys, warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        with shop.app:
            if (pid := os.fork()) == 0:
                try:
                    shop.order()
                except graft.errors.UsageError as error:
                    print(error.message)
                with shop.app:
                    print(shop.order() in (os.getpid(), os.getppid()))
                sys.exit()
            assert os.waitpid(pid, 0)[1] == 0
            print(shop.order() == os.getpid())
        """
    )
    assert done.stdout.splitlines() == [
        "the app shop was entered before this process was forked, and its worker stayed behind",
        "True",
        "True",
    ]


INSTALLED = """
import graft
from myshop import repo

app = graft.App("shop", release="{release}")

@graft.task
def reserve() -> None:
    repo.mark("reserved")

@graft.task
def ship() -> None:
    repo.mark("shipped")

@graft.task
def check_fraud() -> None:
    repo.mark("checked")

@app.flow
async def order() -> str:
    {first}
    await reserve()
    graft.publish(stage="reserved")
    await graft.signal("paid")
    await ship()
    return "ok"
"""

REPO = """
import sqlite3

def mark(text):
    with sqlite3.connect("shop.db") as db:
        db.execute("insert into orders ({column}) values (?)", (text,))
"""


@pytest.mark.release
def test_a_waiting_run_follows_an_installed_package_and_its_migration(project):
    def install(release, column, first):
        project.write(f"{release}/site-packages/myshop/__init__.py", "")
        project.write(f"{release}/site-packages/myshop/repo.py", REPO.format(column=column))
        project.write(f"{release}/site-packages/myshop/flows.py", INSTALLED.format(release=release, first=first))
        return str(project.directory / release / "site-packages")

    with closing(sqlite3.connect(project.directory / "shop.db")) as db:
        db.execute("create table orders (status)")
        project.python(
            """
            import graft, myshop.flows as flows
            with flows.app:
                run = graft.start(flows.order, id="old")
                run.state(after=0)
            """,
            PYTHONPATH=install("v1", "status", ""),
        )
        db.execute("alter table orders rename status to state")
        done = project.python(
            """
            import graft, myshop.flows as flows
            with flows.app:
                print(graft.signal_with_start(flows.order, "paid", id="old").result())
            """,
            PYTHONPATH=install("v2", "state", "if graft.patched('fraud'): await check_fraud()"),
        )
        assert done.stdout == "ok\n"
        assert db.execute("select state from orders").fetchall() == [("reserved",), ("shipped",)]
    assert not (project.directory / ".graft-tasks").exists()


@pytest.mark.release
def test_a_tracer_such_as_coverage_sees_flows_and_tasks(project):
    project.write("go", "")
    done = project.python(
        """
        import shop, threading
        traced = set()
        threading.settrace(lambda frame, *_: traced.add(frame.f_code))
        with shop.app.testing():
            shop.order()
        print([function.function.__code__ in traced for function in (shop.order, shop.hold)])
        """
    )
    assert done.stdout == "[True, True]\n"


@pytest.mark.release
def test_an_app_s_own_location_ranks_between_the_command_line_and_the_environment(project):
    project.write("shop.py", SHOP.replace("drain=600", 'data=".graft", namespace="team"'))
    project.write("go", "")
    elsewhere = {"GRAFT_DATA": "elsewhere"}
    worker = project.worker("shop:app", "--max-steps", "2", **elsewhere)
    assert str(worker.pid) in project.graft("run", "shop:order", **elsewhere)[1]
    assert project.python("import graft; print(graft.run('shop.py:order'))", **elsewhere).stdout == f"{worker.pid}\n"
    assert not (project.directory / "elsewhere").exists()
    assert project.graft("run", "shop:order", "--data", "other")[0] == 3
