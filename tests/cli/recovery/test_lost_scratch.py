# ruff: noqa: F811 - an imported fixture
"""A step that uses the lost scratch files of finished steps parks."""

import json

import pytest
import trio

from graft import Client
from graft.use_cases.analysis.retry_preview import preview_retry, read_for_retry
from tests.member.server.test_carried_files import cluster, parked  # noqa: F401
from tests.support.background import background_server

FLOW = """
    nodes.prepare.run = "true"
    nodes.split = { needs = ["prepare"], run = 'touch "$GRAFT_SCRATCH/a"' }
    nodes.count = { needs = ["split"], run = 'ls "$GRAFT_SCRATCH" | wc -l', returns = "int" }
    outputs.rows = "${ count.out }"
"""
WAITING = FLOW.replace('needs = ["split"]', 'needs = ["go"]') + 'nodes.go = { needs = ["split"], wait = "signal" }'
PREVIEW = "lacks any scratch files of split"
LOST = "uses $GRAFT_SCRATCH, which lacks the files of split"


def stderr_of(result, code=0):
    assert result.code == code, result.err
    return " ".join(result.err.split())


def test_a_retry_of_a_successful_run_parks_until_the_writer_runs_again(graft, write):
    write("flow.toml", FLOW)
    assert "scratch" not in stderr_of(graft("run", "flow.toml", "--id", "r"))
    assert PREVIEW in stderr_of(graft("retry", "r", "--from", "count", "--plan"))
    text = stderr_of(graft("retry", "r", "--from", "count"), 3)
    assert text.index(PREVIEW) < text.index(LOST)
    assert "`graft cancel r` and then `graft retry r --from split`" in text
    assert LOST in stderr_of(graft("retry", "r"), 3)

    graft("cancel", "r")
    result = graft("retry", "r", "--from", "split")
    assert "scratch" not in stderr_of(result)
    assert json.loads(result.out) == {"rows": 1}


def test_a_server_warns_in_the_preview_and_parks_the_step(graft, write, tmp_path):
    async def retry():
        async with Client(address) as client:
            preview = await preview_retry(client, await read_for_retry(client, "r", "count"), "count")
            await client.retry("r", "count")
            return preview.warnings, parked(await client.wait("r"))

    write("flow.toml", FLOW)
    with background_server(tmp_path / "server") as address:
        stderr_of(graft("run", "flow.toml", "--id", "r", "--server", address))
        (before,), after = trio.run(retry)
    assert PREVIEW in before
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
    text = stderr_of(graft("retry", "r", "--from", "count"), 3)
    assert text.index(PREVIEW) < text.index(LOST)


def test_a_step_that_uses_only_its_own_scratch_files_runs(graft, write):
    own = 'cd "$GRAFT_SCRATCH"; echo 1 > b; cp b c; mkdir d; mv c d/e; rm -r "$(mktemp -d -p d)"; cat d/e'
    write("flow.toml", FLOW.replace('ls "$GRAFT_SCRATCH" | wc -l', own))
    stderr_of(graft("run", "flow.toml", "--id", "r"))
    stderr_of(graft("retry", "r", "--from", "count"))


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
async def test_a_cluster_warns_in_the_preview(cluster):
    async with cluster() as flows:
        view = await flows.run(FLOW)
        (warning,) = (await preview_retry(flows.client, view, "count")).warnings
        assert PREVIEW in warning
        assert (await preview_retry(flows.client, view, "split")).warnings == []
