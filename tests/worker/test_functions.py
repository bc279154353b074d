"""Arguments, results and errors of `python` steps, in coroutines and threads."""

from __future__ import annotations

import os
from typing import Any

import pytest
import trio
import trio.testing

from graft.plan.actions import PythonAction
from graft.worker.assignment import Assignment, Outcome
from tests.support.attempts import Bench, const, error, everywhere, everywhere_in_ci, for_release, long_grace, value
from tests.support.step_functions import STEPS, start_step
from tests.support.waiting import never, until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, advance


@pytest.fixture
async def bench(bench: Bench) -> Bench:
    (bench.base / "steps.py").write_text(STEPS)
    return bench


@everywhere
async def test_coroutine_and_plain_function(bench: Bench) -> None:
    assert value(await bench.call("steps:add", a=1)) == 3
    assert value(await bench.call("steps:plain", a=4)) == 8
    assert value(await bench.call("steps:first", a=1, b=2)) == [1, 2]
    assert value(await bench.call("steps:rest", a=1, zz=[2])) == {"a": 1, "zz": [2]}
    assert value(await bench.call("steps:wrapped", a=1)) == 3


@everywhere
async def test_annotated_arguments_are_structured(bench: Bench) -> None:
    outcome = await bench.call("steps:double", order={"id": "o1", "total": 2})
    assert value(outcome) == {"id": "o1", "total": 4.0, "day": "2024-02-29"}


@everywhere_in_ci
async def test_context(bench: Bench) -> None:
    assert value(await bench.call("steps:context", x=5)) == ["r1", "step", 1, "key-1", None, None]
    assert bench.log() == ["log x is 5"]


@everywhere
async def test_function_cannot_mutate_shared_values(bench: Bench) -> None:
    bench.values["fetch.out"] = [1, 2, 3]
    action = PythonAction("steps:change", ("dict", (("const", "items"), ("var", "fetch.out"))))
    assert value(await bench.do(action)) == 4
    assert bench.values["fetch.out"] == [1, 2, 3]


@pytest.mark.parametrize(
    ("target", "arguments", "type", "title"),
    [
        ("steps:add", {}, "python.TypeError", "steps:add requires `a`, missing from `with`"),
        (
            "steps:add",
            {"a": 1, "bb": 1},
            "python.TypeError",
            "steps:add has no parameter `bb` (it takes a, b); did you mean `b`?",
        ),
        ("steps:add", {"a": "x"}, "python.TypeError", "argument `a` of steps:add: Expected `int`, got `str`"),
        (
            "steps:double",
            {"order": {"id": "x"}},
            "python.TypeError",
            "argument `order` of steps:double: Object missing required field `total`",
        ),
        ("stepz:add", {}, "python.ModuleNotFoundError", "no module named `stepz` (required by `stepz:add`)"),
        ("steps:ad", {}, "python.AttributeError", "module `steps` has no attribute `ad` (required by `steps:ad`)"),
        ("steps:not_callable", {}, "python.TypeError", "`steps:not_callable` is an int, not a function"),
        ("steps:decline", {}, "python.Declined", "Declined: no funds"),
        ("steps:leave", {}, "python.SystemExit", "SystemExit: 3"),
        ("steps:quit", {"code": 0}, "python.SystemExit", "SystemExit: 0"),
        ("steps:interrupt", {}, "python.KeyboardInterrupt", "KeyboardInterrupt"),
        ("steps:odd", {}, "output_schema", "the result.lines[1].price is an object that is not JSON serializable"),
        ("steps:cyclic", {}, "output_schema", "the result contains itself or is nested too deeply"),
        ("steps:big", {}, "too_large", "the result is 2000002 bytes; the limit is 1048576"),
        ("steps:grouped_once", {}, "python.Declined", "Declined: one"),
    ],
)
async def test_error_types_and_titles(
    bench: Bench, target: str, arguments: dict[str, Any], type: str, title: str
) -> None:
    record = error(await bench.call(target, **arguments))
    assert (record.type, record.title) == (type, title)
    assert (record.node, record.attempt) == ("step", 1)


NAMES = ["StopIteration", "StopAsyncIteration", "GeneratorExit", "SystemExit", "KeyboardInterrupt", "RuntimeError"]


@everywhere
async def test_foreign_cancelled_keeps_its_type(bench: Bench) -> None:
    for how in ("thread", "loop"):  # a nursery would treat any Cancelled as its own
        outcome = await bench.call(f"steps:raise_in_{how}", name="Cancelled")
        assert outcome.status == "failed"
        assert outcome.error is not None
        assert outcome.error.type == "python.Cancelled", how


@everywhere
@pytest.mark.parametrize("name", NAMES)
async def test_exception_keeps_its_type(bench: Bench, name: str) -> None:
    for how in ("thread", "loop", "nursery"):
        outcome = await bench.call(f"steps:raise_in_{how}", name=name)
        assert outcome.error is not None
        assert (outcome.error.type, outcome.error.title) == (f"python.{name}", f"{name}: own"), how
        assert outcome.error.cause == ()


@pytest.mark.parametrize("name", [NAMES[0], *for_release(*NAMES[1:])])
async def test_isolated_exception_keeps_its_type(bench: Bench, name: str) -> None:
    outcome = await bench.call("steps:raise_in_thread", isolation="process", name=name)
    assert outcome.error is not None
    assert outcome.error.type == f"python.{name}"


@everywhere
async def test_detail_has_the_users_frames_only(bench: Bench) -> None:
    record = error(await bench.call("steps:decline"))
    line = STEPS.splitlines().index('    raise Declined("no funds\\nask the bank")') + 1
    assert record.detail == f'ask the bank\nsteps.py:{line} in decline\n    raise Declined("no funds\\nask the bank")'


@everywhere_in_ci
async def test_causes(bench: Bench) -> None:
    record = error(await bench.call("steps:chained"))
    assert [(cause.type, cause.title) for cause in record.cause] == [("python.KeyError", "KeyError: no key 'x'")]
    record = error(await bench.call("steps:grouped"))
    assert record.type == "python.ExceptionGroup"
    assert sorted(cause.title for cause in record.cause) == ["Declined: one", "Declined: two"]


async def test_settle_callback_output_is_not_captured(bench: Bench, capsys: pytest.CaptureFixture[str]) -> None:
    finished = trio.Event()

    def settle(_: Assignment, outcome: Outcome) -> None:
        print("settled", outcome.status)
        finished.set()

    bench.worker.start(bench.assign(PythonAction("steps:talk_async")), settle)
    await finished.wait()
    assert capsys.readouterr().out == "settled succeeded\n"
    assert bench.log() == ["out from a task"]


async def test_print_goes_to_the_log(bench: Bench, capsys: pytest.CaptureFixture[str]) -> None:
    await bench.call("steps:talk")
    await bench.call("steps:talk_async")
    print("outside")
    assert bench.log() == ["out hello there", "err oh", "out from a task"]
    assert capsys.readouterr().out == "outside\n"


@everywhere
@pytest.mark.parametrize(
    ("target", "isolation"),
    [
        ("steps:print_past_python", "thread"),
        ("steps:print_past_python_async", "thread"),
        ("steps:print_past_python", "process"),
    ],
)
async def test_output_that_bypasses_python_goes_to_the_log(
    bench: Bench, target: str, isolation: str, capfd: pytest.CaptureFixture[str]
) -> None:
    for _ in range(2):
        value(await bench.call(target, isolation=isolation))
    lines = [f"out {word}" for word in ("one", "two", "three", "four", "five", "six")]
    assert sorted(bench.log()) == sorted([*lines, "err to err"] * 2)
    assert capfd.readouterr() == ("", "")


@everywhere
@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_stdin_is_empty(bench: Bench, isolation: str) -> None:
    assert value(await bench.call("steps:read_all", isolation=isolation)) == ["", ""]


@everywhere
async def test_step_streams_support_the_file_interface(bench: Bench) -> None:
    for _ in range(2):
        value(await bench.call("steps:use_streams"))
    lines = [f"{name} {text}" for name in ("out", "err") for text in (f"{name} lines", "bytes ✓", f"for {name}")]
    assert sorted(bench.log()) == sorted([*lines, "out utf-8 replace", "err utf-8 replace"] * 2)


@everywhere
@pytest.mark.parametrize(
    ("change", "isolation"), [("", "thread"), ("_async", "thread"), ("", "process")], ids=["thread", "async", "process"]
)
async def test_process_state_is_restored_between_steps(bench: Bench, change: str, isolation: Any) -> None:
    before = value(await bench.call("steps:the_process", isolation=isolation))
    value(await bench.call(f"steps:change_the_process{change}", isolation=isolation))
    assert value(await bench.call("steps:the_process", isolation=isolation)) == before
    assert bench.log()[0] == bench.log()[-1] == "out seen"
    (note,) = [line for line in bench.log() if line.startswith("graft ")]
    assert "environment variables, working directory, umask" in note


async def test_environment_changes_between_steps_persist(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    value(await bench.call("steps:the_process"))
    monkeypatch.setenv("OF_OTHERS", "x")
    assert value(await bench.call("steps:the_process"))[0]["OF_OTHERS"] == "x"
    assert os.environ["OF_OTHERS"] == "x"


async def test_import_time_environment_changes_persist(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OF_A_MODULE", "")
    (bench.base / "sets.py").write_text(
        "import os\nos.environ['OF_A_MODULE'] = 'x'\ndef f():\n    return os.environ['OF_A_MODULE']\n"
    )
    for _ in range(2):
        assert value(await bench.call("sets:f")) == "x"


async def test_a_variable_set_by_an_import_inside_a_function_persists(bench, monkeypatch):
    monkeypatch.setenv("LATE_MODE", "default")
    (bench.base / "late_settings.py").write_text("import os\nos.environ['LATE_MODE'] = 'production'")
    (bench.base / "late_importer.py").write_text(
        "import os\ndef read():\n    import late_settings\n    os.environ['LATE_OWN'] = 'x'\n"
        "    return os.environ['LATE_MODE']"
    )
    assert [(await bench.call("late_importer:read")).value for _ in range(2)] == [b'"production"'] * 2
    assert "LATE_OWN" not in os.environ


async def test_import_time_environment_changes_persist_in_a_busy_worker(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OF_A_MODULE", "")
    (bench.base / "sets.py").write_text("import os\nos.environ['OF_A_MODULE'] = 'x'\ndef f():\n    return 1\n")
    other = start_step(bench, "steps:tidy", base=str(bench.base))
    value(await bench.call("steps:the_process"))
    for _ in range(2):
        assert value(await bench.call("sets:f")) == 1
    assert value(await bench.call("steps:the_process"))[0]["OF_A_MODULE"] == "x"
    other.cancel()
    await other.wait()
    assert not [line for line in bench.log() if line.startswith("graft ")]


async def test_subprocesses_of_concurrent_steps_have_separate_logs(bench: Bench) -> None:
    async with trio.open_nursery() as nursery:
        for path in "abcd":
            attempt = bench.start(bench.assign(PythonAction("steps:echo", const({"text": path})), path=path))
            nursery.start_soon(attempt.wait)
    for path in "abcd":
        assert bench.log(path) == [f"out {path}"] * 3, path


async def test_cancel_of_a_coroutine(bench: Bench) -> None:
    pending = start_step(bench, "steps:tidy", base=str(bench.base))
    await trio.testing.wait_all_tasks_blocked()
    pending.cancel()
    outcome = await pending.wait()
    assert (outcome.status, outcome.error) == ("cancelled", None)
    assert (bench.base / "tidied").exists()


async def test_exception_during_cancellation_is_reported(bench: Bench, clock: trio.testing.MockClock) -> None:
    pending = start_step(bench, "steps:stubborn")
    await trio.testing.wait_all_tasks_blocked()
    pending.cancel()
    outcome = await pending.wait()
    assert outcome.status == "cancelled"
    assert outcome.error is not None
    assert outcome.error.title == "ValueError: while stopping"
    pending = start_step(bench, "steps:stubborn", timeout_ms=HOUR_MS)
    await advance(bench, HOUR_SECONDS)
    outcome = await pending.wait()
    assert outcome.status == "timed_out"
    assert outcome.error is not None
    assert [cause.title for cause in outcome.error.cause] == ["ValueError: while stopping"]


async def test_a_success_that_beats_the_cancel_is_a_success(bench: Bench) -> None:
    pending = start_step(bench, "steps:add", a=1)
    await trio.lowlevel.checkpoint()
    bench.worker.cancel(pending.assignment.key, pending.assignment.token)
    outcome = await pending.wait()
    assert outcome.status in ("succeeded", "cancelled")  # but never anything else


@everywhere
async def test_abandoned_thread_releases_its_slot(bench: Bench) -> None:
    bench.worker.limit_slots(1)
    go = bench.base / "go"
    pending = start_step(bench, "steps:lingers", until=str(go))
    await until((bench.base / "go.began").exists)
    pending.cancel()
    await pending.wait()
    value(await bench.call("steps:pid"))
    go.touch()


@everywhere
@long_grace
async def test_a_stopped_function_may_return_before_it_settles(bench: Bench) -> None:
    """Subsequent work, such as the step's undo, must not precede its effect."""
    pending = start_step(bench, "steps:finishes", base=str(bench.base))
    await until((bench.base / "began").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert (bench.base / "did").exists()


@everywhere
@long_grace
async def test_context_exposes_cancellation_and_deadline(bench: Bench) -> None:
    action = PythonAction("steps:asks", const({"base": str(bench.base)}))
    pending = bench.start(bench.assign(action, timeout_ms=600_000))
    await until((bench.base / "began").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert (bench.base / "did").read_text() == "True\n"


@everywhere_in_ci
async def test_once_only_function_has_no_effect_after_a_timeout(bench: Bench, clock: trio.testing.MockClock) -> None:
    """Otherwise its check would find no effect, and the retry would duplicate it."""
    action = PythonAction("steps:acts_late", const({"base": str(bench.base)}))
    pending = bench.start(bench.assign(action, effect="once", timeout_ms=HOUR_MS))
    await until((bench.base / "go.began").exists)
    await advance(bench, HOUR_SECONDS)
    assert (await pending.wait()).status == "timed_out"
    (bench.base / "go").touch()
    await never((bench.base / "did").exists, 0.3)
