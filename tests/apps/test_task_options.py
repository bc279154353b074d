"""Invalid options of a task: `graft check` reports them, and a run that reaches them parks instead of being undone."""

from functools import partial

import pytest

import graft
from tests.apps.attached import result_of
from tests.apps.test_mixed_releases import has_reason, open_shop, start_of
from tests.support.waiting import until


def make_shop(release, effects, declared, given):
    app = graft.App("shop", release=release)

    @graft.task
    async def charge() -> None:
        effects.append("charge")

    @graft.task
    async def refund() -> None:
        effects.append("refund")

    @graft.task(**declared)
    async def ship(parcel: int) -> None:
        effects.append("ship")

    @app.flow
    async def order() -> None:
        await charge().undo(refund)
        try:
            await ship.using(**given).map([1])
        except Exception:
            await refund()

    return app


@pytest.mark.parametrize(
    ("declared", "given", "message"),
    [
        ({"retries": 3}, {}, "`retries`"),
        ({"executor": "process"}, {}, "cannot have `executor`"),
        ({"when": True}, {}, "cannot have `when`"),
        ({}, {"timeout": "soon"}, "duration"),
        ({}, {"retries": 3}, "unknown step option `retries`"),
    ],
)
async def test_an_invalid_option_parks_a_run_until_a_release_fixes_it(tmp_path, declared, given, message):
    effects = []
    flawed = make_shop("v1", effects, declared, given)
    async with open_shop(tmp_path) as (client, _, work):
        await work(flawed)
        run_id = await client.start_run(start_of(flawed))
        await until(partial(has_reason, client, run_id, message))
        await work(make_shop("v2", effects, {"max_parallel": 2}, {}))
        await result_of(client, run_id)
    assert effects == ["charge", "ship"]


FLOWS = """
import graft
import shared

app = graft.App("shop")

@graft.task({options})
def ship(parcel: int) -> None: ...

@graft.task(uses={{"bank": 1}}, max_parallel=2, effect="once", check=lambda: None)
def pay() -> None: ...

@{owner}.flow(resources={{"bank": {{"limit": 1}}}})
async def order() -> None:
    await ship(1)
"""

SHARED = """
import graft

@graft.task(uses={"pool_of_another_flow": 1})
def export() -> None: ...
"""


@pytest.mark.parametrize(
    ("owner", "options", "message"),
    [
        ("app", "retries=3", 'retry={"attempts": 4}'),
        ("graft", "timeout='soon'", "GR015"),
        ("app", "uses={'bank': 1}, max_parallel=2", ""),
        pytest.param("app", "cache='1h'", "cannot have a `cache`", marks=pytest.mark.release),
        pytest.param("graft", "uses={'bnak': 1}", "GR504", marks=pytest.mark.release),
        pytest.param("graft", "when=True", "cannot have `when`", marks=pytest.mark.release),
    ],
)
@pytest.mark.release
def test_check_reports_the_options_with_which_no_flow_could_call_a_task(project, owner, options, message):
    project.write("flows.py", FLOWS.format(owner=owner, options=options))
    project.write("shared.py", SHARED)
    code, _, errors = project.graft("check", "flows:app" if owner == "app" else "flows.py")
    assert code == (2 if message else 0), errors
    assert message in errors
    assert ("flows.py:7" in errors) == bool(message)
    assert "pool_of_another_flow" in errors
