"""A chain of 100 steps through `graft.run` in a warm process, compared with DBOS on SQLite.

Both use their default settings and the same disk, and they alternate. Without `pip install dbos`, only Graft is timed.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module, metadata
from importlib.util import find_spec
from statistics import median

import graft

STEPS, ROUNDS, WARM_UP = 100, 20, 2


@graft.task
def increment(number: int) -> int:
    return number + 1


@graft.flow
def chain(number: int) -> object:
    result: object = number
    for _ in range(STEPS):
        result = increment(result)
    return result


@contextmanager
def dbos_chain(directory: str) -> Iterator[Callable[[int], int]]:
    dbos = import_module("dbos").DBOS
    dbos(config={"name": "bench", "system_database_url": f"sqlite:///{directory}/dbos.sqlite", "log_level": "ERROR"})

    def add_one(number: int) -> int:
        return number + 1

    def workflow(number: int) -> int:
        for _ in range(STEPS):
            number = step(number)
        return number

    step, registered = dbos.step()(add_one), dbos.workflow()(workflow)
    dbos.launch()
    try:
        yield registered
    finally:
        dbos.destroy()


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        stack.callback(graft.shutdown)
        systems = {"Graft": lambda number: graft.run(chain, {"number": number}, data=f"{directory}/graft")}
        if find_spec("dbos"):
            systems[f"DBOS {metadata.version('dbos')}"] = stack.enter_context(dbos_chain(directory))
        times: dict[str, list[float]] = {name: [] for name in systems}
        for number in range(WARM_UP + ROUNDS):
            for name, run in systems.items():
                started_at = time.perf_counter()
                assert run(number) == number + STEPS
                times[name].append((time.perf_counter() - started_at) * 1000)
    for name, samples in times.items():
        warm = median(samples[WARM_UP:])
        ratio = warm / median(times["Graft"][WARM_UP:])
        print(f"{name:12} median {warm:6.1f} ms ({ratio:.2f}x), best {min(samples):.1f} ms, first {samples[0]:.0f} ms")


if __name__ == "__main__":
    main()
