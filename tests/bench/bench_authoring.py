"""Latency of the authoring tools, measured in CPU time to reduce noise.

python -m tests.bench authoring [--profile]
"""

from __future__ import annotations

import cProfile
import pstats
import resource
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from graft import flow, shell, task
from graft.expressions import compile_tree
from graft.lsp.server import LanguageServer
from graft.programs.dag_builder import inspection
from graft_dsl import compile_documents
from graft_dsl.expressions import parse_expression
from graft_dsl.python.documents import write_documents
from tests.bench.bench_compile import chain, seconds
from tests.bench.bench_expressions import microseconds
from tests.bench.floor import row

STEPS, KEYSTROKE_NODES, CHECKED_NODES = 10_000, 500, 20
TEN = "(a + 1) * 2 - b / 4 > c + 3 and not d or a == b + c"
HELLO = {
    "hello.toml": '[nodes.hello]\nrun = "echo hello"\n',
    "hello.py": 'from graft import flow, shell\n\n@flow\ndef hello():\n    shell("hello", "echo hello")\n',
}


@task
def work(given: Any) -> Any: ...


@flow
def planned() -> Any:
    """Each step reads the one before, and each tenth is a command."""
    last: Any = 1
    for number in range(STEPS):
        last = work(last) if number % 10 else shell("make", env={"X": "1"}).after(*([last] if number else []))
    return {"last": last}


def compile_planned() -> None:
    compile_documents(write_documents(planned.recorded({}), inspection()), Path())


def processor_seconds(*words: str, cwd: str) -> float:
    """Return the CPU time of a command, including its children."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)  # `os.times` has only 10 ms resolution
    subprocess.run(words, cwd=cwd, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def keystroke(server: LanguageServer, uri: str, texts: list[str]) -> None:
    """Simulate a keystroke: send the text, request completions and publish diagnostics."""
    text = texts.pop()
    change = {"textDocument": {"uri": uri}, "contentChanges": [{"text": text}]}
    position = {"line": text.count("\n") - 1, "character": 20}
    list(server.handle({"method": "textDocument/didChange", "params": change}))
    params = {"textDocument": {"uri": uri}, "position": position}
    list(server.handle({"id": 1, "method": "textDocument/completion", "params": params}))
    list(server.publish_diagnostics())


def opened(text: str) -> tuple[LanguageServer, str]:
    server, uri = LanguageServer(), "file:///flow.toml"
    document = {"uri": uri, "text": text, "languageId": "toml", "version": 1}
    list(server.handle({"method": "textDocument/didOpen", "params": {"textDocument": document}}))
    list(server.publish_diagnostics())
    return server, uri


def least(work: Callable[[], float], times: int = 5) -> float:
    return min(work() for _ in range(times))


def main(arguments: list[str]) -> None:
    if "--profile" in arguments:
        profile = cProfile.Profile()
        profile.runcall(compile_planned)
        pstats.Stats(profile).sort_stats("tottime").print_stats(20)
    row(f"compile {STEPS:,} steps in Python", f"{least(partial(seconds, compile_planned), 3):.2f} s", aim="2 s")
    text = chain(KEYSTROKE_NODES)
    server, uri = opened(text)
    texts = [f"{text}# {number}\n" for number in range(10)]
    typed = least(lambda: seconds(partial(keystroke, server, uri, texts)))
    row(f"a keystroke in a file of {KEYSTROKE_NODES} nodes", f"{typed * 1000:.0f} ms", aim="50 ms")
    program = compile_tree(parse_expression(TEN, "abcd").tree)
    plain: Any = eval(f"lambda a, b, c, d: {TEN}")
    values = {"a": 3, "b": 4, "c": 5, "d": False}
    taken, floor = microseconds(lambda: program(values.__getitem__)), microseconds(lambda: plain(**values))
    row("an expression of ten operations", f"{taken:.1f} µs", f"{floor:.1f} µs", taken / floor, "3 µs")
    with tempfile.TemporaryDirectory() as cwd:
        for name, content in HELLO.items():
            Path(cwd, name).write_text(content)
        Path(cwd, "flow.toml").write_text(chain(CHECKED_NODES).replace("m:f", "steps:work"))
        Path(cwd, "steps.py").write_text("def work(x: object = None) -> object: ...\n")
        graft = (sys.executable, "-m", "graft")
        floor = least(lambda: processor_seconds(sys.executable, "-c", "pass", cwd=cwd))
        checked = least(lambda: processor_seconds(*graft, "check", "flow.toml", cwd=cwd))
        row(f"`graft check`, {CHECKED_NODES} nodes", f"{checked:.3f} s", f"{floor:.3f} s", checked / floor, "0.25 s")
        ran = {name: least(partial(processor_seconds, *graft, "run", name, cwd=cwd)) for name in HELLO}
        more = ran["hello.py"] - ran["hello.toml"]
        row("`graft run hello.py` over hello.toml", f"{more:.3f} s", f"{ran['hello.toml']:.3f} s", aim="0.15 s")


if __name__ == "__main__":
    main(sys.argv[1:])
