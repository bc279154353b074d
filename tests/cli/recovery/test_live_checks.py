"""`graft check --live` and `graft upgrade --all` of a flow, and what operators see of a run that does not replay."""

import json
import sys
from datetime import datetime, timedelta
from pathlib import Path
from types import ModuleType

import pytest

from graft.api.inspection import INCOMPATIBLE, RunCheck
from graft.async_flows.replay.divergence import describe_mismatch
from graft.plan import ErrorRecord
from graft.use_cases.bulk.live_checks import summarize_checks
from graft.usercode.loaded_modules import unload_directory
from graft.usercode.pinned_code import use_code
from tests.support.background import background_server
from tests.support.waiting import until_sync

FLOW = """\
import graft

@graft.task
async def save(name: str) -> str:
    return name

@graft.flow
async def publish(name: str) -> str:
    await save({inner})
    await graft.signal("go")
    return name

@graft.flow
async def post(title: str = "a b"{params}) -> str:
    await save({outer})
    return await publish(title)
"""
# The flow cannot read a file, but a library can behave differently after an upgrade.
LIBRARY_CALL = "__import__('slugs').slug(title)"


def write_flow(outer="title", inner="name", params=""):
    Path("blog.py").write_text(FLOW.format(outer=outer, inner=inner, params=params))
    # The compiler is a fork of this process, which has also run the flow.
    unload_directory(str(Path.cwd()))
    use_code(b"")


def start(graft, flow, *run_ids, flags=()):
    for run_id in run_ids:
        result = graft("run", flow, "--id", run_id, "--title", f"post_{run_id}", *flags)
        assert result.code == 3, result.err


def report(result):
    return json.loads(result.out.splitlines()[-1])


@pytest.mark.release
def test_a_file_is_checked_against_the_unfinished_runs_and_their_sub_flows(graft):
    write_flow()
    start(graft, "blog.py:post", "r1", "r2")
    same = graft("check", "blog.py:post", "--live")
    assert (same.code, same.out.splitlines()[-1]) == (0, "blog.py:post: 2 unfinished runs: 2 replayed")
    assert graft("check", "post", "--live").out == "post: 2 unfinished runs: 2 replayed\n"

    write_flow(inner="name.upper()")
    changed = graft("check", "blog.py:post", "--live")
    assert changed.code == 1
    assert "2 runs cannot continue with this code: r1, r2\n  r1/publish/" in changed.out
    assert "POST_R1" in changed.out
    # The runs keep their own code.
    assert graft("check", "post", "--live").code == 0
    assert graft("signal", "r1", "go").code == 0


@pytest.mark.release
def test_params_that_the_file_cannot_take_are_a_problem(graft):
    write_flow()
    start(graft, "blog.py:post", "r1")
    write_flow(params=", *, author: str")
    result = graft("check", "blog.py:post", "--live", "--json")
    (problem,) = report(result)["problems"]
    assert (result.code, problem["verdict"], problem["runs"]) == (1, "incompatible", ["r1"])
    assert "author" in problem["detail"]


def test_a_flow_without_a_history_is_not_reported_as_replayed(graft, write):
    write("gate.toml", "graft = 1\nname = 'gate'\nnodes.hold.wait = 'approval'\n")
    assert graft("run", "gate.toml").code == 3
    assert graft("check", "gate", "--live").out == "gate: 1 unfinished run: 1 had no calls to replay\n"


def test_a_wrong_name_or_location_is_an_error(graft, write):
    write("gate.toml", "graft = 1\nname = 'gate'\nnodes.only.value = 1\n")
    assert graft("check", "gate.toml", "--live").code == 2
    assert not Path(".graft").exists()
    assert graft("run", "gate.toml").code == 0
    assert graft("check", "gate", "--live") == (0, "gate: no unfinished runs\n", "")
    for arguments in (["gaet"], ["gate", "--namespace", "other"]):
        result = graft("check", *arguments, "--live")
        assert result.code == 2
        assert "is not deployed at this location, and has no runs there" in result.err


@pytest.mark.release
def test_all_runs_are_upgraded_except_those_that_are_refused(graft):
    write_flow()
    start(graft, "blog.py:post", "r1", "r2", "r3")
    write_flow(inner="name.replace('r2', 'other')")
    command = ("upgrade", "--all", "--to", "blog.py:post")

    def outcomes(*flags):
        result = graft(*command, "--json", *flags)
        assert result.code == 1
        return [json.loads(line)["outcome"] for line in result.out.splitlines()]

    assert outcomes("--plan") == ["upgraded", "refused", "upgraded"]
    result = graft(*command)
    assert result.out.startswith("r1: upgraded\nr2: refused\n  run r2 was not upgraded: publish/flow: ")
    assert "3 unfinished runs: 2 upgraded, 1 refused" in result.err
    assert outcomes() == ["unchanged", "refused", "unchanged"]


@pytest.mark.release
def test_all_runs_of_a_deployed_flow_are_upgraded_on_a_server(graft, write, tmp_path):
    flow = "graft = 1\nname = 'gate'\nnodes.hold.wait = 'approval'\nnodes.done = {{ needs = ['hold'], value = {} }}\n"
    flow += "outputs.done = '${{done.out}}'\n"
    with background_server(tmp_path / "server") as address:
        for version in (1, 2):
            write("src/flow.toml", flow.format(version))
            assert graft("deploy", "src", "--server", address).code == 0
            assert graft("run", "gate", "--id", f"r{version}", "--server", address).code == 3
        result = graft("upgrade", "--all", "--to", "gate", "--server", address)
        assert (result.code, result.out) == (0, "r1: upgraded\n")
        assert "1 upgraded, 1 already up to date" in result.err
        assert graft("approve", "r1", "hold", "--server", address).code == 0
        until_sync(lambda: '"done":2' in graft("show", "r1", "--json", "--server", address).out)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "either RUN or --all"),
        (("r", "--all"), "either RUN or --all"),
        (("--all",), "either --to FLOW or --app NAME"),
        (("r", "--app", "shop"), "--app needs --all"),
        (("--all", "--app", "shop", "--from", "a"), "only unfinished ones"),
        (("--all", "--app", "shop", "--keep", "a"), "not an app's"),
    ],
)
def test_contradictory_options_of_an_upgrade_are_refused(graft, arguments, message):
    result = graft("upgrade", *arguments)
    assert result.code == 2
    assert message in result.err


@pytest.mark.release
def test_runs_that_a_library_upgrade_breaks_are_found_before_and_after_they_park(graft, write, monkeypatch, downtime):
    library = ModuleType("slugs")
    library.slug = str.lower
    monkeypatch.setitem(sys.modules, "slugs", library)
    write_flow(outer=LIBRARY_CALL)
    start(graft, "blog.py:post", "r1")
    library.slug = str.upper
    result = graft("check", "post", "--live")
    assert result.code == 1
    assert '"post_r1", and is now "POST_R1"' in result.out
    assert graft("runs", "--search", "does not match", "--json").out == ""

    downtime(3600)
    assert graft("signal", "r1", "go").code == 3
    (run,) = map(json.loads, graft("runs", "--search", "does not match", "--json").out.splitlines())
    (item,) = map(json.loads, graft("inbox", "--json").out.splitlines())
    assert item["kind"] == "parked"
    assert datetime.fromisoformat(item["since"]) - datetime.fromisoformat(run["started_at"]) >= timedelta(hours=1)


def test_runs_of_another_release_are_grouped_by_call_and_not_by_value():
    checks = []
    for run_id, task in [("r1", "save"), ("r2", "save"), ("r3", "send")]:
        message = describe_mismatch(
            f'`name` was "{run_id}", and is now "x"',
            f'the release v1 called {task}(name="{run_id}") at blog.py:9',
            f'the release v2 calls {task}(name="x") at blog.py:9',
        )
        checks.append(RunCheck(run_id, INCOMPATIBLE, ErrorRecord("diverged", message, "")))
    assert [problem.run_ids for problem in summarize_checks(checks).problems] == [("r1", "r2"), ("r3",)]


@pytest.mark.release
def test_a_run_whose_function_writes_a_file_is_listed_without_repeating_that(graft):
    ledger = Path("ledger").absolute()
    write_flow(outer=f"str(__import__('pathlib').Path({str(ledger)!r}).write_text('paid'))")
    start(graft, "blog.py:post", "r1")
    ledger.unlink()
    checked = graft("check", "blog.py:post", "--live", "--json")
    assert not ledger.exists()
    assert (checked.code, report(checked)["severity"], report(checked)["counts"]["unchecked"]) == (0, "info", 1)
    assert "blog.py:15: an async flow cannot change a file" in report(checked)["problems"][0]["message"]
