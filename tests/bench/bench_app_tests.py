"""The CPU time of an isolated test of one small run under `app.testing()`, in all processes.

Each suite runs in a new process, which waits for its children. The cost of a test is the difference between a suite of
one test and a longer one, divided by the number of additional tests. The apps have a flow for each task, since every
release can run those. To measure another checkout, run this file with that and its `dsl` on PYTHONPATH.

Then a test under `app.testing(record=True)` is compared with the same test with `mock.patch.object`, in one process.
Each enters its block, enqueues a task, asserts on the call and leaves. Batches of both alternate, so that the load of
the machine affects them alike. The tests take the app's tasks in turn. The first use of a task compiles it, which is
reported apart. `python -m tests.bench.bench_app_tests 0` runs only this comparison.
"""

from __future__ import annotations

import resource
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

SIZES = (1, 200)
DEFAULT_TESTS = 20

HEADER = """
import sys
import graft

app = graft.App("bench")
"""
TASK = """
@graft.task
def add_{index}(number: int) -> int:
    return number + {index}

@app.flow
async def job_{index}(number: int) -> int:
    return await add_{index}(number)
"""
SUITE = """
for number in range(int(sys.argv[1])):
    with app.testing():
        assert graft.run(job_0, {"number": number}, id="same") == number
"""

RECORDED_APP = 'import graft\n\napp = graft.App("bench")\n'
RECORDED_DJANGO_APP = """
import django
import graft.django
from django.conf import settings

queues = ["default", *(f"queue-{index}" for index in range(10))]
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "graft.django.Backend", "QUEUES": queues, "OPTIONS": {"app": "__main__.app"}}},
)
django.setup()
app = graft.django.App("bench", outbox=True)
"""
RECORDED_TASK = """
@{decorator}
def send_{index}(user_id: int, subject: str) -> None: ...
"""
COMPARISON = """
import statistics, time
from unittest import mock

tasks = [task for name, task in list(globals().items()) if name.startswith("send_")]

def mocked(task):
    with mock.patch.object(type(task), "enqueue") as enqueue:
        task.enqueue(7, "Welcome")
        enqueue.assert_called_once_with(7, "Welcome")

def recorded(task):
    with app.testing(record=True):
        task.enqueue(7, "Welcome")
        [call] = app.enqueued()
        assert call.params == {"user_id": 7, "subject": "Welcome"}

def milliseconds(test, count):
    started = time.process_time()
    for index in range(count):
        test(tasks[index % len(tasks)])
    return 1000 * (time.process_time() - started) / count

milliseconds(mocked, 1)
imports = milliseconds(recorded, 1)
first_use = milliseconds(recorded, len(tasks))
batches = [(milliseconds(mocked, 200), milliseconds(recorded, 200)) for _ in range(9)]
with_mock, recording = map(statistics.median, zip(*batches))
print(f"recording {recording:.3f} ms, mock {with_mock:.3f} ms, ratio {recording / with_mock:.2f}; ", end="")
print(f"{imports:.0f} ms for the first test" + (f", {first_use:.1f} ms with a new task" if len(tasks) > 1 else ""))
"""


def compare_recording_with_mock(script: Path) -> None:
    apps = [("App", RECORDED_APP, "app.task")]
    if find_spec("django_tasks"):
        apps.append(("Django app", RECORDED_DJANGO_APP, "app.task"))
        apps.append(("django_tasks", RECORDED_DJANGO_APP + "import django_tasks\n", "django_tasks.task"))
    for name, header, decorator in apps:
        for size in SIZES:
            tasks = "".join(RECORDED_TASK.format(decorator=decorator, index=index) for index in range(size))
            script.write_text(header + tasks + COMPARISON)
            print(f"{name:12} {size:3} tasks: ", end="", flush=True)
            subprocess.run([sys.executable, script], cwd=script.parent, check=True)


def cpu_seconds(script: Path, tests: int) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, script, str(tests)], cwd=script.parent, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main(tests: int = DEFAULT_TESTS) -> None:
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory, "suite.py")
        for size in SIZES if tests else ():
            script.write_text(HEADER + "".join(TASK.format(index=index) for index in range(size)) + SUITE)
            first = cpu_seconds(script, 1)
            further = (cpu_seconds(script, 1 + tests) - first) / tests
            print(f"{size:3} tasks: {further * 1000:5.0f} ms per test; {first:.2f} s for the first, with imports")
        compare_recording_with_mock(script)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
