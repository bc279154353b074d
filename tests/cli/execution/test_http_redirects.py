"""A request that the server confirmed with 303 is not sent again, whatever happens to its result."""

import json

import pytest
import trio

from graft.engine.retries import may_have_happened, may_retry
from graft.plan import ErrorRecord, Retry
from tests.support.forking import graft_command
from tests.support.http_server import answer, open_server
from tests.support.matrices import release_except

RETRY = "retry = { initial = '1ms' }"
PAGE, BUSY, RESULT = answer(body=b"<html>"), answer("503 Busy"), answer(body=b"7")


@pytest.fixture
def post(write):
    async def post(results, settings=""):
        async def respond(_, stream):
            await stream.send_all(results.pop(0))

        async with open_server() as server:
            server.answers = {"/a": answer("303 See Other", Location="/b"), "/b": respond}
            node = f"http = {{ url = '{server.url}/a', method = 'POST' }}\n{settings}"
            flow = write("flow.toml", f"[nodes.a]\n{node}")
            command = [*graft_command(), "run", str(flow)]
            result = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
            return result, [request.method for request in server.received]

    return post


@pytest.mark.parametrize(
    ("results", "settings"),
    release_except([([PAGE], ""), ([BUSY] * 3, ""), ([RESULT], "returns = 'string'")], in_ci={0}),
)
async def test_an_unusable_result_is_undone_and_not_requested_again(post, results, settings):
    result, methods = await post(results * 3, f"{RETRY}\nundo.run = 'touch undone'\n{settings}")
    assert methods == ["POST", *["GET"] * len(results)]
    assert b"http.303.result" in result.stderr
    assert await trio.Path("undone").exists()


async def test_retry_repeats_only_the_get(post):
    result, methods = await post([BUSY, RESULT], f"{RETRY}\n[outputs]\no = '${{ a.out }}'")
    assert (json.loads(result.stdout), methods) == ({"o": 7}, ["POST", "GET", "GET"])


async def test_a_step_that_catches_the_redirect_does_not_follow_it(post):
    result, methods = await post([PAGE], "catch = [{ on = ['http.303'], to = 'b' }]\n[nodes.b]\nrun = 'true'")
    assert (result.returncode, methods) == (0, ["POST"]), result.stderr


def test_older_replay_rules_treat_it_like_any_status():
    error = ErrorRecord("http.303.result", "")
    assert [may_retry(Retry(), 1, error, rules) for rules in (7, 8)] == [True, False]
    assert [may_have_happened("failed", error, rules) for rules in (7, 8)] == [False, True]
