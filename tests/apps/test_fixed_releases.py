"""A retry moves a run to the current release, which is a change of code for the messages that a bug has left."""

import pytest

import graft
from graft.errors import RunConflict
from tests.apps.attached import finished, open_standalone, open_workers, result_of
from tests.support.waiting import until


def shop(field, *, notifies):
    app = graft.App("shop")

    @app.task
    async def note(text):
        return text

    @app.flow(on_error="fail")
    async def order():
        await note("reserve").undo(note, "release")
        payment = await graft.signal("paid")
        if notifies:
            await note("thanks")
        return payment[field]

    return app


@pytest.mark.parametrize("notifies", [False, True])
async def test_the_next_release_gets_the_message(tmp_path, notifies):
    async with open_standalone(tmp_path) as member, open_workers(shop("cnets", notifies=notifies), tmp_path) as old:
        client = member.client
        await old.start(member.connect())
        run_id = await client.start_flow("order", {})
        await client.signal(run_id, "paid", {"cents": 799})
        assert (await until(lambda: finished(client, run_id))).status == "failed"

        async with open_workers(shop("cents", notifies=notifies), tmp_path) as new:
            await new.start(member.connect(), release="r2")
            if notifies:
                with pytest.raises(RunConflict, match="note-2 started after the flow had received the signal `paid`"):
                    await client.retry(run_id)
            await client.retry(run_id, force=notifies)
            assert await result_of(client, run_id) == 799
