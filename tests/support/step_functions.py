"""Well-behaved and misbehaving step functions, and a helper that starts them."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import PythonAction
from tests.support.attempts import Bench, Pending, const

STEPS = """
import datetime, os, sys, time
from typing import Literal, TypedDict
import attrs, trio

async def nothing():
    pass

async def add(a: int, b: int = 2) -> int:
    await trio.sleep(0)
    return a + b

def plain(a):
    return a * 2

def first(a, /, b):
    return [a, b]

def rest(**arguments):
    return arguments

@attrs.frozen
class Order:
    id: str
    total: float
    day: datetime.date = datetime.date(2024, 2, 29)

async def double(order: Order) -> Order:
    return attrs.evolve(order, total=order.total * 2)

def context(ctx, x):
    ctx.log("x is", x)
    return [ctx.run_id, ctx.step, ctx.attempt, ctx.idempotency_key, ctx.item, ctx.index]

def change(items):
    items.append(4)
    return len(items)

class Declined(Exception):
    pass

def decline():
    secret = 1
    raise Declined("no funds\\nask the bank")

def chained():
    try:
        {}["x"]
    except KeyError as error:
        raise Declined("sorry") from error

async def grouped():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_later, "one")
        nursery.start_soon(fail_later, "two")

async def grouped_once():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_later, "one")

async def fail_later(text):
    await trio.lowlevel.cancel_shielded_checkpoint()
    raise Declined(text)

def leave():
    sys.exit(3)

async def interrupt():
    raise KeyboardInterrupt

def raise_in_thread(name):
    raise make(name)

async def raise_in_loop(name):
    raise make(name)

async def raise_in_nursery(name):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(raise_in_loop, name)

def make(name):
    import builtins
    return trio.Cancelled._create() if name == "Cancelled" else getattr(builtins, name)("own")

def acts_late(base):
    lingers(base + "/go")
    open(base + "/did", "w").close()

def finishes(ctx, base):
    open(base + "/began", "w").close()
    while not ctx.is_stopped:
        time.sleep(0.01)
    time.sleep(0.2)
    open(base + "/did", "w").close()

def asks(ctx, base):
    left = ctx.seconds_left
    open(base + "/began", "w").close()
    while not ctx.is_stopped:
        time.sleep(0.01)
    with open(base + "/did", "w") as file:
        print(0 < ctx.seconds_left <= left <= 600, file=file)

def odd():
    return {"lines": [1, {"price": object()}]}

def cyclic():
    a = []
    a.append(a)
    return a

def big():
    return "x" * 2_000_000

def talk():
    print("hello", "there")
    print("oh", file=sys.stderr)

async def talk_async():
    print("from a task")
    await trio.sleep(0)

def print_past_python():
    import ctypes, os, subprocess
    print("one")
    os.write(1, b"two\\n")
    subprocess.run(["echo", "three"], check=True)
    os.system("echo four")
    libc = ctypes.CDLL(None)
    libc.puts(b"five")
    libc.fflush(None)
    sys.stdout.buffer.write(b"six\\n")
    os.write(2, b"to err\\n")

async def print_past_python_async():
    print_past_python()

def change_the_process():
    import gc, locale, logging, os, resource, socket, tempfile, time, warnings
    os.environ["STRAY"] = "1"
    os.environ["TZ"] = "UTC-9"
    time.tzset()
    os.environ.pop("HOME", None)
    os.chdir(tempfile.gettempdir())
    os.umask(0o777)
    logging.basicConfig(level=1, force=True)
    logging.disable()
    sys.path.insert(0, "/stray")
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    warnings.simplefilter("error")
    sys.setrecursionlimit(5000)
    socket.setdefaulttimeout(7)
    gc.disable()
    sys.stdout = None

async def change_the_process_async():
    import signal
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    change_the_process()

def the_process():
    import gc, logging, os, resource, signal, socket, time, warnings
    print("seen")
    mask = os.umask(0o22)
    os.umask(mask)
    return [
        dict(os.environ), os.getcwd(), mask, logging.root.level, len(logging.root.handlers), len(warnings.filters),
        sys.getrecursionlimit(), socket.getdefaulttimeout(), gc.isenabled(), str(signal.getsignal(signal.SIGTERM)),
        time.timezone, logging.root.manager.disable, sys.path, resource.getrlimit(resource.RLIMIT_NOFILE),
    ]

def echo(text):
    import subprocess
    for _ in range(3):
        subprocess.run(["sh", "-c", "sleep 0.05; echo " + text], stdout=sys.stdout, check=True)

def read_all():
    import os
    return [sys.stdin.read(), os.read(0, 10).decode()]

def use_streams():
    import io, os, subprocess
    for stream, name in ((sys.stdout, "out"), (sys.stderr, "err")):
        with stream:  # which closes a file
            stream.writelines([name, " lines\\n"])
        stream.reconfigure(encoding="latin-1", line_buffering=True)
        stream.close()
        assert stream.writable() and not stream.readable() and not stream.isatty() and not stream.closed
        assert (stream.mode, stream.name) == ("w", "<std" + name + ">") and stream.line_buffering
        stream.buffer.write(bytearray(b"bytes "))
        stream.buffer.raw.write(memoryview("✓\\n".encode()))
        stream.buffer.flush()
        subprocess.run(["echo", "for " + name], stdout=stream, check=True)
        print(stream.encoding, stream.errors, file=stream, flush=True)
        for broken in (lambda: stream.write(b"bytes"), lambda: stream.detach(), stream.tell):
            try:
                broken()
            except (TypeError, io.UnsupportedOperation):
                pass
            else:
                raise AssertionError("it was taken")

not_callable = 3

def spin(base):
    import pathlib
    print("spinning", flush=True)
    pathlib.Path(base, "spinning").touch()
    while True:
        pass

def children(base, seconds):
    import pathlib, subprocess
    subprocess.Popen(["sleep", str(seconds)])
    child = subprocess.Popen(["sh", "-c", f"sleep {seconds}; true"])
    pathlib.Path(base, "ready").touch()
    child.wait()

def pid(ctx=None):
    import os
    if ctx:
        ctx.log("logged")
    print("printed")
    print("to stderr", file=sys.stderr)
    os.write(1, b"raw")
    return os.getpid()

def crash():
    import os, signal
    os.kill(os.getpid(), signal.SIGSEGV)

def hidden(f):
    return lambda **arguments: f(**arguments)

wrapped = hidden(add)

def quit(code):
    import os
    os._exit(code)

def leave_in_c(code):
    import ctypes
    ctypes.CDLL(None)._exit(code)

def reveal():
    import os
    print("it is", os.environ["TEST_SECRET"])
    raise ValueError(os.environ["TEST_SECRET"])

def slow(seconds):
    time.sleep(seconds)
    return "late"

def lingers(until):
    open(until + ".began", "w").close()
    while not os.path.exists(until):
        time.sleep(0.01)

async def stubborn():
    try:
        await trio.sleep_forever()
    except trio.Cancelled:
        raise ValueError("while stopping")

async def tidy(base):
    import pathlib
    try:
        await trio.sleep_forever()
    finally:
        pathlib.Path(base, "tidied").touch()
"""


def start_step(
    bench: Bench, target: str, *, isolation: Any = "thread", timeout_ms: int | None = None, **arguments: Any
) -> Pending:
    return bench.start(bench.assign(PythonAction(target, const(arguments), isolation), timeout_ms=timeout_ms))
