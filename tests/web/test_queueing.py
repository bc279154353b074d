"""The `priority`, `tenant` and `delay` of a start over HTTP."""

from tests.web.test_aliases import GATE, deploy, start

OPTIONS = {"priority": -7, "tenant": "acme", "delay": "2999-01-01T01:00:00+01:00"}


async def test_a_start_and_a_signal_with_a_start_take_the_options(api):
    await deploy(api, api.compile(GATE))
    await start(api, run_id="started", **OPTIONS)
    await api.post_ok("/runs/signalled/signal", name="go", start={"flow": "f", **OPTIONS})
    for run_id in ("started", "signalled"):
        shown = await api.read(f"/runs/{run_id}")
        assert (shown["status"], shown["reason"]) == ("queued", "is delayed until 2999-01-01 00:00:00 UTC")
        run = api.engine.host.view.run_by_id(run_id)
        assert (run.priority, run.tenant) == (-7, "acme")

    for option, value in (("priority", 101), ("tenant", "x" * 201), ("delay", "soon")):
        response = await api.post("/flows/f/runs", json={option: value})
        assert (response.status_code, response.json()["errors"][0]["field"]) == (400, option)
