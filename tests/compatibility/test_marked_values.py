"""A released worker reads the marks on fields that hold their defaults (`graft.plan.defaults`)."""

import signal

import pytest

from tests.compatibility.releases import V0_4_0, releases_since
from tests.compatibility.test_apps import shop  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.release

APP = """
    import dataclasses, os, graft, pydantic

    app = graft.App("shop", release=os.environ.get("SHOP_RELEASE", "r1"))

    @dataclasses.dataclass
    class Line:
        sku: str
        count: int = 1

    class User(pydantic.BaseModel):
        name: str
        vip: bool = False

    @graft.task
    def echo(value):
        return value

    @app.flow
    async def order(line: Line | None, user: User) -> list:
        values = await echo(await echo([line, user]))
        graft.publish(is_waiting=True)
        return [*await echo(values), await graft.signal("add", returns=Line | None), await graft.signal("add")]
"""
START = """
    import graft
    from shop import *

    graft.start(order, {"line": Line("mug"), "user": User(name="a")}, id="begun").state(after=0)
"""
FINISH = """
    import graft
    from shop import *

    for run in (
        graft.start(order, {"line": Line("mug"), "user": User(name="a")}, id="begun"),
        graft.start(order, {"line": Line("mug"), "user": User(name="a")}),
        graft.start(order, {"line": {"sku": "mug"}, "user": {"name": "a"}}),
    ):
        run.signal("add", Line("pen"))
        run.signal("add", Line("pen"))
        assert run.result(60) == [Line("mug"), User(name="a"), Line("pen"), {"sku": "pen", "count": 1}]
"""


@pytest.mark.parametrize("release", releases_since(V0_4_0))
def test_an_older_worker_reads_marked_params_results_and_signals(release, program_of, shop):
    shop.write("shop.py", APP)
    newer = shop.worker("shop:app", SHOP_RELEASE="r2")
    shop.python(START, SHOP_RELEASE="r2")
    shop.released_worker(program_of(release))
    newer.send(signal.SIGTERM)
    newer.end()
    shop.python(FINISH)
