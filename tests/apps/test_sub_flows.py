"""An app's flow is a sub-flow only in runs of that app."""

import pytest

import graft
from graft import flow, task
from graft.cli import main
from graft.errors import GraftError, InvalidFlow
from graft.testing import play
from graft.use_cases.flows.flow_objects import compile_object
from graft.use_cases.flows.loading import compile_flow

REFUSAL = "belongs to the app shop, so only a run of that app"

shop = graft.App("shop")
other = graft.App("other")


@task
def count() -> int:
    return 3


@shop.flow
async def stock() -> int:
    return await count()


@shop.flow
def declared_stock():
    return count()


@flow
async def plain() -> list:
    return [await stock(), await declared_stock()]


@flow
def declared_plain():
    return stock()


@shop.flow
async def order() -> list:
    return [await stock(), await plain(), await declared_plain()]


@shop.flow
def declared_order():
    declared_plain()
    return plain()


@other.flow
async def intruder() -> list:
    return await plain()


def test_flows_of_one_app_call_each_other_also_through_plain_flows():
    with shop.testing():
        assert graft.run(order) == [3, [3, 3], 3]
        assert graft.run(declared_order) == [3, 3]
    assert play(order, real=True).result() == [3, [3, 3], 3]
    assert play(declared_order, real=True).result() == [3, 3]


@pytest.mark.release
@pytest.mark.parametrize("command", [["check"], ["sim", "--seeds", "2"]])
@pytest.mark.parametrize("name", ["order", "declared_order"])
def test_commands_accept_the_sub_flows_of_an_app(command, name, capsys):
    assert main([*command, f"{__file__}:{name}"]) == 0
    assert REFUSAL not in "".join(capsys.readouterr())


@pytest.mark.parametrize("declare", [flow, graft.App("third").flow])
def test_a_def_flow_outside_the_app_does_not_compile(declare):
    @declare
    def outsider():
        declared_stock()

    with pytest.raises(InvalidFlow, match=REFUSAL):
        compile_object(outsider)


def test_a_flow_file_does_not_compile(tmp_path):
    (tmp_path / "flow.toml").write_text(f"graft = 1\n[nodes.stock]\nflow = '{__file__}:stock'")
    with pytest.raises(InvalidFlow, match=REFUSAL):
        compile_flow(str(tmp_path / "flow.toml"), allow_outside=True)


def test_an_async_flow_of_another_app_parks_at_the_call():
    with other.testing(), pytest.raises(graft.RunBlocked, match=REFUSAL):
        graft.run(intruder)


@pytest.mark.release
@pytest.mark.slow
def test_a_plain_async_flow_fails_at_the_call(project):
    code, _, errors = project.graft("run", f"{__file__}:plain", COLUMNS="300")
    assert code == 1
    assert REFUSAL in errors


def test_the_flow_of_an_app_is_not_sent_by_value(tmp_path):
    with pytest.raises(GraftError, match="belongs to the app shop, so it cannot be copied"):
        graft.run(plain, data=tmp_path)


def test_play_refuses_it_too():
    run = play(plain, real=True)
    assert REFUSAL in run.story[-1]
    with pytest.raises(GraftError, match=REFUSAL):
        run.result()


def test_runs_and_calls_of_an_apps_flow_share_its_concurrency_key():
    app = graft.App("bank")

    @app.flow(concurrency={"when_full": "reject"})
    async def deposit() -> None:
        await graft.signal("go")

    @app.flow
    async def payroll() -> str:
        try:
            await deposit()
        except graft.Rejected as error:
            return error.title
        return "not rejected"

    with app.testing():
        graft.start(deposit, id="holder")
        assert graft.run(payroll).startswith("run holder has the key")
