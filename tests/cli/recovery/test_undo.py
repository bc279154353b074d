"""End-to-end tests of undo and `effect = "once"`, including crash recovery."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.waiting import until_sync

ORDER = """
    [nodes.reserve]
    run = 'echo reserve >> told'
    undo = { run = 'echo "unreserve $GRAFT_UNDOES_KEY" >> told' }
    [nodes.charge]
    needs = ["reserve"]
    run = 'echo charge >> told; echo 42'
    [nodes.charge.undo]
    run = 'echo "refund $ID" >> told; if [ -e slow ]; then rm slow; sleep 60; fi'
    env = { ID = "${ charge.out }" }
    [nodes.ship]
    needs = ["charge"]
    run = 'echo ship >> told; exit 3'
"""
ONCE = """
    [nodes.charge]
    run = 'echo "$GRAFT_IDEMPOTENCY_KEY" >> told; if [ -e broken ]; then kill -9 $$; fi; echo paid'
    effect = "once"
    {check}
    [nodes.ship]
    needs = ["charge"]
    run = 'echo "ship $OUT" >> told'
    env = {{ OUT = "${{ charge.out }}" }}
"""


def recorded_lines() -> list[str]:
    return Path("told").read_text().splitlines()


def test_steps_are_undone_in_reverse_order(graft: Graft, write: Any) -> None:
    write("flow.toml", ORDER)
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 1
    assert recorded_lines() == ["reserve", "charge", "ship", "refund 42", "unreserve r:reserve"]
    assert "undone: charge, reserve" in result.err
    assert "rerun the failed and undone steps" in result.err
    steps = [json.loads(line) for line in graft("show", "r", "--json").out.splitlines()]
    paths = [step["path"] for step in steps if step["type"] == "step"]
    assert paths == ["reserve", "charge", "ship", "charge.undo", "reserve.undo"]
    assert "refund" not in graft("logs", "r", "charge.undo").out  # redirected to the file
    assert graft("explain", "r", "charge.undo").code == 0


def test_retry_reruns_undone_steps(graft: Graft, write: Any) -> None:
    write("flow.toml", ORDER)
    graft("run", "flow.toml", "--id", "r")
    plan = graft("retry", "r", "--plan").err
    assert "runs again: reserve, charge, ship" in plan
    Path("told").unlink()
    assert graft("retry", "r").code == 1
    assert recorded_lines() == ["reserve", "charge", "ship", "refund 42", "unreserve r:reserve~2"]
    events = [json.loads(line) for line in graft("events", "r", "--json").out.splitlines()]
    assert [event["what"] for event in events if event["path"] == "charge.undo"] == ["running", "succeeded"] * 2


def test_retry_plan_reports_undone_items(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        "[nodes.a]\nfor_each = [1, 2]\nrun = 'true'\nundo = { run = 'true' }\n[nodes.b]\nneeds = ['a']\nrun = 'false'",
    )
    graft("run", "flow.toml", "--id", "r")
    assert "runs again: a (its failed or undone steps), b\n" in graft("retry", "r", "--plan").err


def test_retry_plan_lists_nested_steps(graft: Graft, write: Any) -> None:
    text = """
        [nodes.m]
        for_each = [1, 2]
        max_parallel = 1
        nodes.kept.run = "true"
        nodes.book = { needs = ["kept"], run = "true", undo = { run = "true" } }
        nodes.pay = { needs = ["book"], run = "test $N = 1", env = { N = "${ item }" } }
    """
    write("flow.toml", text)
    graft("run", "flow.toml", "--id", "r")
    # An item beyond `max_parallel` starts again as a whole.
    assert "\n    in m: m[0]/book, m[0]/pay, m[1]\n" in graft("retry", "r", "--plan").err


def test_retry_accepts_step_as_path_argument_or_option(graft: Graft, write: Any) -> None:
    write("flow.toml", "[nodes.a]\nrun = 'true'\n[nodes.b]\nneeds = ['a']\nrun = 'false'")
    graft("run", "flow.toml", "--id", "r")
    for words in (("r/a",), ("r", "a"), ("r", "--from", "a")):
        assert "runs again: a, b\n" in graft("retry", *words, "--plan").err
    result = graft("retry", "r", "a", "--from", "b")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: the step is already given as a")


def test_undo_resumes_after_crash(graft: Graft, write: Any) -> None:
    write("flow.toml", ORDER)
    Path("slow").touch()
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--id", "r"]
    process = start_forked(command, stderr=subprocess.DEVNULL, start_new_session=True)
    until_sync(lambda: not Path("slow").exists())  # the refund has started
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    assert graft("resume", "r").code == 1
    assert recorded_lines() == ["reserve", "charge", "ship", "refund 42", "refund 42", "unreserve r:reserve"]


def test_undo_retry_resumes_after_crash(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        [nodes.pay]
        run = 'true'
        [nodes.pay.undo]
        run = '''
        echo refund >> told
        if [ $(wc -l < told) = 1 ]; then exit 1; fi
        if [ $(wc -l < told) = 2 ]; then touch slow; sleep 60; fi
        '''
        retry = { attempts = 2, initial = "1ms" }
        [nodes.ship]
        needs = ["pay"]
        run = 'false'
        """,
    )
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--id", "r"]
    process = start_forked(command, stderr=subprocess.DEVNULL, start_new_session=True)
    until_sync(Path("slow").exists)  # the second attempt has started
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    result = graft("resume", "r")
    assert (result.code, recorded_lines()) == (1, ["refund"] * 3), "a lost attempt is not one that failed"
    assert "undone: pay" in result.err


def test_an_undo_that_gives_up_waits_for_a_person(graft: Graft, write: Any) -> None:
    write(
        "flow.toml", "[nodes.a]\nrun = 'true'\nundo = { run = 'test -e open' }\n[nodes.b]\nneeds = ['a']\nrun = 'false'"
    )
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 3
    assert "a.undo  gave up after 1 attempt: exit.1" in result.err
    Path("open").touch()
    assert graft("retry", "r").code == 1
    assert "undone: a" in graft("resume", "r").err or graft("show", "r").code == 0


@pytest.mark.parametrize(
    ("answer", "then"), [(("--did", "--result", '"b7"'), ["ship b7"]), (("--did-not",), ["r:charge", "ship paid"])]
)
def test_user_resolves_uncertain_step(graft: Graft, write: Any, answer: tuple[str, ...], then: list[str]) -> None:
    write("flow.toml", ONCE.format(check=""))
    Path("broken").touch()
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 7
    assert "graft resolve r/charge --did" in result.err
    assert graft("runs", "--waiting").out.count("\n") == 2
    Path("broken").unlink()
    assert graft("resolve", "r/charge", *answer).code == 0
    assert recorded_lines() == ["r:charge", *then]


@pytest.mark.parametrize(
    ("check", "then"),
    [
        ("""check = { run = 'rm broken; grep "$GRAFT_IDEMPOTENCY_KEY" told' }""", ["ship r:charge"]),
        ("check = { run = 'rm broken; exit 1' }", ["r:charge", "ship paid"]),
        ('check = "bank:yes"', ["ship b8"]),
        ('check = "bank:no"', ["r:charge", "ship paid"]),
    ],
)
def test_check_resolves_uncertain_step(graft: Graft, write: Any, check: str, then: list[str]) -> None:
    write("flow.toml", ONCE.format(check=check + "\n    check_delay = '0s'"))
    write(
        "bank.py",
        """
        from pathlib import Path

        def yes(ctx):
            assert ctx.idempotency_key == "r:charge"
            return "b8"

        def no():
            Path("broken").unlink()
            return False
        """,
    )
    Path("broken").touch()
    assert graft("run", "flow.toml", "--id", "r").code == 0
    assert recorded_lines() == ["r:charge", *then]


def test_timed_out_function_cannot_take_effect_after_check(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        [nodes.pay]
        python = "bank:pay"
        effect = "once"
        timeout = "1s"
        check = "bank:was_paid"
        check_delay = "0s"
        """,
    )
    write(
        "bank.py",
        """
        import time
        from pathlib import Path

        def pay():
            while not Path("asked").exists():  # the first answer takes until somebody asks for it
                time.sleep(0.01)
            Path("told").open("a").write("paid\\n")

        def was_paid():
            Path("asked").touch()
            time.sleep(0.5)
            return "receipt"  # so that no second attempt has to beat the timeout
        """,
    )
    assert graft("run", "flow.toml", "--id", "r").code == 0
    assert (Path("asked").exists(), Path("told").exists()) == (True, False)


def test_inconclusive_check(graft: Graft, write: Any) -> None:
    write("flow.toml", ONCE.format(check="check = { run = 'echo closed; exit 2' }"))
    Path("broken").touch()
    result = graft("run", "flow.toml", "--id", "r")
    assert result.code == 7
    message = "its check was inconclusive: exit.2: the command exited with 2"
    assert result.err[result.err.index("\n  charge  ") :] == (
        f"\n  charge  {message}\n"
        "    signal.SIGKILL: the command was killed by SIGKILL\n"
        "\n"
        "  graft logs r charge/check         show the log of its check\n"
        "  graft resolve r/charge --did      it took effect; set its result with `--result JSON`\n"
        "  graft resolve r/charge --did-not  it did not: run it again\n"
    )
    explained = graft("explain", "r", "charge").out
    assert explained.startswith(
        f"charge is uncertain: {message}\n  it may or may not have taken effect: signal.SIGKILL"
    )
    assert "graft resume" not in explained, "no process could tell either"


def test_crash_leaves_once_step_uncertain(graft: Graft, write: Any) -> None:
    write("flow.toml", "[nodes.pay]\nrun = 'echo pay >> told; sleep 60'\neffect = 'once'")
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--id", "r"]
    process = start_forked(command, stderr=subprocess.DEVNULL, start_new_session=True)
    until_sync(Path("told").exists)
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    assert graft("resume", "r").code == 7
    assert graft("resolve", "r", "pay", "--did").code == 0
    assert recorded_lines() == ["pay"]


def test_resolve_requires_result_if_other_steps_read_it(graft: Graft, write: Any) -> None:
    """Otherwise the dependent step would fail and trigger compensation."""
    write(
        "flow.toml",
        """
        [nodes.pay]
        run = "exit 2"
        output = "json"
        retry = { attempts = 1, then = "pause" }
        [nodes.ship]
        run = 'echo "$ID"'
        env = { ID = "${ pay.out.id }" }
        """,
    )
    assert graft("run", "flow.toml", "--id", "r", "--no-wait").code == 3
    for given in [], ["--result", ""]:  # "$RESULT" may be empty
        refused = graft("resolve", "r", "pay", "--did", *given)
        message = "error: ship reads the result of pay, so a result is required"
        assert (refused.code, refused.err.splitlines()[0]) == (2, message)
    assert graft("resolve", "r", "pay", "--did", "--result", '{"id": 7}').code == 0


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("r/charge",), "specify whether the step took effect"),
        (("r", "--did"), "specify a step of run r"),
        (("r/charge", "--did", "--result", "paid"), "the result is not JSON"),
        (("r/charge", "--did", "--result", "[" * 501 + "]" * 501), "the result is not JSON: the JSON is nested too"),
        (("r/charge", "--did-not", "--result", "1"), "a step that did not take effect cannot have a result"),
        (("r/nothing", "--did"), "run r has no step nothing"),
    ],
)
def test_invalid_resolution_is_rejected(graft: Graft, write: Any, words: tuple[str, ...], message: str) -> None:
    write("flow.toml", ONCE.format(check=""))
    Path("broken").touch()
    graft("run", "flow.toml", "--id", "r")
    result = graft("resolve", *words)
    assert result.code == 2
    assert message in result.err


def test_undo_and_check_receive_index_and_error_context(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        [nodes.book]
        for_each = { ams = 1, fra = 2 }
        max_parallel = 1
        run = "kill -9 $$"
        effect = "once"
        check = { run = 'echo "$KEY"', env = { KEY = "${ index }" } }
        undo = { run = 'echo "cancel $KEY $OUT" >> told', env = { KEY = "${ index }", OUT = "${ book.out }" } }
        [nodes.poll]
        needs = ["book"]
        repeat = { until = "index == 1", max = 2 }
        run = "true"
        [nodes.poll.undo]
        run = 'echo "undo $ROUND $WHY" >> told'
        env = { ROUND = "${ index }", WHY = "${ default(run.error.type, '') }" }
        [nodes.ship]
        needs = ["poll"]
        run = "exit 3"
        """,
    )
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert recorded_lines() == ["undo 1 exit.3", "undo 0 exit.3", "cancel ams ams", "cancel fra fra"]


def test_undone_step_reruns_with_new_idempotency_key(graft: Graft, write: Any) -> None:
    """With the same key, a deduplicating service would return the result that was undone."""
    record_key = 'echo "$GRAFT_IDEMPOTENCY_KEY" >> told'
    undo = """undo = { run = 'echo "undo $GRAFT_UNDOES_KEY, $GRAFT_IDEMPOTENCY_KEY" >> told' }"""
    write("part.toml", f"[nodes.pack]\nrun = '{record_key}'\n")
    write(
        "flow.toml",
        f"""
        [nodes.note]
        run = '{record_key}'
        [nodes.order]
        flow = "part.toml"
        {undo}
        [nodes.pay]
        for_each = ["a", "b"]
        run = '{record_key}; test "$ITEM" = a || test -e money'
        env = {{ ITEM = "${{ item }}" }}
        tolerate = 1
        {undo}
        [nodes.ship]
        needs = ["note", "order", "pay"]
        run = "exit 3"
        """,
    )
    assert graft("run", "flow.toml", "--id", "r").code == 1
    first = {"r:note", "r:order/pack", "r:pay[0]", "r:pay[1]"}
    assert set(recorded_lines()) == {*first, "undo r:order, r:order.undo", "undo r:pay[0], r:pay.undo[0]"}
    for again in ("~2", "~3"):
        Path("told").unlink()
        assert graft("retry", "r").code == 1
        undone = {f"undo r:order{again}, r:order.undo{again}", f"undo r:pay[0]{again}, r:pay.undo[0]{again}"}
        assert set(recorded_lines()) == {f"r:order/pack{again}", f"r:pay[0]{again}", "r:pay[1]", *undone}
