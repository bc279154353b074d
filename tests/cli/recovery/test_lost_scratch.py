# ruff: noqa: F811 - an imported fixture
"""A retry without the scratch files of its finished steps needs consent, and a step that uses them parks."""

import json

import pytest
import trio

from graft import Client
from graft.errors import RunConflict
from tests.member.server.test_carried_files import cluster, parked  # noqa: F401
from tests.support.background import background_server

FLOW = """
    nodes.prepare.run = "true"
    nodes.split = { needs = ["prepare"], run = 'touch "$GRAFT_SCRATCH/a"' }
    nodes.count = { needs = ["split"], run = 'ls "$GRAFT_SCRATCH" | wc -l', returns = "int" }
    outputs.rows = "${ count.out }"
"""
WAITING = FLOW.replace('needs = ["split"]', 'needs = ["go"]') + 'nodes.go = { needs = ["split"], wait = "signal" }'
PREVIEW = "$GRAFT_SCRATCH, which split writes, was deleted"
LOST = "uses $GRAFT_SCRATCH, which lacks the files of split"


def stderr_of(result, code=0):
    assert result.code == code, result.err
    return " ".join(result.err.split())


def test_a_retry_of_a_successful_run_parks_until_the_writer_runs_again(graft, write):
    write("flow.toml", FLOW)
    assert "scratch" not in stderr_of(graft("run", "flow.toml", "--id", "r"))
    for options in (["--plan"], []):
        assert PREVIEW in stderr_of(graft("retry", "r", "--from", "count", *options), 2)
    assert json.loads(graft("retry", "r", "--from", "count", "--stale", "rerun").out) == {"rows": 1}
    text = stderr_of(graft("retry", "r", "--from", "count", "--stale", "keep"), 3)
    assert text.index(PREVIEW) < text.index(LOST)
    assert "`graft cancel r` and then `graft retry r --from split`" in text
    assert LOST in stderr_of(graft("retry", "r"), 3)

    graft("cancel", "r")
    result = graft("retry", "r", "--from", "split")
    assert "scratch" not in stderr_of(result)
    assert json.loads(result.out) == {"rows": 1}


def test_a_client_stops_or_else_the_step_parks(graft, write, tmp_path):
    async def retry():
        async with Client(address) as client:
            with pytest.raises(RunConflict, match="which split writes, was deleted"):
                await client.retry("r", "count")
            await client.retry("r", "count", on_stale="keep")
            return parked(await client.wait("r"))

    write("flow.toml", FLOW)
    with background_server(tmp_path / "server") as address:
        stderr_of(graft("run", "flow.toml", "--id", "r", "--server", address))
        after = trio.run(retry)
    assert "$GRAFT_SCRATCH" in after


def test_a_retry_of_an_async_flow_parks(graft, write):
    write(
        "flow.py",
        """
        from graft import Context, flow, task

        @task
        def split(ctx: Context) -> None:
            (ctx.scratch / "a").touch()

        @task
        def count(ctx: Context) -> int:
            return len(list(ctx.scratch.iterdir()))

        @flow
        async def main() -> int:
            await split()
            return await count()
        """,
    )
    stderr_of(graft("run", "flow.py", "--id", "r"))
    text = stderr_of(graft("retry", "r", "--from", "count", "--stale", "keep"), 3)
    assert text.index(PREVIEW) < text.index(LOST)


def test_a_step_that_uses_only_its_own_scratch_files_runs(graft, write):
    own = 'cd "$GRAFT_SCRATCH"; echo 1 > b; cp b c; mkdir d; mv c d/e; rm -r "$(mktemp -d -p d)"; cat d/e'
    write("flow.toml", FLOW.replace('ls "$GRAFT_SCRATCH" | wc -l', own))
    stderr_of(graft("run", "flow.toml", "--id", "r"))
    stderr_of(graft("retry", "r", "--from", "count", "--stale", "keep"))


def test_a_run_without_scratch_files_does_not_warn(graft, write):
    write("flow.toml", FLOW.replace("touch", "echo"))
    stderr_of(graft("run", "flow.toml", "--id", "r"))
    assert "scratch" not in stderr_of(graft("retry", "r", "--from", "count"))


def test_a_failed_run_that_has_emptied_its_directory_does_not_warn(graft, write):
    write("flow.toml", FLOW.replace("ls ", 'rm -f "$GRAFT_SCRATCH/a"; test -e go && ls '))
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("go", "")
    assert "scratch" not in stderr_of(graft("retry", "r"))


@pytest.mark.parametrize("is_restored", [True, False])
def test_only_a_restored_run_parks_when_it_continues(graft, write, is_restored):
    write("flow.toml", WAITING)
    assert graft("run", "flow.toml", "--id", "r").code == 3
    stderr_of(graft("backup", "all.backup"))
    stderr_of(graft("restore", "all.backup", "restored"))
    result = graft("signal", "r", "go", *(["--data", "restored"] if is_restored else []))
    assert (LOST in stderr_of(result, 3 * is_restored)) == is_restored


@pytest.mark.slow
async def test_a_cluster_stops_too(cluster):
    async with cluster() as flows:
        view = await flows.run(FLOW)
        with pytest.raises(RunConflict, match="which split writes, was deleted"):
            await flows.client.retry(view.run_id, "count")
        await flows.client.retry(view.run_id, "split")
