"""Concurrent runs of a real pipeline give the same results as each run alone.

Every run writes to the same file names. Some share cached results, and some are rejected, which undoes their draft.
"""

import csv
import json
import shutil
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from graft_dsl import compile_file
from tests.chaos.fleet import open_fleet
from tests.support.terminals import Program, graft_process
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.slow

WEATHER = Path(__file__).resolve().parents[3] / "examples/weather"
RUNS = {
    f"y{year}m{months}": {"year": year, "months": months}
    for year, months in product(range(2012, 2016), range(5, 0, -1))
}
REJECTED = set(list(RUNS)[::4])
FLOW = """
graft = 1
name = "climate"
params = { year.type = "int", months.type = "int", site.type = "string" }

[nodes.extract]
run = 'grep "^$YEAR/" data/seattle-weather.csv > year.csv; sleep 0.1'
env.YEAR = "${ params.year }"
output = "file"
output_path = "year.csv"
cache = "1h"

[nodes.split]
run = 'mkdir -p months; for m in $(seq "$MONTHS"); do grep "^..../0$m/" "$DAYS" > months/$m.csv; done'
env = { MONTHS = "${ params.months }", DAYS = "${ extract.out }" }
output = "files"
output_path = "months/*.csv"

[nodes.summaries]
for_each = "${ split.out }"
python = "climate:summarise"
with.days = "${ item }"
cache = "1h"

[nodes.report]
python = "climate:report"
with.summaries = "${ summaries.out }"

[nodes.draft]
run = '''
touch "$SITE/../started.$GRAFT_RUN_ID.${CHAOS_MEMBER:-local}"
while [ -e "$SITE/../hold" ]; do sleep 0.2; done
cp "$PAGE" "$SITE/$GRAFT_RUN_ID.html"
'''
env = { PAGE = "${ report.out }", SITE = "${ params.site }" }
undo.run = 'cd "$SITE"; test ! -e "$GRAFT_RUN_ID.html" || mv "$GRAFT_RUN_ID.html" "$GRAFT_RUN_ID.withdrawn"'
undo.env.SITE = "${ params.site }"

[nodes.review]
needs = ["draft"]
wait = "approval"
ask = "Publish ${ params.year }?"

[outputs]
rain = "${ [month.rain for month in summaries.out] }"
report = "${ report.out }"
"""
TASKS = """
import time
from pathlib import Path

import weather
from graft import Context, KeptFile

def summarise(days: Path) -> weather.Summary:
    [month] = weather.by_month("date,precipitation,temp_max,temp_min,wind,weather\\n" + days.read_text())
    return weather.summarise(month)

def report(summaries: list[weather.Summary], ctx: Context) -> KeptFile:
    page = weather.report(summaries)
    time.sleep(0.1)
    return ctx.keep(page)
"""


def make_project(directory):
    project = shutil.copytree(WEATHER, directory / "project", ignore=shutil.ignore_patterns("out", ".*", "__pycache__"))
    (project / "flow.toml").write_text(FLOW)
    (project / "climate.py").write_text(TASKS)
    (directory / "site").mkdir()
    return project


def pages(directory):
    return {page.name: page.read_text() for page in (directory / "site").iterdir()}


def run_locally(directory, run_ids):
    """Start and then approve or reject the runs from concurrent commands, and return their outputs."""
    project = make_project(directory)

    def call_all(commands):
        with ExitStack() as stack:
            programs = [stack.enter_context(Program(*command, cwd=project)) for command in commands]
            return [(program.end(), program.err) for program in programs]

    def start(run_id):
        params = RUNS[run_id] | {"site": directory / "site"}
        return ["run", "flow.toml", "--id", run_id, *(f"--{name}={value}" for name, value in params.items())]

    def final_record(run_id):
        record = json.loads(graft_process("show", run_id, "--json", cwd=project)[1].splitlines()[0])
        return record["status"] in ("succeeded", "failed") and record

    for code, errors in call_all(map(start, run_ids)):
        assert code == 3, errors
    for code, errors in call_all(["reject" if id in REJECTED else "approve", f"{id}/review"] for id in run_ids):
        assert code in (0, 1), errors
    return {run_id: until_sync(partial(final_record, run_id))["outputs"] or None for run_id in run_ids}


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(["y2012m2", "y2012m1", "y2013m2"], id="3 runs"),
        pytest.param(list(RUNS), id="20 runs", marks=[pytest.mark.release, pytest.mark.exclusive]),
    ],
)
def run_ids(request):
    return request.param


@pytest.fixture(scope="module")
def alone(tmp_path_factory, run_ids):
    """Return the outputs and pages of the runs, each run in a fresh project and data directory."""
    outputs, environment = {}, {}
    days = list(csv.DictReader((WEATHER / "data/seattle-weather.csv").read_text().splitlines()))
    for run_id in run_ids:
        directory, params = tmp_path_factory.mktemp("alone"), RUNS[run_id]
        outputs |= run_locally(directory, [run_id])
        environment |= pages(directory)
        assert f"{run_id}.{'withdrawn' if run_id in REJECTED else 'html'}" in environment
        if run_id not in REJECTED:
            months = [f"{params['year']}/{month + 1:02}" for month in range(params["months"])]
            rain = [sum(float(day["precipitation"]) for day in days if day["date"][:7] == month) for month in months]
            assert outputs[run_id]["rain"] == pytest.approx(rain)
    assert len(set(environment.values())) == len(run_ids)
    return outputs, environment


@pytest.mark.release
def test_in_one_local_directory(tmp_path, run_ids, alone):
    assert (run_locally(tmp_path, run_ids), pages(tmp_path)) == alone


@pytest.mark.release
async def test_on_three_members_whose_leader_is_killed(tmp_path, run_ids, alone):
    project = make_project(tmp_path)
    plan, outputs = compile_file(project / "flow.toml").plan, {}
    (tmp_path / "hold").touch()
    async with open_fleet(tmp_path / "fleet") as fleet, fleet.client(patience_seconds=120) as client:
        base = (await until(lambda: client.send_bundle(plan, project))).base
        for run_id in run_ids:
            await client.start(plan, RUNS[run_id] | {"site": str(tmp_path / "site")}, base=base, run_id=run_id)

        busy = (await until(lambda: next(tmp_path.glob("started.*"), None), 300)).suffix.removeprefix(".")
        await until(lambda: client.transfer(busy))
        fleet.kill(busy)
        (tmp_path / "hold").unlink()
        for run_id in run_ids:
            view = await client.wait(run_id)
            assert view.waiting, view.error
            await (client.reject if run_id in REJECTED else client.approve)(run_id, "review")
        for run_id in run_ids:
            outputs[run_id] = (await client.wait(run_id)).outputs or None
    assert (outputs, pages(tmp_path)) == alone
