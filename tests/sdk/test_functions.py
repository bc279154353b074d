import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path

import pytest
import trio

import graft
from graft.errors import InvalidFlow, InvalidParams, RunConflict, StorageError, UnknownRun, UsageError
from tests.support.waiting import until, until_sync


def test_params_and_results_are_python_values(flows, capsys):
    order = flows.Order(Decimal("1.10"), date(2026, 3, 2), flows.Size.SMALL, timedelta(minutes=1))
    expected = (order, Decimal("2.20"), [flows.Size.SMALL, 1], {"all": [order], "digits": (0, 1)})
    assert flows.typed(order) == graft.run(flows.typed, {"order": order}, id="typed") == expected
    out, err = capsys.readouterr()
    assert (out, err.count("[same] copying\n")) == ("", 2)
    assert graft.run(flows.typed, {"order": order, "count": 2}, id="typed") == expected
    assert graft.get_run("typed", flows.typed).result() == expected
    assert graft.get_run("typed").result()[1] == "2.20"
    assert capsys.readouterr() == ("", "")
    assert graft.run("library_flows.py:typed", {"order": order})[:2] == (vars(order) | {"size": "s"}, Decimal("2.20"))


def test_an_unannotated_param_keeps_its_type(flows):
    @graft.task
    def double(amount):
        return str(amount * 2)

    @graft.flow
    def untyped(amount, day):
        return double(amount), graft.value(graft.template("on {}", day))

    assert untyped(Decimal(1), date(2026, 3, 2)) == ("2", "on 2026-03-02")


def test_a_failure_carries_the_traceback_and_can_be_retried(flows):
    with pytest.raises(graft.RunFailed, match="return 1 / ") as raised:
        graft.run(flows.inverse, {"number": 0}, id="zero")
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.run_id, error.step, error.error.type) == ("zero", "invert", "python.ZeroDivisionError")
    assert "library_flows.py" in error.traceback
    Path("fixed").touch()
    graft.get_run("zero").retry()
    assert graft.run(flows.inverse, {"number": 0}, id="zero") == {"result": 1.0}
    Path("fixed").unlink()


@pytest.mark.release
def test_retry_uses_a_redefined_task(flows):
    def version(divisor):
        @graft.task
        def first() -> int:
            return 10 + divisor

        @graft.task
        def second(number: int) -> int:
            return number // divisor

        @graft.flow
        def divide(unused: int = 0):
            return second(first())

        return divide

    with pytest.raises(graft.RunFailed):
        graft.run(version(0), id="edited")
    graft.get_run("edited", version(2)).retry()
    assert graft.run(version(2), id="edited") == 5
    assert version(2)() == 6
    with pytest.raises(RunConflict):
        graft.run(version(2), {"unused": 1}, id="edited")


def test_retry_with_a_redefined_task_repeats_only_the_named_item(flows):
    def version(divisor):
        @graft.task
        def send(name: str) -> int:
            with open("sent", "a") as file:
                file.write(name)
            return 1

        @graft.task
        def average(counts: list[int]) -> int:
            return sum(counts) // divisor

        @graft.flow
        def mails():
            return average(send.map(["a", "b"]))

        return mails

    with pytest.raises(graft.RunFailed):
        graft.run(version(0), id="mails")
    (run := graft.get_run("mails", version(2))).retry("send[1]")
    assert (run.result(), sorted(Path("sent").read_text())) == (1, ["a", "b", "b"])


def test_retry_with_a_redefined_task_continues_another_parked_step(flows):
    def version(factor):
        @graft.task(retry=graft.Retry(attempts=1, then="pause"))
        def read() -> int:
            return int(Path("number").read_text())

        @graft.task
        def scale(number: int) -> int:
            return number * factor

        @graft.flow
        def scaled():
            return scale(read())

        return scaled

    with pytest.raises(graft.RunBlocked):
        graft.run(version(1), id="scaled")
    Path("number").write_text("3")
    (run := graft.get_run("scaled", version(2))).retry()
    assert run.result() == 6


@pytest.mark.release
@pytest.mark.slow
def test_bad_calls(flows):
    graft.run(flows.inverse, {"number": 2}, id="taken")
    Path("bad.toml").write_text("graft = 1\n[nodes.a]\nrnu = 'true'\n")
    for error, text, call in [
        (RunConflict, "different", lambda: graft.run(flows.inverse, {"number": 3}, id="taken")),
        (RunConflict, "different", lambda: graft.run(flows.surroundings, id="taken")),
        (InvalidParams, "missing", flows.inverse),
        (InvalidParams, "`number`.*object", lambda: flows.inverse(object())),
        (TypeError, "too many", lambda: flows.inverse(1, 2)),
        (UsageError, "invert is not a flow", lambda: graft.run(flows.invert)),
        (UsageError, "valid run id", lambda: graft.run(flows.surroundings, id="a/b")),
        (UsageError, "exclusive", lambda: graft.run(flows.surroundings, data="a", server="b")),
        (InvalidFlow, "rnu", lambda: graft.run("bad.toml")),
        (StorageError, "bad.toml", lambda: graft.run(flows.surroundings, data="bad.toml")),
        (UnknownRun, "absent", lambda: graft.get_run("absent")),
    ]:
        with pytest.raises(error, match=text):
            call()


@pytest.mark.slow
def test_a_file_is_compiled_again_only_after_a_change(flows, monkeypatch):
    Path("outer.toml").write_text("graft = 1\nnodes.a.flow = 'inner.toml'\noutputs.result = '${ a.out.n }'\n")
    inner = graft.flow(str(Path("inner.toml").absolute()))

    @graft.flow
    def outer():
        return inner().n

    @graft.flow
    def constant():
        return graft.value(number)

    for number in (1, 2):
        Path("inner.toml").write_text(f"graft = 1\nnodes.b.value = {number}\noutputs.n = '${{ b.out }}'\n")
        assert graft.run(Path("outer.toml")) == {"result": number}
        assert outer() == constant() == number
    monkeypatch.delattr("subprocess.Popen")
    assert graft.run("outer.toml") == {"result": 2}


def test_handle(flows):
    run = graft.start(flows.reviewed)
    with pytest.raises(TimeoutError, match=run.id):
        run.result(timeout=0.01)
    until_sync(lambda: run.status() == "waiting")
    with pytest.raises(InvalidParams):
        run.approve(data={"cents": "many"})
    run.approve("review", {"cents": 3})
    run.signal("go", {"day": date(2026, 3, 2)})
    assert list(run.events(follow=True))[-1].what == "succeeded"
    assert run.result(timeout=0) == (3, {"day": "2026-03-02"})
    for stop, error in ((graft.Run.cancel, graft.RunCancelled), (graft.Run.reject, graft.RunFailed)):
        stop(run := graft.start(flows.reviewed))
        with pytest.raises(error):
            run.result()


@pytest.mark.release
def test_concurrent_callers(flows):
    async def gather():
        return await asyncio.gather(*(graft.arun(flows.inverse, {"number": number}) for number in numbers))

    numbers = range(1, 30)
    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(flows.inverse, numbers)) == [{"result": 1 / number} for number in numbers]
    assert asyncio.run(gather()) == [{"result": 1 / number} for number in numbers]


@pytest.mark.parametrize("id", [None, "named"])
async def test_cancelling_the_caller_cancels_only_an_anonymous_run(flows, id):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: graft.arun(flows.gated, {"name": str(id)}, id=id))
        await until(Path(f"{id}.held").exists)
        (run,) = await graft.aresume_runs(flows.gated)
        nursery.cancel_scope.cancel()
    if id:
        await trio.Path("named.go").touch()
    assert [event.what async for event in run.events(follow=True)][-1] == ("succeeded" if id else "cancelled")
    assert await trio.Path(f"{id}.log").read_text() == "first\ncleanup\n"


@pytest.mark.release
def test_each_run_gets_the_current_environment(flows, monkeypatch, tmp_path):
    data = Path(".graft").absolute()
    assert flows.surroundings() == flows.surroundings()
    waiting = graft.start(flows.reviewed)
    monkeypatch.setenv("COLOR", "red")
    monkeypatch.chdir(tmp_path)
    assert graft.run(flows.surroundings, data=data)[::2] == ["red", str(tmp_path)]
    waiting.cancel()


@pytest.mark.release
@pytest.mark.slow
def test_namespace_keyword_overrides_the_environment(flows, monkeypatch, tmp_path):
    monkeypatch.setenv("GRAFT_NAMESPACE", "red")
    assert graft.start(flows.inverse, {"number": 2}, id="same", data=tmp_path).result() == {"result": 0.5}
    assert graft.run(flows.inverse, {"number": 4}, id="same", data=tmp_path, namespace="blue") == {"result": 0.25}
    assert graft.get_run("same", flows.inverse, data=tmp_path, namespace="red").result() == {"result": 0.5}
    with pytest.raises(UsageError, match="not a valid namespace"):
        graft.get_run("same", namespace="")


def test_different_directories_of_steps_are_reported_once(flows, capsys, tmp_path):
    (tmp_path / "mixed.toml").write_text("graft = 1\nnodes.task.python = 'os:getcwd'\nnodes.command.run = 'true'")
    for _ in range(2):
        # The default directory may belong to an earlier test's process, and a change of owner repeats the warning.
        graft.run(str(tmp_path / "mixed.toml"), data=tmp_path / "data")
    assert capsys.readouterr().err.count(f"call `os.chdir({str(tmp_path)!r})` before starting the run") == 1


@pytest.mark.release
def test_different_directories_are_checked_for_each_flow(flows, capsys, tmp_path):
    (tmp_path / "mixed.toml").write_text("graft = 1\nnodes.task.python = 'os:getcwd'\nnodes.command.run = 'true'")
    graft.run(flows.inverse, {"number": 2}, data=tmp_path / "data")
    assert "os.chdir" not in capsys.readouterr().err
    graft.run(str(tmp_path / "mixed.toml"), data=tmp_path / "data")
    assert "os.chdir" in capsys.readouterr().err


@pytest.mark.release
def test_result_warns_about_unread_signals(flows, capsys):
    run = graft.start(flows.reviewed)
    run.signal("go", 1)
    run.signal("go", 2)
    run.approve("review", {"cents": 3})
    assert run.result() == (3, 1)
    assert f"run {run.id} finished with unread signals: go\n" in capsys.readouterr().err
