"""An app's entity with `on_error="park"`, through the library and the command line."""

import pytest

import graft
from graft.errors import RunConflict
from tests.apps.test_withdrawn_releases import new_release, output_of  # noqa: F401
from tests.support.waiting import until_sync

# ruff: noqa: F811

pytestmark = pytest.mark.slow


def stock_in(app, sizes):
    @app.flow(on_error="park")
    async def stock(count: int = 3):
        async for request in graft.requests("reserve", str):
            count -= await graft.step("size", lambda key=request.data: sizes[key], key=request.data)
            await request.reply(count)

    return stock


def test_an_entity_survives_a_poison_message_and_a_bug(new_release, shared_data, capsys, caplog):
    def command(*arguments):
        return output_of(capsys, *arguments, "--data", shared_data)

    def park(size, step):
        with pytest.raises(TimeoutError, match="not replied"):
            run.request("reserve", size, id=size, timeout=0.01)
        until_sync(lambda: f"graft reject {run.id}/{step}" in command("inbox"))

    faulty = new_release()
    stock = stock_in(faulty, {"one": 1})
    with faulty:
        assert graft.request_with_start(stock, "reserve", "one", alias="parked-mug", timeout=60) == 2
        run = graft.get_run(alias="parked-mug", flow=stock)
        park("poison", "reserve-2")
        assert f"Run {run.id} is parked by an exception: KeyError" in caplog.text
        assert "parked by an exception: KeyError" in command("show", run.id)
        assert "rejected" in command("reject", f"{run.id}/reserve-2")
        with pytest.raises(RunConflict, match="it parked the run"):
            run.request("reserve", "poison", id="poison")
        park("pair", "reserve-3")
        assert "the request `reserve` was discarded" in command("show", run.id)

    fixed = new_release()
    stock_in(fixed, {"one": 1, "pair": 2})
    with fixed:
        until_sync(lambda: run.id not in command("inbox"))
        assert run.request("reserve", "pair", id="pair") == 0
        run.cancel()


@pytest.mark.release
def test_a_request_in_a_test_does_not_wait_for_an_operator():
    app = graft.App("store")
    stock = stock_in(app, {})
    with app.testing(), pytest.raises(graft.RunBlocked, match="KeyError"):
        graft.request_with_start(stock, "reserve", "one", alias="mug", timeout=60)
