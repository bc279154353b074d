"""`graft retry`, `graft dismiss` and `graft resolve` with filters, on a data directory without a server."""

import json
from pathlib import Path

import pytest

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


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("retry --all --from a", "--from applies to a single run"),
        ("retry r --unsuccessful", "--unsuccessful applies only"),
        ("retry --waiting --unsuccessful", "excludes --unsuccessful"),
        ("retry --waiting --ended-before 1h", "excludes --ended-before"),
        ("resolve --all --did --result 1", "--result applies to a single run"),
        ("resolve --all", "whether the step took effect"),
        ("pause r --json", "--json applies only"),
    ],
)
def test_options_that_would_be_ignored_are_refused(graft, command, message):
    result = graft(*command.split())
    assert result.code == 2
    assert message in result.err
