"""The web UI has a misspelled key refused. The message of a program is delivered, with a warning."""

from graft.use_cases.flows.loading import compile_flow
from tests.support.waiting import pause
from tests.web.test_aliases import deploy

MISSPELLED = {"name": "go", "data": {"dry_rn": True}, "start": {"flow": "gate"}}
PROBLEM = "unknown field `dry_rn`; did you mean `dry_run`?"


async def test_only_a_checked_message_is_refused(api, tmp_path):
    (tmp_path / "gate.toml").write_text(
        "name = 'gate'\nnodes.go = { wait = 'signal', returns = { dry_run = 'bool?' } }"
    )
    await deploy(api, compile_flow(str(tmp_path / "gate.toml")))
    await api.post_ok("/flows/gate/runs", run_id="r")
    for run in ("r", "new"):
        response = await api.post(f"/runs/{run}/signal", json=MISSPELLED | {"check_keys": True})
        assert (response.status_code, PROBLEM in response.json()["detail"]) == (400, True)
    await api.post_ok("/runs/r/signal", **MISSPELLED)
    while (view := await api.service.get("r")).status == "running":
        await pause(0.01)
    assert (view.status, PROBLEM in view.steps[0].reason) == ("succeeded", True)
