"""The memory of a worker with child processes, and the CPU time of replacing one, in Graft and Celery's prefork pool.

All work for one generated Django project with Wagtail. Memory is the proportional set size of the worker and all its
descendants, once each child has run a task. Then another worker replaces its only child after every task. Neither
Graft's server nor Redis is counted. This needs Linux, but no idle machine.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

import psutil
import pytest

from tests.bench.bench_tasks import open_graft, open_redis
from tests.support.waiting import until_sync

WAIT_SECONDS: Final = 600

SETTINGS: Final = """
SECRET_KEY = "bench"
ROOT_URLCONF = "urls"
STATIC_URL = "/static/"
WAGTAIL_SITE_NAME = "Bench"
WAGTAILADMIN_BASE_URL = "http://localhost"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
WAGTAIL = "contrib.forms contrib.redirects embeds sites users snippets documents images search admin"
DJANGO = "auth contenttypes sessions messages staticfiles"
INSTALLED_APPS = [f"wagtail.{name}" for name in WAGTAIL.split()] + ["wagtail", "modelcluster", "taggit"]
INSTALLED_APPS += [f"django.contrib.{name}" for name in DJANGO.split()]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
"""

URLS: Final = """
from django.urls import include, path

urlpatterns = [
    path("admin/", include("wagtail.admin.urls")),
    path("documents/", include("wagtail.documents.urls")),
    path("", include("wagtail.urls")),
]
"""

WORK: Final = """
import os
import time

def work(together):
    started_seconds = time.process_time()
    from django.db import connection
    from wagtail.models import Page

    with connection.cursor() as cursor:
        cursor.execute("SELECT %s", [str(Page.objects.live().filter(depth=2).query)])
    with open("started", "a") as file:
        print(os.getpid(), started_seconds, file=file)
    # Holding the child makes the other tasks go to other children.
    while len(open("started").readlines()) < together:
        time.sleep(0.05)
"""

GRAFT: Final = """
import os
import graft.django
from work import work

app = graft.django.App("bench", server=os.environ["BENCH_SERVER"])

@app.task
def job(together: int) -> None:
    work(together)

def call(count, together):
    for handle in [job.enqueue(together) for _ in range(count)]:
        handle.result()
"""

CELERY: Final = """
import os
import celery
from work import work

app = celery.Celery("bench", broker=os.environ["BENCH_SERVER"], backend=os.environ["BENCH_SERVER"])
app.conf.update(worker_prefetch_multiplier=1, task_acks_late=True)

@app.task
def job(together):
    work(together)

def call(count, together):
    for handle in [job.delay(together) for _ in range(count)]:
        handle.get()
"""


class System(NamedTuple):
    title: str
    source: str
    open_server: Callable[[Path], AbstractContextManager[str]]
    worker: str  # Python's arguments, which end with the option for the number of children
    max_tasks_option: str


FRESH: Final = System("Graft", GRAFT, open_graft, "-m graft worker jobs:app --processes", "--max-tasks")
PRELOADED: Final = FRESH._replace(title="Graft, `--preload`", worker="-m graft worker jobs:app --preload --processes")
PREFORK: Final = System(
    "Celery, prefork",
    CELERY,
    open_redis,
    "-m celery --app=jobs worker --without-mingle --without-gossip --concurrency",
    "--max-tasks-per-child",
)


class Sample(NamedTuple):
    memory_mib: float
    start_ms: float
    cycle_ms: float


ROWS: Final = (
    "Proportional set size, MiB",
    "CPU of a new child until its task starts, ms",
    "CPU per task and replacement in all processes, ms",
)


class Project:
    """The generated project, with a running server."""

    def __init__(self, system: System, directory: Path, address: str) -> None:
        self._system = system
        self._directory = directory
        self._variables = os.environ | {"BENCH_SERVER": address, "DJANGO_SETTINGS_MODULE": "settings"}
        self._variables.pop("GRAFT_PRELOAD", None)
        for name, source in {"settings": SETTINGS, "urls": URLS, "work": WORK, "jobs": system.source}.items():
            (directory / f"{name}.py").write_text(source)

    @contextmanager
    def open_worker(self, *options: str) -> Iterator[psutil.Process]:
        (self._directory / "started").write_text("")
        command = [sys.executable, *self._system.worker.split(), *options]
        with (self._directory / "worker.log").open("w") as log:
            worker = subprocess.Popen(command, cwd=self._directory, env=self._variables, stdout=log, stderr=log)
        with worker:
            try:
                yield psutil.Process(worker.pid)
            finally:
                worker.terminate()

    def run_tasks(self, worker: psutil.Process, count: int, *, together: int = 0) -> None:
        """Run tasks from a caller that then exits, since it would share the pages of libraries with the worker."""
        command = [sys.executable, "-c", f"import jobs; jobs.call({count}, {together})"]
        with subprocess.Popen(command, cwd=self._directory, env=self._variables) as caller:
            try:
                until_sync(lambda: caller.poll() is not None or worker.status() == psutil.STATUS_ZOMBIE, WAIT_SECONDS)
                assert caller.poll() == 0, (self._directory / "worker.log").read_text()
            finally:
                caller.kill()

    def started(self) -> dict[str, float]:
        """Return the CPU seconds that each child had used when its task started, by pid."""
        lines = (self._directory / "started").read_text().splitlines()
        return {pid: float(seconds) for pid, seconds in map(str.split, lines)}


def memory_mib(worker: psutil.Process) -> float:
    total_kib = 0
    for process in (worker, *worker.children(recursive=True)):
        rollup = Path(f"/proc/{process.pid}/smaps_rollup").read_text()
        total_kib += int(re.findall(r"^Pss: +(\d+)", rollup, re.MULTILINE)[0])
    return total_kib / 1024


def cpu_seconds(worker: psutil.Process) -> float:
    """Return the CPU time of a worker and its descendants, including those that have exited."""
    total = 0.0
    for process in (worker, *worker.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def measure(system: System, processes: int, replacements: int) -> Sample:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name, system.open_server(Path(name)) as address:
        project = Project(system, Path(name), address)
        with project.open_worker(str(processes)) as worker:
            project.run_tasks(worker, processes, together=processes)
            assert len(project.started()) == processes
            memory = memory_mib(worker)
        with project.open_worker("1", system.max_tasks_option, "1") as worker:
            project.run_tasks(worker, 1)
            before = cpu_seconds(worker)
            project.run_tasks(worker, replacements)
            cycle_seconds = (cpu_seconds(worker) - before) / replacements
            _, *starts = project.started().values()
            assert len(starts) == replacements
    return Sample(memory, 1000 * statistics.median(starts), 1000 * cycle_seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--processes", type=int, default=4, help="the number of children whose memory is measured")
    parser.add_argument("--replacements", type=int, default=10, help="the number of children that are replaced")
    options = parser.parse_args()
    if not all(map(find_spec, ("wagtail", "celery", "redis"))):
        print("Skipping: install the other systems with `pip install wagtail 'celery[redis]'`")
        return
    print(f"Python {sys.version.split()[0]}", *(f"{name} {version(name)}" for name in ("wagtail", "celery")), sep=", ")
    samples = {}
    for system in (FRESH, PRELOADED, PREFORK):
        try:
            samples[system] = measure(system, options.processes, options.replacements)
        except pytest.skip.Exception as reason:
            print(f"Skipping {system.title}: {reason}")
    print(f"| | {' | '.join(system.title for system in samples)} |")
    print("| --- |" + " ---: |" * len(samples))
    for index, title in enumerate(ROWS):
        print(f"| {title} | {' | '.join(f'{sample[index]:,.0f}' for sample in samples.values())} |")


if __name__ == "__main__":
    main()
