"""Outside an app, a first call that needs a later cluster version parks its run too, instead of failing it."""

from graft.engine.commands import FLOOR_VERSION

FLOW = """
    import graft

    @graft.task
    def notify():
        return "sent"

    @graft.flow
    async def order():
        return await notify.using(concurrency={"rate": graft.expression("'5/s' if run.id else '1/s'")})()
"""


def test_the_run_continues_once_the_version_is_raised(graft, write, monkeypatch):
    write("flow.py", FLOW)
    with monkeypatch.context() as patch:
        patch.setattr("graft.member.embedded.engine.CLUSTER_VERSION", FLOOR_VERSION)
        graft("run", "flow.py", "--id", "r")
        assert "needs cluster version 20" in graft("inbox").out
    resumed = graft("resume", "r")
    assert (resumed.code, "sent" in resumed.out) == (0, True), resumed.err
