"""The programs that `bench_tasks` runs: one `workload.py` for each system.

Each defines `enqueue`, `count_succeeded` and `is_idle`, and reads the address of its server from `BENCH_SERVER`. Its
function `call` is the caller, which answers one request per line of its input. Graft's imports only what an app would,
so that the cost of its first enqueue is that of a web process.
"""

from typing import Final

_HEAD: Final = """\
import os
import sys
import time

STARTED_AT = time.perf_counter()
SERVER = os.environ["BENCH_SERVER"]
CONCURRENCY = int(os.environ["BENCH_CONCURRENCY"])
EFFECTS = os.open("effects", os.O_WRONLY | os.O_APPEND)

def work(number):
    os.write(EFFECTS, b"%07d %018.6f\\n" % (number, time.monotonic()))
    return number + 1
"""
EFFECT_BYTES: Final = 27  # of each line that `work` writes

_CALLER: Final = """
IMPORT_SECONDS = time.perf_counter() - STARTED_AT

def answer_requests():
    for line in sys.stdin:
        match line.split():
            case ["enqueue", first, end]:
                started = time.perf_counter()
                for number in range(int(first), int(end)):
                    enqueue(number)
                print(time.perf_counter() - started, flush=True)
            case ["enqueue_many", first, end]:
                started = time.perf_counter()
                enqueue_many(range(int(first), int(end)))
                print(time.perf_counter() - started, flush=True)
            case ["import"]:
                print(IMPORT_SECONDS, flush=True)
            case ["idle"]:
                print(int(is_idle()), flush=True)
            case ["succeeded"]:
                print(count_succeeded(), flush=True)
"""

_GRAFT: Final = """
import graft

app = graft.App("bench", server=SERVER, max_steps=CONCURRENCY)
handles = {}

@app.task
def job(number: int) -> int:
    return work(number)

def call():
    answer_requests()

def enqueue(number):
    handles[number] = job.enqueue(number)

def enqueue_many(numbers):
    handles.update(zip(numbers, job.enqueue_many(map(job.prepare, numbers)), strict=True))

async def count_unfinished():
    from graft.client import Client

    async with Client(SERVER) as client:
        return (await client.status()).live_runs

def is_idle():
    import trio

    return trio.run(count_unfinished) == 0

def count_succeeded():
    return sum(handle.result() == number + 1 for number, handle in handles.items())
"""

# Late acknowledgements let a job survive its worker, as in the other systems.
_CELERY: Final = """
import celery
import redis

app = celery.Celery("bench", broker=f"{SERVER}/0", backend=f"{SERVER}/1")
app.conf.update(task_acks_late=True, worker_concurrency=CONCURRENCY, worker_prefetch_multiplier=16)
results = redis.Redis.from_url(f"{SERVER}/1")
handles = {}

@app.task
def job(number):
    return work(number)

def call():
    answer_requests()

def enqueue(number):
    handles[number] = job.delay(number)

def is_idle():
    return results.dbsize() == len(handles)

def count_succeeded():
    count = sum(handle.get() == number + 1 for number, handle in handles.items())
    handles.clear()  # Their finalizers need the connection.
    return count
"""

_PROCRASTINATE: Final = """
import procrastinate
import psycopg

app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=SERVER))
database = psycopg.connect(SERVER, autocommit=True)

@app.task
def job(number):
    return work(number)

def call():
    with app.open():
        app.schema_manager.apply_schema()
        answer_requests()

def serve():
    app.run_worker(concurrency=CONCURRENCY)

def enqueue(number):
    job.defer(number=number)

def is_idle():
    return not database.execute("SELECT 1 FROM procrastinate_jobs WHERE status IN ('todo', 'doing') LIMIT 1").rowcount

def count_succeeded():
    return database.execute("SELECT 1 FROM procrastinate_jobs WHERE status = 'succeeded'").rowcount
"""

# A workflow without steps is its cheapest job. With a limit, the queue would be refilled only once per poll.
_DBOS: Final = """
import signal
import psycopg
from dbos import DBOS, DBOSClient

CONFIG = {"name": "bench", "system_database_url": SERVER, "log_level": "ERROR", "max_executor_threads": CONCURRENCY}
database = psycopg.connect(SERVER, autocommit=True)

@DBOS.workflow(name="job")
def job(number):
    return work(number)

def serve():
    DBOS(config=CONFIG)
    DBOS.launch()
    signal.pause()

def call():
    global client
    DBOS(config=CONFIG)
    DBOS.launch()
    DBOS.register_queue("jobs", polling_interval_sec=0.1)
    DBOS.destroy()
    client = DBOSClient(system_database_url=SERVER)
    answer_requests()

def enqueue(number):
    client.enqueue({"queue_name": "jobs", "workflow_name": "job"}, number)

def is_idle():
    query = "SELECT 1 FROM dbos.workflow_status WHERE status IN ('ENQUEUED', 'PENDING') LIMIT 1"
    return not database.execute(query).rowcount

def count_succeeded():
    return database.execute("SELECT 1 FROM dbos.workflow_status WHERE status = 'SUCCESS'").rowcount
"""

GRAFT: Final = _HEAD + _GRAFT + _CALLER
CELERY: Final = _HEAD + _CELERY + _CALLER
PROCRASTINATE: Final = _HEAD + _PROCRASTINATE + _CALLER
DBOS: Final = _HEAD + _DBOS + _CALLER
