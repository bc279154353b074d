"""What a start reports: whether it has created its run, `coalesce`, and the warnings about lost or repeated starts."""

import logging
import sqlite3
import threading
from contextlib import closing, suppress

import msgspec
import pytest
from attrs import evolve

import graft
from graft.api.starts import Start
from graft.errors import RunConflict, UsageError
from graft.sdk.calls import _SessionProxy
from graft.sdk.outbox.payloads import Payload, encode_payload
from graft.statuses import HOLDS_END
from graft.usercode import start_warnings
from tests.apps.attached import open_standalone
from tests.support.engines import flow, task
from tests.support.waiting import until_sync


class World:
    def __init__(self, database):
        self.database = database
        self.version = 1
        self.calls = []
        self.has_read = threading.Event()
        self.may_end = threading.Event()


world = World("")
app = graft.App("outcomes", outbox=lambda: sqlite3.connect(world.database, timeout=60))


@app.task
def sync(doc: int) -> int:
    version = world.version
    world.calls.append(version)
    world.has_read.set()
    world.may_end.wait(60)
    return version


@app.task
def poll(option: str) -> None:
    world.calls.append(option)
    if len(world.calls) < 3:
        poll.using(**{option: "news"}, delay="1m").enqueue(option)


@app.task
def send(user: int) -> None: ...


@app.task(retry=graft.Retry(2))
def newsletter(ctx: graft.Context, has_ids: bool, fails: bool) -> None:
    for user in range(3):
        send.using(id=f"news-{user}" if has_ids else None).enqueue(user)
    if fails and ctx.attempt == 1:
        raise RuntimeError("interrupted")


@app.task(effect="once")
def mail(user: int) -> int:
    world.calls.append(user)
    if user < 0 and world.calls.count(user) == 1:
        raise ValueError("the address was rejected")
    return user


STARTERS = {
    "enqueue": lambda users: [mail.enqueue(user) for user in users],
    "start": lambda users: [graft.start(mail, {"user": user}) for user in users],
    "batch": lambda users: mail.enqueue_many(map(mail.prepare, users)),
}


@app.task(retry=graft.Retry(2, initial="1ms"))
def mailing(ctx: graft.Context, starter: str, users: list[int]) -> list[bool | None]:
    runs = STARTERS[starter](users[:-1] if ctx.attempt == 1 else users)
    for run in runs:
        with suppress(graft.RunFailed):
            run.result(timeout=60)
    if ctx.attempt == 1:
        raise RuntimeError("interrupted")
    return [run.created for run in runs]


@app.task(retry=graft.Retry(2, initial="1ms"))
async def awaited_mail(ctx: graft.Context) -> int:
    result = await graft.arun(mail, {"user": 1})
    if ctx.attempt == 1:
        raise RuntimeError("interrupted")
    return result


@app.task(retry=graft.Retry(2, initial="1ms"))
def drain_mailbox(ctx: graft.Context) -> None:
    with closing(sqlite3.connect(world.database, timeout=60)) as db:
        for rowid, user in db.execute("SELECT rowid, user FROM unsent").fetchall():
            with db:
                db.execute("DELETE FROM unsent WHERE rowid = ?", (rowid,))
                mail.using(connection=db).enqueue(user)
            if ctx.attempt == 1:
                raise RuntimeError("interrupted")


@app.flow
async def two_mailings() -> None:
    for _ in range(2):
        await mailing("enqueue", [1, 2])


@app.flow
async def edit(option: str, doc: int = 7) -> list[bool | None]:
    created = [(await sync.using(**{option: "doc"}).aenqueue(doc)).created for _ in range(2)]
    await graft.signal("go")
    return created


@app.flow
async def again(option: str) -> None:
    await again.using(**{option: "again"}).aenqueue(option)


@app.task
def again_in_batch(option: str) -> None:
    again_in_batch.enqueue_many([again_in_batch.using(**{option: "batch"}).prepare(option)])


@app.task
def total(ids: list[int]) -> int:
    return sum(ids)


def calls_with_one_list():
    ids = []
    for id in (1, 2):
        ids.append(id)
        yield total.prepare(ids)
        yield total.prepare(ids=ids)
        ids.clear()


@app.flow
async def totals() -> list[int]:
    return [await run.result() for run in await total.aenqueue_many(calls_with_one_list())]


@pytest.fixture
def warnings(tmp_path, monkeypatch, caplog):
    """Enter the app, and return a function that lists the warnings so far."""
    monkeypatch.setattr(start_warnings, "_warned", set())
    world.__init__(tmp_path / "site.db")
    with app.testing():
        yield lambda: [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
        world.may_end.set()


def begin(**options):
    run = sync.using(**options).enqueue(7)
    assert world.has_read.wait(60)
    world.version = 2
    return run


def enqueue_in_transaction(**options):
    with closing(app.outbox()) as db, db:
        run = sync.using(connection=db, **options).enqueue(7)
        assert run.created is None
    run.status()
    return run


def test_a_handle_tells_whether_its_call_has_created_the_run(warnings):
    for options in ({"id": "one"}, {"alias": "one"}, {"coalesce": "one"}):
        runs = [send.using(delay="1h", **options).enqueue(1) for _ in range(2)]
        assert [run.created for run in runs] == [True, False]
        assert runs[0].id == runs[1].id
    assert send.enqueue(1).created is True
    assert graft.get_run("one").created is False
    assert not warnings()


@pytest.mark.parametrize("options", [{}, {"id": "one"}, {"alias": "one"}, {"coalesce": "one"}])
def test_a_resent_start_counts_as_created(warnings, monkeypatch, options):
    call = _SessionProxy._call

    async def call_twice(self, method, /, *arguments, **keywords):
        if method == "start_for_app":
            resent.append(await call(self, method, *arguments, **keywords))
        return await call(self, method, *arguments, **keywords)

    resent = []
    monkeypatch.setattr(_SessionProxy, "_call", call_twice)
    assert send.using(**options).enqueue(1).created is True
    assert len(resent) == len(app.runs()) == 1


@pytest.mark.parametrize("option", ["id", "alias", "coalesce"])
def test_the_outcome_of_a_start_in_a_transaction_is_known_after_the_relay(warnings, option):
    runs = [enqueue_in_transaction(delay="1h", **{option: "one"}) for _ in range(2)]
    assert [run.created for run in runs] == [True, False]
    assert runs[0].id == runs[1].id


def test_an_alias_that_joins_a_begun_task_warns_once(warnings):
    first = begin(alias="doc")
    assert [sync.using(alias="doc").enqueue(7).id for _ in range(2)] == [first.id] * 2
    (warning,) = warnings()
    assert warning.startswith(__file__)
    assert "has already begun" in warning
    assert "coalesce=" in warning


def test_the_relay_warns_of_an_alias_that_joins_a_begun_task(warnings, capfd):
    begin(alias="doc")
    assert enqueue_in_transaction(alias="doc").created is False
    until_sync(lambda: "from the outbox does nothing" in capfd.readouterr().err)


def test_a_flow_is_warned_of_an_alias_that_joins_a_begun_task(warnings):
    begin(alias="doc")
    run = edit.enqueue("alias")
    run.signal("go")
    assert run.result() == [False, False]
    (warning,) = warnings()
    assert warning.startswith(__file__)


@pytest.mark.parametrize("option", ["id", "alias"])
def test_a_start_that_joins_the_callers_own_run_warns(warnings, option):
    for target, name in ((poll, "news"), (again, "again"), (again_in_batch, "batch")):
        target.using(**{option: name}).enqueue(option).result()
    assert ["is the caller's own" in text and f"instead of `{option}`" in text for text in warnings()] == [True] * 3


def test_prepare_captures_its_arguments(warnings):
    assert [run.result() for run in total.enqueue_many(calls_with_one_list())] == [1, 1, 2, 2]
    assert totals.enqueue().result() == [1, 1, 2, 2]
    lock = threading.Lock()
    locks = [lock]
    call = total.prepare(locks)
    locks.clear()
    assert call.args == ([lock],)


def test_coalesce_queues_one_successor_behind_a_begun_run(warnings):
    first = begin(coalesce="doc")
    later = [sync.using(coalesce="doc").enqueue(7), enqueue_in_transaction(coalesce="doc")]
    assert [run.created for run in later] == [True, False]
    assert later[0].status() == "queued"
    world.may_end.set()
    assert [run.result() for run in (first, *later)] == [1, 2, 2]
    assert world.calls == [1, 2]
    assert not warnings()


@pytest.mark.slow
def test_a_successor_does_not_overlap_the_thread_of_a_cancelled_run(warnings):
    first = begin(coalesce="doc")
    second = sync.using(coalesce="doc").enqueue(7)
    first.cancel()
    until_sync(lambda: any(event.reason == HOLDS_END for event in first.events()))
    assert second.status() == "queued"
    world.may_end.set()
    assert second.result() == 2
    assert first.status() == "cancelled"


def test_a_task_can_enqueue_itself_with_coalesce(warnings):
    poll.using(coalesce="news").enqueue("coalesce")
    app.advance("1h")
    assert len(world.calls) == 3


def test_a_flow_can_coalesce(warnings):
    begin(coalesce="doc")
    run = edit.enqueue("coalesce", 9)
    run.signal("go")
    assert run.result() == [True, False]
    with pytest.raises(graft.RunFailed, match="`coalesce` key"):
        edit.enqueue("coalesce", 8).result()


def test_other_arguments_conflict_only_with_a_waiting_run(warnings):
    begin(coalesce="doc")
    assert sync.using(coalesce="doc").enqueue(8).created
    with pytest.raises(RunConflict, match="different params"):
        sync.using(coalesce="doc").enqueue(7)
    assert send.using(coalesce="doc").enqueue(8).created


@pytest.mark.parametrize("options", [{"id": "a"}, {"alias": "a"}, {"coalesce": ""}, {"coalesce": True}])
def test_invalid_uses_of_coalesce(warnings, options):
    with pytest.raises(UsageError, match="`coalesce`"):
        send.using(**{"coalesce": "a", **options}).enqueue(1)


@pytest.mark.parametrize(("has_ids", "fails", "count"), [(False, True, 1), (True, True, 0), (False, False, 0)])
def test_a_repeated_step_that_starts_runs_without_ids_warns(warnings, has_ids, fails, count):
    newsletter.enqueue(has_ids, fails)
    app.advance("1h")
    assert len([warning for warning in warnings() if "without an `id`" in warning]) == count


@pytest.mark.parametrize("starter", STARTERS)
def test_a_repeated_step_finds_its_once_tasks_unless_they_have_failed(warnings, starter):
    assert mailing.enqueue(starter, [1, 1, -1, 2]).result(timeout=60) == [False, False, True, True]
    assert sorted(world.calls) == [-1, -1, 1, 1, 2]
    assert not [warning for warning in warnings() if "without an `id`" in warning]


def test_a_repeated_step_gets_the_result_of_its_once_task(warnings):
    assert (awaited_mail.enqueue().result(timeout=60), world.calls) == (1, [1])


def test_every_transaction_of_a_repeated_step_starts_its_once_task(warnings):
    with closing(sqlite3.connect(world.database)) as db:
        db.executescript("CREATE TABLE unsent (user); INSERT INTO unsent VALUES (1), (1)")
    drain_mailbox.enqueue().result(timeout=60)
    app.settle()
    assert world.calls == [1, 1]


def test_other_steps_and_runs_start_their_own_once_tasks(warnings):
    for _ in range(2):
        two_mailings.enqueue().result(timeout=60)
    assert world.calls == [1, 2] * 4


def test_an_older_relay_refuses_a_row_with_coalesce_but_reads_others():
    fields = [(name, object, None) for name in Payload.__struct_fields__ if name != "coalesce"]
    released = msgspec.defstruct("Payload", fields, forbid_unknown_fields=True)
    msgspec.json.decode(encode_payload(Payload(alias="a")), type=released)
    with pytest.raises(msgspec.ValidationError, match="coalesce"):
        msgspec.json.decode(encode_payload(Payload(coalesce="a")), type=released)


async def test_a_client_learns_the_outcome_in_calls_and_streams(tmp_path):
    start = Start(flow(task("work")), base=tmp_path, delay="1h")
    async with open_standalone(tmp_path) as member:
        submit = member.client.submit_start
        outcomes = [await submit(evolve(start, run_id="r", nonce=nonce)) for nonce in (1, 1, 2, 0)]
        assert [outcome.created for outcome in outcomes] == [True, True, False, None]
        first, second = [await submit(evolve(start, coalesce="k")) for _ in range(2)]
        assert (first.created, second.created, second.run_id) == (True, False, first.run_id)

        await member.client.cancel("r")
        await member.client.remove(["r"])
        assert (await submit(evolve(start, run_id="r", nonce=2))).created, "an id ends with its run"
