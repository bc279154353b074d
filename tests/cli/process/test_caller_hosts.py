"""The worker host that the owner of a data directory starts for another command."""

from functools import partial

import pytest
import trio

from tests.cli.process.test_caller_environment import project  # noqa: F401
from tests.support.http_server import answer, open_server

# ruff: noqa: F811


@pytest.mark.slow
async def test_an_http_step_uses_the_callers_secret_and_proxy(project):
    async with open_server() as origin, open_server() as proxy:
        url = f"{origin.url}/data"
        origin.answers["/data"] = proxy.answers[url] = answer()
        request = f'http = {{ url = "{url}", headers = {{ x-stage = "${{ secrets.stage }}" }} }}'
        project.write("flow.toml", f'[secrets]\nstage = {{ env = "STAGE" }}\n[nodes.a]\n{request}')
        with project.owner():
            for stage, bypass in (("proxied", ""), ("direct", "127.0.0.1")):
                env = {"http_proxy": proxy.url, "no_proxy": bypass, "NO_PROXY": bypass}
                await trio.to_thread.run_sync(partial(project.graft, stage, "run flow.toml", **env))
    assert [request.headers["x-stage"] for request in proxy.received] == ["proxied"]
    assert [request.headers["x-stage"] for request in origin.received] == ["direct"]


@pytest.mark.release
def test_a_host_that_cannot_start_fails_the_run_until_it_is_retried(project):
    project.flow()
    project.write("sitecustomize.py", "import os, sys\nif 'graft.worker.hosts' in str(sys.orig_argv): os._exit(7)")
    with project.owner():
        output = project.graft("staging", "run flow.toml --id r", 1, PYTHONPATH=str(project.path))
        assert "no worker host can be started with the interpreter" in output
        assert "it exited with 7" in output
        assert project.seen() == []
        project.graft("staging", "retry r")
    assert project.seen() == ["staging"]
