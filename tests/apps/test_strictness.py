"""The worker of an app applies the strictness of each run."""

import pytest
from msgspec.structs import replace

import graft
from graft.apps.targets import Targets
from graft.expressions.dataflow import StepDataflow
from graft.plan.actions import PythonAction
from tests.apps.worker_bench import open_app_bench
from tests.support.attempts import value

app = graft.App("strictness")


@app.task
def find():
    return None


@app.task
def forget(path: str) -> str:
    return path


@app.flow
def erase():
    return {"path": forget(graft.template("/customers/{}", find()))}


def echo(text):
    return text


def test_a_new_run_refuses_null():
    with app.testing(), pytest.raises(graft.RunFailed, match=r"`find\.out` is null"):
        erase.enqueue().result(timeout=60)


async def test_a_run_from_before_the_upgrade_does_not(tmp_path):
    action = PythonAction(Targets({}).target_of(echo), ("dict", (("const", "text"), ("format", ("const", None)))))
    async with open_app_bench(tmp_path) as bench:
        assignment = replace(bench.assign(action), dataflow=StepDataflow(strictness="lenient"))
        assert value(await bench.start(assignment).wait()) == "null"
