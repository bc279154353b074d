"""Steps that append to a declared output, which an earlier run may have left behind."""

import json
from pathlib import Path

import pytest

from tests.support.matrices import release_except

FILE = 'output = "file"\noutput_path = "out/n.txt"\n'
APPEND = "seq $N >> out/n.txt"
ERROR = "appended to out/n.txt, which another run wrote"


def write_flow(make, first="true"):
    Path("out").mkdir()
    Path("flow.toml").write_text(f"""
        graft = 1
        params.n.type = "int"
        outputs.o = "${{ read.out }}"
        nodes.first.run = "{first}"
        nodes.read = {{ needs = ["make"], run = "xargs < out/n.txt" }}
        [nodes.make]
        needs = ["first"]
        {make}
    """)


def command(script, output=FILE):
    return f"run = '''{script} '''\nenv.N = '${{ params.n }}'\n{output}"


def run(graft, count):
    result = graft("run", "flow.toml", "--n", str(count))
    assert result.code == 0, result.err
    return json.loads(result.out)["o"]


@pytest.mark.parametrize(
    "make",
    release_except(
        [
            command(APPEND),
            command("mkdir -p out; cd out; seq $N | tee -a n.txt; wc -l n.txt"),
            command("sh append.sh"),
            command("seq $N >> out/$(echo n).txt", 'output = "files"\noutput_path = "out/*"'),
            command("""python3 -c 'print(1, file=open("out/n.txt", "a"))'"""),
            'python = "appending:make"',
        ],
        in_ci={0, 2, 5},
    ),
)
def test_appending_to_the_output_of_another_run_fails_until_it_is_removed(graft, make):
    write_flow(make)
    Path("append.sh").write_text(APPEND)
    Path("appending.py").write_text(
        "def make(ctx):\n with open('out/n.txt', 'a') as file:\n  print(1, file=file)\n return ctx.keep('out/n.txt')"
    )
    assert run(graft, 1) == "1"
    for arguments in (("run", "flow.toml", "--n", "1"), ("retry", "last")):
        result = graft(*arguments)
        assert result.code == 1
        assert ERROR in result.err
    assert Path("out/n.txt").read_text() == "1\n1\n1\n"
    Path("out/n.txt").unlink()
    assert json.loads(graft("retry", "last").out) == {"o": "1"}


@pytest.mark.parametrize(
    ("first", "script", "expected"),
    [
        ("true", "seq $N > out/n.txt; echo >> other", "1 2"),
        ("true", f": > out/n.txt; {APPEND}", "1 2"),
        ("true", f"rm -f out/*; {APPEND}", "1 2"),
        ("true", f"rm -r out; mkdir out; {APPEND}", "1 2"),
        ("echo 0 > out/n.txt", APPEND, "0 1 2"),
        ("true", f"touch out/n.txt; {APPEND}", "1 1 2"),
    ],
)
def test_a_run_may_append_to_a_file_that_it_has_reset_or_touched(graft, first, script, expected):
    write_flow(command(script), first)
    run(graft, 1)
    assert run(graft, 2) == expected


def test_step_may_append_to_user_file(graft):
    write_flow(command(APPEND))
    Path("out/n.txt").write_text("0\n")
    assert run(graft, 1) == "0 1"


def test_an_artifact_with_the_content_of_another_run_is_reported(graft):
    write_flow(command(APPEND, 'artifacts = ["out/*"]'))
    assert [run(graft, 1), run(graft, 1)] == ["1", "1 1"]
    assert "ignored leftover files: out/n.txt" in graft("logs", "last", "make").out


RETRY = '\nretry = { attempts = 2, initial = "1ms" }'
FAIL_ONCE = "if [ ! -e tried ]; then touch tried; exit 1; fi"


@pytest.mark.parametrize("retry", [RETRY, ""], ids=["automatic", "manual"])
def test_appending_to_the_output_of_a_failed_attempt_fails_and_deletes_nothing(graft, retry):
    write_flow(command(f"{APPEND}; {FAIL_ONCE}") + retry)
    result = graft("run", "flow.toml", "--n", "1")
    if not retry:
        result = graft("retry", "last")
    assert result.code == 1
    assert "appended to out/n.txt, which an earlier attempt wrote" in result.err
    assert Path("out/n.txt").read_text() == "1\n1\n"


@pytest.mark.parametrize(("start", "expected"), [(": > out/n.txt", "1"), ("touch out/n.txt", "1 1")])
def test_a_retry_may_append_to_a_file_that_it_has_reset_or_touched(graft, start, expected):
    write_flow(command(f"{start}; {APPEND}; {FAIL_ONCE}") + RETRY)
    assert run(graft, 1) == expected


def test_a_retry_keeps_the_log_that_it_appends_to_as_an_artifact(graft):
    write_flow(command(f"{APPEND}; {FAIL_ONCE}", 'artifacts = ["out/*"]') + RETRY)
    assert run(graft, 1) == "1 1"
    assert "leftover" not in graft("logs", "last", "make").out


def test_a_retried_item_may_append_to_what_another_item_wrote(graft):
    script = f"if [ -e out/n.txt ]; then {FAIL_ONCE}; fi; {APPEND}"
    write_flow(command(script) + RETRY + "\nfor_each = [1, 2]\nmax_parallel = 1")
    assert run(graft, 1) == "1 1"
