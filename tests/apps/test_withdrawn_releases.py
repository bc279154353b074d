"""Runs whose calls the current release does not make: their recovery, and their cancellation."""

import secrets

import pytest
import trio

import graft
from graft import signal, task
from graft.api.inspection import CallQuery
from graft.cli import main
from graft.plan.apps import REPLAY
from graft.use_cases.connections.shared_reads import SharedReads
from graft.worker.failures import StepFailure
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

calls = []


@pytest.fixture
def new_release(shared_data):
    calls.clear()
    return lambda: graft.App("shop", data=shared_data, release=secrets.token_hex(4), drain=600)


@task
def note(text):
    calls.append(text)


@task
def screen():
    calls.append("screen")


@task
def hold():
    calls.append("hold")


def order_in(app, is_screened):
    """Declare the flow of a release, whose first step depends on `is_screened()`."""

    @app.flow
    async def order():
        if is_screened():
            await screen()
        await hold().undo(note, "undone")
        graft.publish(is_waiting=True)
        try:
            await signal("go")
        finally:
            await note("cleanup")

    return order


def start_waiting(app, is_screened):
    order = order_in(app, is_screened)
    with app:
        run = graft.start(order)
        until_sync(lambda: run.state().get("is_waiting"))
    return run


def output_of(capsys, *command):
    capsys.readouterr()
    main(list(map(str, command)))
    return " ".join("".join(capsys.readouterr()).split())


def test_the_runs_of_a_withdrawn_release_are_recovered_by_their_ids(new_release, shared_data, capsys):
    older = start_waiting(new_release(), lambda: False)
    withdrawn = new_release()
    stranded = start_waiting(withdrawn, lambda: True)

    patched = new_release()
    order_in(patched, lambda: graft.patched("screen"))
    with patched:
        stranded.signal("go")
        until_sync(lambda: stranded.id in output_of(capsys, "inbox", "--data", shared_data))
        inbox = output_of(capsys, "inbox", "--data", shared_data)
        assert f"on release {withdrawn.release}, it called screen()" in inbox
        assert "use `graft retry --redo`, or `graft cancel`" in inbox
        shown = output_of(capsys, "show", stranded.id, "--data", shared_data)
        assert "parked by its release: the flow does not match" in shown
        assert "gave up" not in shown

    fixed = new_release()
    order = order_in(fixed, lambda: graft.info().run_id == stranded.id or graft.patched("screen"))
    calls.clear()
    with fixed:
        older.signal("go")
        older.result()
        stranded.result()
        assert calls == ["cleanup", "cleanup"]
        new = graft.start(order)
        new.signal("go")
        new.result()
    assert calls[2:] == ["screen", "hold", "cleanup"]


@pytest.mark.parametrize("is_parked", [False, True])
def test_a_run_that_cannot_be_replayed_is_cancelled_without_its_cleanup(new_release, shared_data, capsys, is_parked):
    run = start_waiting(new_release(), lambda: True)
    app = new_release()
    order_in(app, lambda: False)
    with app:
        if is_parked:
            run.signal("go")
            until_sync(lambda: run.id in output_of(capsys, "inbox", "--data", shared_data))
        run.cancel()
        with pytest.raises(graft.RunCancelled, match="own cleanup did not run") as caught:
            run.result()
        shown = output_of(capsys, "show", run.id, "--data", shared_data)
    assert caught.value.errors == ()
    assert "retry" not in str(caught.value)
    assert "own cleanup did not run" in shown
    assert calls == ["screen", "hold", "undone"]


@task
def refuse():
    """Fail like a task that the worker's release cannot start."""
    raise StepFailure(REPLAY, "this release cannot start it")


def test_the_call_that_parks_a_run_is_marked_in_its_list(new_release, shared_data, capsys):
    app = new_release()

    @app.flow
    async def order():
        await hold()
        await refuse()

    async def list_calls():
        async with SharedReads(str(shared_data)).open() as reader:
            return await reader.inspect(CallQuery(run.id))

    with app:
        run = graft.start(order)
        until_sync(lambda: run.id in output_of(capsys, "inbox", "--data", shared_data))
        rows = [(entry.call.status, entry.call.parks_run) for entry in trio.run(list_calls).entries]
    assert rows == [("succeeded", False), ("waiting", True)]
