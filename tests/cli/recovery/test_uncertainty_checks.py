"""The `check` of a `once` step: inherited settings and interpretation of its result."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from graft.plan.actions import HttpAction
from graft_dsl import compile_text
from tests.support.commands import Graft

PAY = """
[nodes.pay]
run = 'echo "${ORDER:-}" >> payments; kill -9 $$'
effect = "once"
retry = { on = ["exit.75"], max_lost = 1 }
check_delay = "0s"
"""
RESULT = '\n[outputs]\npay = "${ pay.out }"\n'
RECORD = 'returns = { n = "int" }\n'


def payments(directory: str = ".") -> list[str]:
    return Path(directory, "payments").read_text().splitlines()


def result(graft: Graft, flow: str = "flow.toml") -> Any:
    outcome = graft("run", flow, "--id", "r", "--json")
    assert outcome.code == 0, outcome.out + outcome.err
    return json.loads(outcome.out.splitlines()[-1])["outputs"]["pay"]


def test_check_inherits_env_and_cwd(graft: Graft, write: Any) -> None:
    Path("books").mkdir()
    write(
        "flow.toml",
        f"""
        [defaults.exec]
        env = {{ ORDER = "default", A = "default" }}
        {PAY}
        cwd = "books"
        env = {{ ORDER = "${{ run.id }}", B = "step" }}
        check = {{ exec = ["sh", "-uc", 'grep -q "$ORDER" payments && echo $ORDER $A $B'], env = {{ B = "own" }} }}
        {RESULT}
        """,
    )
    assert result(graft) == "r default own"
    assert payments("books") == ["r"]


def test_check_can_override_cwd(graft: Graft, write: Any) -> None:
    Path("books").mkdir()
    write("flow.toml", PAY + "cwd = 'books'\ncheck = { run = 'ls books', cwd = '.' }" + RESULT)
    assert result(graft) == "payments"


def test_check_in_loop_inherits_iteration_env(graft: Graft, write: Any) -> None:
    step = """
        env = { ORDER = "${ default(pay.out, '') }x" }
        repeat = { until = "index == 1", max = 2 }
        check = { run = 'grep -x "$ORDER" payments' }
    """
    write("flow.toml", PAY + step + RESULT)
    assert result(graft) == "xx"
    assert payments() == ["x", "xx"]


def test_check_in_python_flow_inherits_step_settings(graft: Graft, write: Any) -> None:
    write(
        "paying.py",
        """
        from graft import flow, shell

        @flow
        def paying():
            check = {"run": 'echo "[$N]"'}
            return {"pay": shell("pay", "kill -9 $$", env={"N": "7"}, returns=list[int], effect="once", check=check)}
        """,
    )
    assert result(graft, "paying.py") == [7]


@pytest.mark.parametrize(
    "check",
    [
        'grep -q "$UNSET" payments',
        'echo "$UNSET" | grep -q x',
        'test -n "$(cat $UNSET)"',
        "cd nowhere; true",
        "grep -q x < nowhere",
        ". ./nowhere",
        "no-such-program | grep -q x",
    ],
)
def test_broken_check_is_inconclusive(graft: Graft, write: Any, check: str) -> None:
    write("flow.toml", PAY + f"check = {{ run = '{check}' }}")
    outcome = graft("run", "flow.toml", "--id", "r")
    assert (outcome.code, len(payments())) == (7, 1)
    assert "its check was inconclusive" in outcome.err


def test_default_skip_on_does_not_apply_to_check(graft: Graft, write: Any) -> None:
    write("flow.toml", "[defaults.run]\nskip_on = [2]" + PAY + "check = { run = 'exit 2' }")
    assert (graft("run", "flow.toml").code, len(payments())) == (7, 1)


@pytest.mark.parametrize("check", ["run = 'echo no; exit 1'", "run = 'echo no >&2; exit 3', skip_on = [3]"])
def test_negative_check_may_print_reason(graft: Graft, write: Any, check: str) -> None:
    write("flow.toml", PAY + f"check = {{ {check} }}")
    assert (graft("run", "flow.toml").code, len(payments())) == (3, 2)


@pytest.mark.parametrize(
    ("keys", "printed", "value"),
    [
        (RECORD, '{"n": 2}', {"n": 2}),
        ('output = "json"\n', '{"n": 2}', {"n": 2}),
        ('output = "lines"\n', "a", ["a"]),
        ('output = "none"\n', "a", None),
    ],
)
def test_check_output_is_parsed_like_step_output(graft: Graft, write: Any, keys: str, printed: str, value: Any) -> None:
    Path("answer").write_text(printed)
    write("flow.toml", PAY + keys + "check = { run = 'cat answer' }" + RESULT)
    assert result(graft) == value


@pytest.mark.parametrize(
    ("keys", "check", "message"),
    [
        (RECORD, """{ run = '''echo '{"n": "x"}' ''' }""", "does not match `returns`"),
        (RECORD, """{ run = '''echo '{"n": "x"}' ''', output = "json" }""", "does not match `returns`"),
        (RECORD, "{ run = 'true' }", "is empty, not JSON"),
        (RECORD, '"books:was_paid"', "does not match `returns`"),
        ('returns = "bool"\n', "{ run = 'echo false' }", "`false`"),
    ],
)
def test_confirmed_effect_with_invalid_result_needs_resolution(
    graft: Graft, write: Any, keys: str, check: str, message: str
) -> None:
    write("books.py", "def was_paid():\n    return True\n")
    write("flow.toml", PAY + keys + f"check = {check}" + RESULT)
    outcome = graft("run", "flow.toml", "--id", "r")
    assert outcome.code == 7
    assert "its check confirmed the effect, but the result cannot be used: " in outcome.err
    assert message in outcome.err
    assert graft("resolve", "r/pay", "--did", "--result", '{"n": 2}' if keys == RECORD else "false").code == 0
    assert len(payments()) == 1


@pytest.mark.parametrize(("printed", "code"), [("[7]", 0), ('["x"]', 7)])
def test_command_check_must_match_function_return_type(graft: Graft, write: Any, printed: str, code: int) -> None:
    Path("answer").write_text(printed)
    write("slow.py", "import trio\nasync def pay() -> list[int]:\n    await trio.sleep(300)\n")
    step = "[nodes.pay]\npython = 'slow:pay'\ntimeout = '10ms'\neffect = 'once'\ncheck = { run = 'cat answer' }"
    write("flow.toml", step + '\n[outputs]\nfirst = "${ pay.out[0] + 1 }"')
    assert graft("run", "flow.toml").code == code


def test_incompatible_check_output_is_rejected(graft: Graft, write: Any) -> None:
    write("flow.toml", PAY + "output = 'lines'\ncheck = { run = 'true', output = 'text' }")
    outcome = graft("check", "flow.toml")
    assert outcome.code == 2
    assert "GR305" in outcome.out + outcome.err


def test_http_check_does_not_overwrite_step_output_file() -> None:
    step = "output = 'file'\noutput_path = 'invoice.txt'\ncheck = { http = 'https://example.com/status' }"
    check = compile_text(PAY + step).plan.root.nodes[0].check
    assert check is not None
    assert isinstance(check.action, HttpAction)
    assert check.action.output_path is None
    assert check.returns is not None  # so the response is not a valid result, and a user must supply the file
