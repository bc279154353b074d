"""Tasks keep their behaviour when they travel by value, and their digests change exactly when they do."""

import os
import pickle
import subprocess
import sys
import threading
import weakref

import pytest

from graft.errors import UsageError
from graft.usercode.by_value import run_copies
from graft.usercode.by_value.files import task_file
from graft.usercode.by_value.pickling import store_task
from graft.usercode.functions import resolve
from graft.usercode.importer import TargetProblem
from graft.usercode.signatures import signature_of
from graft.worker.python.exceptions import to_failure

SCRIPT = """
from __future__ import annotations
import enum, functools, logging, re, typing, xml.dom.minidom
from dataclasses import dataclass, field
from os import environ
from pathlib import Path
import attrs, duckdb, msgspec, numpy, pandas, pydantic
from graft import task
from graft.usercode.by_value.pickling import store_task

T, Id = typing.TypeVar("T"), typing.NewType("Id", int)
NAMES, LIMIT, PATTERN, log = {"ab", "cd", "ef"}, 1, re.compile("a"), logging.getLogger("x")
frame, sales = pandas.DataFrame({"a": [1, 2]}), pandas.DataFrame({"b": [5]})
matrix = numpy.asfortranarray(numpy.ones((200, 200)))
class Color(enum.Enum): RED = "red"
class Pair(typing.NamedTuple): a: int
class Row(typing.TypedDict): color: Color
@dataclass(slots=True, frozen=True)
class Order:
    color: Color
    row: Row
    tags: list[Id] = field(default_factory=list)
@attrs.define
class Point: x: int = 1
class Message(msgspec.Struct):
    n: int
    more: list[int] = []
    def __post_init__(self): self.n += LIMIT
class Model(pydantic.BaseModel):
    n: int = pydantic.Field(2, gt=0)
    @pydantic.field_validator("n")
    @classmethod
    def double(cls, n): return n * 2
class Box(typing.Generic[T]):
    @functools.cached_property
    def size(self): return 7
@functools.cache
def fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)
@task
def factorial(n: int): return n * factorial(n - 1) if n else 1

@task
def annotated(order: Order): return order.color.name, order.row["color"].name, order.tags
def classes(): return Pair(1).a, Point().x, Message(1).n, Message(1).more, Box().size
def model(): return Model(n=2).n
def functions(): return fib(30), factorial(3), xml.dom.minidom.Node.__name__, log.name
def variables(): return sorted(NAMES & {"ab", "x", "y"}), PATTERN.pattern, environ["BY_VALUE"]
def frames(): return len(frame.query("a > @LIMIT")), duckdb.sql("select * from sales").fetchall(), matrix.sum()
for function in annotated, classes, model, functions, variables, frames:
    print(store_task(function, Path.cwd()))
"""


@pytest.mark.release
@pytest.mark.slow
def test_everyday_objects_arrive_and_have_the_same_digest_in_every_process(tmp_path, monkeypatch):
    def store(name, text, seed):
        (tmp_path / name).write_text(text)
        environment = os.environ | {"PYTHONHASHSEED": seed}
        return subprocess.check_output([sys.executable, name], cwd=tmp_path, env=environment, text=True).split()

    targets = store("one.py", SCRIPT, "1")
    assert store("two.py", "\n\n" + SCRIPT, "2") == targets
    edited = store("one.py", SCRIPT.replace("gt=0", "gt=1").replace('"ef"}, 1', '"ef"}, 0'), "1")
    assert {target.partition(":")[2] for target in set(edited) - set(targets)} == {"classes", "model", "frames"}
    monkeypatch.setenv("BY_VALUE", "worker")
    annotated, *others = (resolve(target, tmp_path) for target in targets)
    assert annotated.call(annotated.bind({"order": {"color": "red", "row": {"color": "red"}}})) == ("RED", "RED", [])
    assert [function.call({}) for function in others] == [
        (1, 1, 2, [], 7),
        4,
        (832040, 6, "Node", "x"),
        (["ab"], "a", "worker"),
        (1, [(5,)], 40_000),
    ]


def test_versions_of_a_task_do_not_share_their_classes(tmp_path):
    class Price:
        def total(self):
            return rate

    def total():
        return Price().total()

    rate = 1
    first = resolve(store_task(total, tmp_path), tmp_path)
    rate = 2
    second = resolve(store_task(total, tmp_path), tmp_path)
    assert (first.call({}), second.call({}), total()) == (1, 2, 2)


@pytest.mark.parametrize(
    ("body", "is_sent"),
    [
        ("eval('RATE')", True),
        ("globals()['RATE']", True),
        ("[(lambda: eval('RATE'))() for _ in 'a']", True),
        ("model.eval('RATE'), model.globals", False),
    ],
)
def test_a_global_that_a_string_names_is_sent_only_if_a_builtin_can_read_it(tmp_path, body, is_sent):
    def target(rate):
        return store_task(eval(f"lambda model: ({body})", {"__name__": "__main__", "RATE": rate}), tmp_path)

    assert (target(1) != target(2)) is is_sent


def test_the_copies_of_earlier_runs_are_freed(tmp_path, monkeypatch):
    monkeypatch.setattr(run_copies, "MAX_BYTES", 0)
    run_copies.forget_copies()
    target, copies = store_task(lambda: 1, tmp_path), weakref.WeakSet()
    for run in "abcdefgh":
        signature_of(function := run_copies.copy_for_run(target, tmp_path, run).function)
        copies.add(function.function)
    assert len(copies) <= run_copies.MIN_COPIES + 1


def test_an_unpicklable_variable_is_named(tmp_path):
    settings = {"lock": threading.Lock()}

    def helper():
        return settings

    def load():
        return helper()

    with pytest.raises(UsageError, match=r"the task `load`, through `helper`, uses `settings` \(dict\).*lock"):
        store_task(load, tmp_path)


def test_an_unusable_file_is_reported_and_replaced(tmp_path):
    def answer():
        return 42

    target = store_task(answer, tmp_path)
    file = task_file(target, tmp_path)
    assert file.stat().st_mode & 0o077 == 0
    good = file.read_bytes()
    foreign = good.replace(sys.implementation.cache_tag.encode(), b"cpython-27", 1)
    for content, message in (good[:-1], "damaged"), (b"", "damaged"), (foreign, "sent from cpython-27"):
        file.write_bytes(content)
        with pytest.raises(TargetProblem, match=message):
            resolve(target, tmp_path)
    assert resolve(store_task(answer, tmp_path), tmp_path).call({}) == 42


def test_a_helper_of_a_script_that_a_pool_cannot_pickle_gets_a_hint(tmp_path):
    namespace = {"__name__": "__main__"}
    exec("def square(number): ...", namespace)
    with pytest.raises(pickle.PicklingError) as caught:
        pickle.dumps(namespace["square"])
    assert "move it to a module" in to_failure(caught.value, tmp_path, lambda *_: None).detail
