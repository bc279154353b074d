"""The examples in which a flow starts or messages other runs."""

import shutil
from pathlib import Path

import pytest

from tests.examples.helpers import python

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"

REORDERS = """
import graft
from reorder import reorder

for items in (["mug", "anvil", "kettle"], ["mug"]):
    print("paid", graft.run(reorder, {"user": "ada", "items": items}))
"""


@pytest.mark.release
def test_a_flow_gets_a_new_cart_after_each_checkout(tmp_path):
    shutil.copytree(EXAMPLES / "cart", tmp_path, dirs_exist_ok=True)
    assert python(tmp_path, "-c", REORDERS).splitlines() == ["paid 4289", "paid 799"]


DIGESTS = """
import graft
import batching
from comment import comment


@graft.flow
async def ending() -> None:
    await graft.signal("timed-out")
    await batching.close_and_drain("eve", 2)


@graft.flow
async def main() -> None:
    await comment(7, ["ada"])
    await (await graft.aget_run(alias="digest-ada")).result()
    await (await batching.anotify("ada", "liked", quiet=0.01)).result()

    # These events arrive between the idle timeout and the closing of the signal.
    run = await graft.astart(ending)
    for event in "abc":
        await run.signal("event", event)
    await run.signal("timed-out")
    await run.result()


if __name__ == "__main__":
    graft.run(main)
"""


@pytest.mark.release
def test_a_flow_sends_events_and_an_idle_digest_ends_without_losing_any(tmp_path):
    shutil.copy(EXAMPLES / "batching/comment.py", tmp_path)
    source = (EXAMPLES / "batching/batching.py").read_text()
    (tmp_path / "batching.py").write_text(source.replace("minutes=10", "0").replace("seconds=2", "0"))
    (tmp_path / "main.py").write_text(DIGESTS)
    python(tmp_path, "main.py")
    digests = [line.partition(" (")[0] for line in (tmp_path / "digests.txt").read_text().splitlines()]
    assert digests == ["ada comment-7", "ada liked", "eve a b", "eve c"]


# Item 0 lasts until the last item has started, two restarts later, and item 3 fails.
GATED_WORK = """

@flow
async def gate() -> None:
    await graft.signal("open")


async def work(item):
    if item == 0:
        await graft.arun(gate, id="gate")
    if item == 3:
        raise ValueError(item)
    if item == 5:
        await graft.asignal_with_start(gate, "open", id="gate")
"""


@pytest.mark.release
def test_the_window_slides_past_a_slow_and_a_failed_item_across_restarts(tmp_path):
    source = (EXAMPLES / "window/window.py").read_text()
    source = source.replace("HISTORY = 1000", "HISTORY = 2")
    source = source.replace('sleep("5s" if item == 0 else "100ms")', "work(item)")
    (tmp_path / "window.py").write_text(source + GATED_WORK)
    assert python(tmp_path, "-m", "graft", "run", "window.py:window") == '{"result": 1}\n'
    processed = (tmp_path / "processed.txt").read_text().split()
    assert processed[:3] == ["1", "2", "4"]
    assert sorted(processed[3:]) == ["0", "5"]
