"""The scenarios whose runs are recorded. The flow `history` runs the one that its param names.

Each stops at `pause`, which is where the recording ends. Many pass the order of earlier events to a step, so a replay
that schedules them differently diverges. Some record behaviour that was a bug, since those runs must continue too.
"""

import asyncio
import contextlib
import json
import threading
import time
from pathlib import Path
from typing import Any

import anyio
import pydantic
import samples
from edition import EDITION
from samples import FAMILIES, Color, Point, fingerprint

import graft
from graft import Retry, approval, flow, shell, signal, sleep, task

RECORDING = Path("/tmp/graft-async-fixture/recording")  # This file exists only during the recording.
CENTURY = "36500d"
SCENARIOS = {}


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


@flow
async def history(name: str, carried: Any = None) -> Any:
    if name in FAMILIES:
        return await values(name)
    if name == "restart":
        return await restart(carried)
    return await SCENARIOS[name]()


async def pause(result=None):
    """Record `result` as an argument, wait for the end of the recording, and return it through another step."""
    await echo(result, name="before")
    graft.publish(paused=True)
    await signal("go")
    return await echo(result, name="after")


@task
async def echo(value):
    return value


@task
async def hang():
    await asyncio.Event().wait()


@task
async def boom(message):
    raise ValueError(message)


# Values


@task
def make(family, kind):
    return FAMILIES[family]()[kind]


@task
def digest(value):
    return fingerprint(value)


async def values(family):
    """Return the kinds of value that have changed on some way between the flow and a task."""
    options = {"pickle": True} if family == "pickles" else {}
    built = FAMILIES[family]()
    received = {}
    seen = {}
    for kind, value in built.items():
        received[kind] = await make(family, kind, name=f"make_{kind}", **options)
        seen[f"{kind} passed on"] = await digest(received[kind], name=f"passed_{kind}", **options)
        seen[f"{kind} built"] = await digest(value, name=f"built_{kind}", **options)
    await digest([received, built], name="nested", **options)
    await pause()
    for kind, value in received.items():
        seen[f"{kind} replayed"] = fingerprint(value)
        seen[f"{kind} passed on later"] = await digest(value, name=f"later_{kind}", **options)
    return [way for way, actual in seen.items() if actual != fingerprint(built[way.split()[0]])]


@scenario
async def changed_results():
    """Pass on results that the flow has changed or taken apart, and a list that grows, which is stored as deltas."""
    order = await make("classes", "dataclass")
    await digest(order.at)
    order.color = Color.GREEN
    await digest(order)
    messages = await echo(["a" * 2000])
    for letter in "bcd":
        messages.append(letter * 2000)
        await digest(messages)
    await pause()
    return [(await echo(order)).color.name, [message[0] for message in await echo(messages)]]


@scenario
async def set_order():
    numbers = await echo({0, 8, 16, 24, 104})  # These collide, so their order depends on that of insertion.
    return await pause([await echo(number) for number in numbers])


@task
def annotated(point: Point, page: samples.IntPage, ctx) -> samples.Span:
    return samples.Span(point.x, page.items)


@scenario
async def annotations():
    span = await annotated(Point(4), samples.IntPage(items=[5]))
    await pause(span)
    return [span.start, span.end]


@task
def keep(ctx):
    Path("kept.txt").write_text("kept")
    return ctx.keep("kept.txt")


@task
def read(file):
    return file.read_text()


@scenario
async def stored_file():
    file = await keep()
    first = await read(file)
    await pause()
    return [first, await read(file), file["size"]]


@scenario
async def time_and_randomness():
    await sleep("10ms")
    drawn = [graft.now(), graft.random(), graft.uuid4()]
    return await pause(drawn) == drawn


# Exceptions


class Declined(Exception):
    def __init__(self, card, *, at):
        super().__init__(f"declined {card}")
        self.at = at
        self.color = Color.GREEN
        self.lock = threading.Lock()


class Abort(BaseException):
    pass


@task
def throw(kind):
    class Local(KeyError):
        pass

    match kind:
        case "fields":
            raise Declined("visa", at=Point(1))
        case "cause":
            raise RuntimeError("outer") from KeyError("inner")
        case "group":
            raise ExceptionGroup("all", [ValueError(1), ExceptionGroup("some", [KeyError(2), OSError(3)])])
        case "wide_group":
            raise ExceptionGroup("wide", [ValueError(n) for n in range(120)])
        case "unstorable_argument":
            raise ValueError(samples.Opaque, 1)
        case "local_class":
            raise Local("local")
        case "os":
            raise FileNotFoundError(2, "missing", "a.txt")
        case "json":
            json.loads("{")
        case "validation":
            samples.User(name=1)
        case "base":
            raise Abort("abort")
        case "stop_iteration":
            raise StopIteration
        case "skip":
            raise graft.Skip("nothing to do")


async def caught(step):
    try:
        await step
    except (Exception, Abort) as error:
        return error
    raise AssertionError("the step has succeeded")


@scenario
async def exception_fields():
    error = await caught(throw("fields"))
    await pause([str(error), error.at, error.color])
    return [type(error).__name__, str(error), error.at.x, error.color.name, "not recorded" in repr(error.lock)]


@scenario
async def exception_classes():
    kinds = ("unstorable_argument", "local_class", "os", "json", "validation", "base", "stop_iteration", "skip")
    errors = {kind: await caught(throw(kind, name=kind)) for kind in kinds}
    errors["command"] = await caught(shell("exit 3"))
    errors["timeout"] = await caught(hang(timeout="50ms"))
    bases = (pydantic.ValidationError, json.JSONDecodeError, ValueError, KeyError, TimeoutError, OSError)
    matches = {
        kind: next(base.__name__ for base in (*bases, graft.StepFailed, Exception, Abort) if isinstance(error, base))
        for kind, error in errors.items()
    }
    return await pause([matches, errors["os"].filename, errors["json"].pos, errors["command"].type])


@scenario
async def exception_groups():
    handled = []
    try:
        await throw("group")
    except* KeyError as group:
        handled.append(await echo(repr(group)))
    except* (ValueError, OSError) as group:
        handled.append(await echo(len(group.exceptions)))
    wide = await caught(throw("wide_group"))
    chained = await caught(throw("cause"))
    return await pause([*handled, len(wide.exceptions), repr(chained.__cause__)])


# Concurrency


@scenario
async def race():
    winners = []

    async def enter(name, step):
        await step()
        winners.append(name)
        nursery.cancel_scope.cancel()

    async with graft.open_nursery() as nursery:
        nursery.start_soon(enter, "hang", hang)
        nursery.start_soon(enter, "signal", lambda: signal("never"))
        nursery.start_soon(enter, "echo", lambda: echo(1))
    return await pause(winners)


@scenario
async def open_race():
    """Stop with a step that is running, a timer and a signal in a race that is still open."""
    branches = [hang(), sleep(CENTURY), pause("go")]
    done, pending = await asyncio.wait(map(asyncio.create_task, branches), return_when=asyncio.FIRST_COMPLETED)
    for loser in pending:
        loser.cancel()
    await asyncio.wait(pending)
    return [[winner.result() for winner in done], [loser.cancelled() for loser in pending]]


@scenario
async def completion_order():
    """Depend on the order in which steps happened to finish, and on that of the set that `wait` returns."""
    order = [await step for step in asyncio.as_completed([echo(n) for n in range(5)])]
    done, _ = await asyncio.wait([asyncio.create_task(echo(n)) for n in range(5, 10)])
    order += [branch.result() for branch in done]
    return sorted(await pause(order))


@scenario
async def gather_and_map():
    gathered = await asyncio.gather(echo(1), boom("two"), echo(3), return_exceptions=True)
    mapped = await echo.map({"a": Point(1), "b": Point(2), "c": Point(3)}, max_parallel=2)
    tolerated = await boom.map(["x"], tolerate=1)
    return await pause([list(map(str, gathered)), [point.x for point in mapped.values()], tolerated])


async def guarded(log, name, wait):
    """Wait until cancelled, and then clean up with a step whose argument is the order of wake-ups so far."""
    try:
        await wait()
    finally:
        log.append(name)
        await echo(list(log), name=f"cleanup_{name}")


@scenario
async def task_group():
    log = []
    try:
        async with asyncio.TaskGroup() as group:
            for name in "abc":
                group.create_task(guarded(log, name, asyncio.Event().wait))
            group.create_task(boom("failed"))
    except* ValueError:
        log.append("caught")
    return await pause(log)


@scenario
async def anyio_group():
    log = []

    async def nested(name):
        with anyio.CancelScope():
            await guarded(log, name, anyio.Event().wait)

    async with anyio.create_task_group() as group:
        for name in "abc":
            group.start_soon(nested, name)
        await echo(0)
        group.cancel_scope.cancel()
    with anyio.move_on_after(0.05):
        await hang()
    return await pause(log)


@scenario
async def locks_and_queues():
    log = []
    lock = asyncio.Lock()
    semaphore = asyncio.Semaphore(2)
    queue = asyncio.Queue(1)

    async def produce(number):
        async with semaphore, lock:
            await queue.put(await echo(number))

    async def consume(name):
        while True:
            log.append(f"{name}{await queue.get()}")
            queue.task_done()

    consumers = [asyncio.create_task(consume(name)) for name in "xy"]
    await asyncio.gather(*map(produce, range(4)))
    await queue.join()
    async with lock:
        waiter = asyncio.create_task(produce(4))
        await pause(log)
    await waiter
    await queue.join()
    for consumer in consumers:
        consumer.cancel()
    return log


# Cancellation


@scenario
async def cancel_then_yield():
    waiter = asyncio.create_task(asyncio.Event().wait())
    await asyncio.sleep(0)
    waiter.cancel()
    observed = []
    for _ in range(3):
        await asyncio.sleep(0)
        observed.append(waiter.cancelled())
    return await pause(observed)


@scenario
async def wake_up_order():
    """Cancel tasks against their order of creation, and wake another one in between."""
    log = []
    event = asyncio.Event()
    branches = [asyncio.create_task(guarded(log, name, asyncio.Event().wait)) for name in "abc"]
    branches.append(asyncio.create_task(guarded(log, "event", event.wait)))
    await asyncio.sleep(0)
    branches[2].cancel()
    event.set()
    branches[0].cancel()
    branches[1].cancel()
    await asyncio.sleep(0)
    log.append("main")
    await echo(list(log))
    await asyncio.wait(branches)
    return await pause(log)


@scenario
async def cancelled_waiters():
    """Cancel the first waiter of a lock and of a queue just as it is served."""
    log = []
    lock = asyncio.Lock()
    queue = asyncio.Queue()

    async def acquire(name):
        async with lock:
            log.append(name)

    async def get(name):
        log.append(f"{name} {await queue.get()}")

    await lock.acquire()
    branches = [asyncio.create_task(wait(f"{wait.__name__} {n}")) for wait in (acquire, get) for n in (1, 2)]
    await asyncio.sleep(0)
    branches[0].cancel()
    branches[2].cancel()
    lock.release()
    queue.put_nowait("item")
    for turn in range(3):
        await asyncio.sleep(0)
        log.append([turn, sum(branch.done() for branch in branches)])
    return await pause(log)


@scenario
async def cancelled_step():
    log = []
    branch = asyncio.create_task(guarded(log, "step", hang))
    await echo(0)
    branch.cancel()
    await asyncio.sleep(0)
    log.append("main")
    with contextlib.suppress(asyncio.CancelledError):
        await branch
    return await pause(log)


@scenario
async def paused_in_cleanup():
    with graft.move_on_after("50ms") as scope:
        try:
            await hang()
        finally:
            cleaned = await pause("cleaned")
    return [cleaned, scope.cancelled_caught]


@scenario
async def swallowed_cancellation():
    log = []
    with graft.CancelScope() as scope:
        scope.cancel()
        with graft.CancelScope(shield=True):
            log.append(await echo("shielded"))
        with contextlib.suppress(asyncio.CancelledError):
            await echo("swallowed")
        log.append(await echo("unreachable"))
    return await pause(log)


@scenario
async def cancelled_later():
    """Get cancelled after the upgrade, and then clean up."""
    try:
        await pause()
    finally:
        graft.publish(result=await echo("cleaned"))


# Deadlines


@scenario
async def nested_deadlines():
    log = []
    with graft.fail_after(CENTURY):
        with graft.move_on_after("50ms") as outer, graft.move_on_after("1h") as inner:
            await hang()
        log.append([outer.cancelled_caught, inner.cancelled_caught])
        log.append(type(await caught(asyncio.wait_for(hang(), 0.05))).__name__)
        with graft.move_on_after(0) as passed:
            await echo("too late")
        log.append(passed.cancelled_caught)
        async with asyncio.timeout(3e9):
            return await pause(log)


@scenario
async def equal_deadlines():
    log = []
    with graft.move_on_after("100ms") as outer:
        with graft.move_on_after("100ms") as inner:
            await asyncio.Event().wait()
        log.append("between")
        await hang()
    log.append([outer.cancelled_caught, inner.cancelled_caught])
    with graft.move_on_after(0.1) as scope:
        await asyncio.sleep(0.1)
        log.append("slept")
    return await pause([*log, scope.cancelled_caught])


@task
def slow_to_stop():
    time.sleep(4)


@scenario
async def timeout_handler():
    """Run a step in `except TimeoutError`, although the outer deadline passed while the first step was stopping."""
    fallback = "not run"
    with graft.move_on_after("3s") as outer:
        try:
            async with asyncio.timeout(2):
                await slow_to_stop()
        except TimeoutError:
            fallback = await echo("after the deadline")
    return await pause([fallback, outer.cancel_called])


@scenario
async def cancelled_timeout_handler():
    """Wait in `except TimeoutError`, inside a scope that is cancelled."""
    with graft.CancelScope() as outer:
        try:
            with graft.fail_after("50ms"):
                await hang()
        except TimeoutError:
            outer.cancel()
            return await pause("handled")
    return await pause("cancelled")


@scenario
async def overdue():
    """Wait under a deadline that passes after the recording."""
    with graft.move_on_after("15s") as scope:
        graft.publish(paused=True)
        await signal("never")
    await signal("go")
    return scope.cancelled_caught


# Background tasks and generators


@scenario
async def background_task():
    ticks = []

    async def tick():
        ticks.append(await echo("tick"))
        await sleep(CENTURY)

    ticker = asyncio.create_task(tick())
    await pause()
    ticker.cancel()
    return ticks


async def start_failing_task():
    async def fail():
        raise ZeroDivisionError("unseen")

    failing = asyncio.create_task(fail())
    await echo("still running")
    return failing


@scenario
async def unobserved_failure():
    failing = await start_failing_task()
    await pause()
    return repr(await caught(failing))


@scenario
async def never_observed_failure():
    await start_failing_task()
    await pause()


@scenario
async def abandoned_generator():
    log = []

    async def pages():
        try:
            for number in range(3):
                yield await echo(number)
        finally:
            log.append("closed")
            graft.publish(result=await echo("closed"))

    async for page in pages():
        log.append(page)
        break
    await asyncio.sleep(0)
    return await pause(log)


# Messages


@scenario
async def signals():
    """Receive a typed signal and an ill-typed one, and leave a third in the buffer."""
    await signal("sent")
    point = await signal("point", returns=samples.Account)
    ill_typed = await caught(signal("number", returns=int, timeout="2s"))
    unanswered = await signal("never", timeout="50ms", on_timeout="skip")
    await pause([point, ill_typed.type, unanswered])
    return [str(point.balance), ill_typed.type, unanswered, await signal("buffered")]


@scenario
async def approvals():
    expired = await caught(approval("In time?", name="late", timeout="50ms"))
    graft.publish(paused=True)
    review = await approval("Ship it?", name="review")
    return [isinstance(expired, TimeoutError), review["approved"]]


@scenario
async def requests():
    """Answer one request, and hold another until after the upgrade."""
    incoming = graft.requests("add", int)
    first = await anext(incoming)
    await first.reply(first.data + 1)
    graft.publish(total=first.data, at=Point(1))
    held = await anext(incoming)
    await pause()
    await held.reply(first.data + held.data)
    last = await anext(incoming)
    graft.publish(total=first.data + held.data + last.data)
    await last.reply("last")
    return "served"


@task
def emit(ctx, word):
    ctx.emit(word)


@scenario
async def stream():
    await emit("before")
    await pause()
    await emit("after")


# Structure and repair


async def restart(carried):
    """Restart before and after the upgrade, with params that only an exact encoding preserves."""
    if carried is None:
        graft.restart(carried=[await echo(Point(1)), {Color.RED}])
    if len(carried) == 2:
        graft.restart(carried=[*carried, await pause(samples.Level.HIGH)])
    return repr(await echo(carried))


@flow
async def child(point: Point, waits: bool = False) -> samples.Span:
    if point.x < 0:
        await throw("fields")
    return samples.Span(await echo(point.x), await pause(Color.RED) if waits else None)


@flow
def dag(number: int):
    return {"number": echo(number)}


@scenario
async def sub_flows():
    finished = await child(Point(1))
    failed = await caught(child(Point(-1)))
    outputs = await dag(2)
    waiting = await child(Point(finished.start + 2), waits=True)
    return [repr(finished), type(failed).__name__, outputs, repr(waiting)]


@scenario
async def inline_steps():
    point = Point(2)
    color = Color.GREEN
    tags = frozenset({"b", "a"})

    async def captured():
        return samples.Span(point.x, f"{color.name} {len(tags)}")

    first = await graft.step("captured", captured)
    second = await graft.step("keyed", lambda: first.start + 1, key=point, retry=Retry(2))
    await pause(first)
    return [*first, second, await graft.step("later", lambda: second + 1)]


@task
def release(ctx, seat=None):
    ctx.emit(repr(seat))


@scenario
async def undo():
    """Fail after the upgrade, so that undos from the history run."""
    await echo(Point(1)).undo(release)
    await echo(2).undo(release, Color.GREEN)
    await pause()
    await boom("undo it")


@task
def flaky(value):
    if RECORDING.exists():
        raise ConnectionError("down")
    return value


@scenario
async def failed():
    handled = await caught(boom("handled"))
    point = await echo(Point(7))
    return [str(handled), (await flaky(point, retry=Retry(2, initial="1ms"))).x]


@task
def edition():
    return EDITION


@scenario
async def pinned():
    await pause(EDITION)
    return [EDITION, await edition()]
