"""`graft retry`, `graft dismiss` and `graft resolve` with filters, on a data directory without a server."""

import json
import signal
from pathlib import Path

import pytest
import trio

from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft.use_cases.bulk.runner import BulkOperation
from graft_dsl import compile_text

FLOW = """
graft = 1
name = "job"
params.n = { type = "int" }
nodes.a = { run = "echo $N >> ledger; test -e fixed$N", env = { N = "${ params.n }" } }
"""


def test_the_command_runs_the_retries_and_its_hint_spares_those_that_fail_again(graft, write):
    write("job.toml", FLOW)
    for n in "01":
        assert graft("run", "job.toml", "--n", n, "--id", f"r{n}").code == 1
    command = ("retry", "--error-type", "exit.1")
    assert "nothing was retried" in graft(*command, "--plan", "--yes").err
    preview = graft(*command)
    assert preview.out.splitlines()[1].split() == ["job", "failed", "2", "exit.1"]

    write("fixed0", "")
    hint = preview.err.partition("add: ")[2].split()
    result = graft(*command, *hint, "--json")
    assert [json.loads(line)["outcome"] for line in result.out.splitlines()] == ["retried"] * 2
    assert (result.code, "1 run failed: r1" in result.err) == (1, True)
    assert "no failing runs" in graft(*command, *hint).err
    assert sorted(Path("ledger").read_text().split()) == list("0011")

    assert "nothing was dismissed" in graft("dismiss", "--flow", "job", "--since", "1d").err
    assert "dismissed 1 of 1 run" in graft("dismiss", "--all", "--yes").err


def test_repeated_filters_match_any_value_or_warn_and_unknown_values_are_named(graft, write):
    write("job.toml", FLOW)
    write("other.toml", 'graft = 1\nname = "other"\nnodes.a = { run = "exit 7" }')
    graft("run", "job.toml", "--n", "0")
    graft("run", "other.toml")
    assert "to retry 2 runs" in graft("retry", "--error-type", "exit.1", "--error-type", "exit.7").err
    repeated = graft("retry", "--flow", "job", "--flow", "other")
    assert "--flow takes one value, so it uses `other` and ignores `job`" in repeated.err
    assert "to retry 1 run" in repeated.err
    assert "--queue is empty" in graft("retry", "--queue", "", "--queue", "mail").err

    misspelled = graft("retry", "--flow", "jbo", "--yes")
    assert misspelled.code == 0
    assert "no run has the flow `jbo`; did you mean `job`?" in misspelled.err
    assert "no app has the queue `mail`\n" in graft("retry", "--queue", "mail").err
    assert "the error type `exit.2`\n" in graft("retry", "--error-type", "exit.2").err
    assert graft("retry", "--flow", "job", "--error-type", "exit.7").err.startswith("no failing runs")


def test_the_count_after_an_interruption_is_a_minimum(graft, write, monkeypatch):
    write("job.toml", FLOW)
    graft("run", "job.toml", "--n", "0")
    apply_to = BulkOperation._apply_to

    async def interrupt(self, service, run):
        await apply_to(self, service, run)
        signal.raise_signal(signal.SIGINT)
        await trio.sleep_forever()

    monkeypatch.setattr(BulkOperation, "_apply_to", interrupt)
    assert "dismissed at least 0 of 1 run" in graft("dismiss", "--all", "--yes").err


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("retry --all --from a", "--from applies to a single run"),
        ("retry r --unsuccessful", "--unsuccessful applies only"),
        ("retry --waiting --unsuccessful", "excludes --unsuccessful"),
        ("retry --waiting --ended-before 1h", "excludes --ended-before"),
        ("resolve --all --did --result 1", "--result applies to a single run"),
        ("resolve --all", "whether the step took effect"),
        ("resolve --all --did --did-not", "mutually exclusive"),
        ("resolve r a --did-not --did", "mutually exclusive"),
        ("queue unpause mail", "did you mean `graft queue resume`?"),
        ("pause r --json", "--json applies only"),
    ],
)
def test_options_that_would_be_ignored_are_refused(graft, command, message):
    result = graft(*command.split())
    assert result.code == 2
    assert message in result.err


def test_runs_that_share_a_key_are_retried_in_turn(graft, write):
    write("job.toml", FLOW + "concurrency = { limit = 1 }")
    for n in "012":
        assert graft("run", "job.toml", "--n", n).code == 1
        write(f"fixed{n}", "")
    result = graft("retry", "--flow", "job", "--yes")
    assert (result.code, "retried 3 of 3 runs" in result.err) == (0, True)
    assert sorted(Path("ledger").read_text().split()) == list("001122")


def test_a_retry_does_not_wait_for_a_holder_that_needs_a_user(graft, write):
    write("job.toml", FLOW + 'concurrency = { limit = 1 }\nnodes.b = { wait = "approval", ask = "Go?", needs = ["a"] }')
    for n in "012":
        assert graft("run", "job.toml", "--n", n).code == 1
        write(f"fixed{n}", "")
    assert "retried 1 of 3 runs; 2 refused" in graft("retry", "--flow", "job", "--yes").err


def test_the_preview_counts_the_delayed_runs_that_would_start_early(graft, tmp_path):
    plan = compile_text("name = 'job'\nnodes.a.sleep = '1d'", filename="job.toml", base=tmp_path).plan

    async def cancel_runs():
        async with open_embedded(tmp_path / "data") as engine:
            for number, delay in enumerate(("30d", "30d", "1ms", None)):
                await engine.start_run(Start(plan, {}, tmp_path, f"r{number}", delay=delay))
                await engine.cancel(f"r{number}")
                await engine.wait_end(f"r{number}")

    trio.run(cancel_runs)
    preview = graft("retry", "--flow", "job", "--unsuccessful", "--data", str(tmp_path / "data"))
    assert "2 delayed runs would start early" in preview.err


def test_resolving_all_suspect_runs_leaves_out_flows_unless_they_are_named(graft):
    Path("pay.toml").write_text(
        'nodes.ask.wait = "approval"\nnodes.pay = { needs = ["ask"], run = "true", effect = "once" }'
    )
    graft("run", "pay.toml", "--id", "r")
    graft("backup", "all.backup")
    graft("restore", "all.backup", "new")
    refused = graft("resolve", "--all", "--did-not", "--yes", "--data", "new")
    assert (refused.code, "use `graft resolve --flow pay --did-not" in refused.err) == (1, True), refused.err
    assert "resolved 1 of 1 run" in graft("resolve", "--flow", "pay", "--did-not", "--yes", "--data", "new").err
