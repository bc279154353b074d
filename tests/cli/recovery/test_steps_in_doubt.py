"""Lost responses of `once` steps and undos, as the commands show, resolve, retry and replay them."""

import subprocess
import sys
from pathlib import Path

import pytest

FLOWS = """
import asyncio, time
from pathlib import Path
from graft import Retry, flow, task

def record(line):
    with open("ledger", "a") as ledger:
        print(line, file=ledger)

def find(answer):
    # The payment completes within the delay, however late the first check starts.
    return answer and time.time() > Path("ledger").stat().st_mtime + 0.4 and "found"

@task(effect="once", retry=Retry(2, initial="1ms", on=[OSError]))
async def pay(answer=False):
    record("pay")
    raise TimeoutError("no response")

def find_refund(ctx, order, account):
    return f"{order} {account} {ctx.idempotency_key} {ctx.undoes_key}" in Path("ledger").read_text()

@task(effect="once", check=find_refund)
async def refund(ctx, order, account="main"):
    record(f"{order} {account} {ctx.idempotency_key} {ctx.undoes_key}")
    raise TimeoutError("no response")

@task
def book():
    return "a"

@task
def ship():
    assert Path("ok").exists()

@flow
async def found():
    return await pay.using(check=find, check_delay="500ms")(True)

@flow
def found_dag():
    pay.using(check=find, check_delay="500ms")(True)

@flow
def unchecked():
    pay()

@flow
def absent():
    pay.using(check=find, check_delay="300ms")()

@flow
async def fallback():
    try:
        receipt = await pay()
    except TimeoutError:
        receipt = "unpaid"
    await ship()
    return receipt

@task(effect="once")
async def decline(seconds):
    record("declined")
    await asyncio.sleep(seconds)
    raise ValueError("declined")

@flow
def declined():
    decline.map([0.1, 0.3])

@flow
async def refused():
    await decline(0)

@flow
async def booking():
    await book()

@flow
async def undone():
    await book().undo(refund, account="spare")
    await book().undo(refund, "b")
    await booking().undo(refund, "c", "spare")
    await ship()

@flow
def undone_dag():
    first = book().undo(refund, account="spare")
    second = book().after(first).undo(refund, "b")
    ship().after(book().after(second).undo(refund, "c", "spare"))
"""


@pytest.fixture
def run(graft):
    Path("bank.py").write_text(FLOWS)

    def run_and_replay(name, code):
        result = graft("run", f"bank.py:{name}", "--id", "r")
        assert result.code == code, result.out + result.err
        if f"async def {name}(" not in FLOWS:
            replay = graft("replay", "r")
            assert "matches the recording" in replay.out, replay.out + replay.err
        return Path("ledger").read_text().splitlines()

    return run_and_replay


@pytest.mark.parametrize(("name", "code", "payments"), [("found", 0, 1), ("found_dag", 0, 1), ("absent", 1, 2)])
def test_a_command_waits_for_a_delayed_check(run, name, code, payments):
    assert run(name, code).count("pay") == payments


@pytest.mark.parametrize("name", ["undone", "undone_dag"])
def test_an_undo_has_the_effect_and_the_check_of_its_task(graft, run, name):
    assert [line.split()[:2] for line in run(name, 1)] == [["c", "spare"], ["b", "main"], ["a", "spare"]]
    assert "book.undo" in graft("show", "r").out
    assert graft("retry", "r", "--plan").code == 0


@pytest.mark.release
def test_a_confirmed_effect_is_reported_until_the_flow_gets_its_result(graft, run):
    run("fallback", 7)
    graft("cancel", "r")
    assert graft("resolve", "r/pay", "--did", "--result", '"receipt"').code == 0
    assert "graft retry r" in graft("inbox").out
    assert "did not get the result" in graft("explain", "r").out
    preview = graft("retry", "r", "--plan").err
    assert "recorded result is used: pay" in preview
    assert "graft resolve" not in preview
    Path("ok").touch()
    assert "receipt" in graft("retry", "r").out
    assert (graft("inbox").out, Path("ledger").read_text()) == ("", "pay\n")


@pytest.mark.release
def test_resolving_a_finished_step_reports_a_result_that_cannot_be_converted(graft, run):
    Path("opaque.py").write_text(
        "import threading, graft\n"
        "@graft.task(effect='once')\n"
        "async def pay() -> threading.Event:\n"
        "    raise TimeoutError\n"
        "@graft.flow\n"
        "async def order():\n"
        "    await pay()\n"
    )
    assert graft("run", "opaque.py", "--id", "r").code == 7
    graft("cancel", "r")
    assert "JSON cannot express" in graft("resolve", "r/pay", "--did", "--result", "1").err


def test_resolving_a_waiting_step_reports_a_result_that_cannot_be_converted(graft, run):
    Path("opaque.py").write_text(
        "import graft\n"
        "class Plain: pass\n"
        "@graft.task(effect='once')\n"
        "async def pay() -> Plain:\n"
        "    return Plain()\n"
        "@graft.flow\n"
        "async def order():\n"
        "    await pay()\n"
    )
    assert graft("run", "opaque.py", "--id", "r").code == 7
    assert graft("resolve", "r/pay", "--did", "--result", "1").err.count("JSON cannot express") == 1


def test_the_result_of_a_command_gets_a_warning_for_a_misspelled_key(graft):
    Path("pay.toml").write_text(
        '[nodes.pay]\nrun = "kill -9 $$"\neffect = "once"\noutput = "json"\nreturns = { paid_cents = "int?" }\n'
    )
    assert graft("run", "pay.toml", "--id", "r").code == 7
    resolved = graft("resolve", "r/pay", "--did", "--result", '{"paidCents": 5}')
    assert resolved.code == 0
    assert "did you mean `paid_cents`" in resolved.err


def test_a_check_outside_an_app_gives_the_declared_type(graft, run):
    Path("typed.py").write_text(
        "import datetime, graft\n"
        "def find():\n"
        "    return '2027-01-02'\n"
        "@graft.task(effect='once', check=find)\n"
        "async def pay() -> datetime.date:\n"
        "    raise TimeoutError\n"
        "@graft.flow\n"
        "async def order():\n"
        "    return (await pay()).year\n"
    )
    assert "2027" in graft("run", "typed.py").out


@pytest.mark.parametrize(
    ("name", "advice"), [("unchecked", "graft resolve r/pay --did-not"), ("refused", "may have had its effect")]
)
def test_the_summary_says_what_a_retry_does_to_a_once_step(graft, run, name, advice):
    assert advice in graft("run", f"bank.py:{name}", "--id", "r").err


def test_a_definite_failure_of_a_cancelled_item_needs_no_resolution(graft, run):
    run("declined", 1)
    preview = graft("retry", "r", "--plan").err
    assert "runs again" in preview
    assert "graft resolve" not in preview


def test_a_lost_response_without_a_check_is_not_retried(run):
    assert run("unchecked", 7) == ["pay"]


@pytest.mark.release
def test_the_library_names_the_run_of_a_notice(graft, run):
    run("unchecked", 7)
    graft("cancel", "r")
    program = "import graft; graft.get_run('r').result()"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "warning: run r: pay: it may have taken effect" in result.stderr
