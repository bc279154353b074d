"""An expression that selects before it decodes gives the same value or error, wherever it is evaluated."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from graft.api.starts import Start
from graft.errors import ExpressionError
from graft.expressions import ProgramCache, compile_tree, render, selection
from graft.expressions.selection import Reads, reads_of, selecting
from graft.member.embedded.engine import open_embedded
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.spilled import decode_stored, load, spill
from graft.plan.tags import TAG, make_tag, view
from graft.security.encryption import SecretCipher
from graft.worker import spilled_inputs
from graft.worker.hosts import wire
from graft.worker.inputs import names_read
from graft.worker.spilled_inputs import InputLoader
from graft.worker.worker import Worker
from graft_dsl import compile_text
from graft_dsl.expressions.parser import parse_expression
from tests.worker.test_spilled_inputs import Blobs

FLOW = """
graft = 1
name = "selection"
params.rows = { type = "any" }
params.table = { type = "any" }
params.position = { type = "int" }
params.token = { type = "any", secret = true }

[nodes.typed]
python = "steps:typed"

[nodes.listed]
for_each = "${ params.rows }"
value = "${ item }"

[nodes.keyed]
for_each = "${ params.table }"
value = "${ item }"

[nodes.flaky]
for_each = "${ range(3) }"
python = "steps:flaky"
with = { number = "${ item }" }
on_failure = "continue"

[nodes.skipped]
when = "${ params.position < 0 }"
value = 1

[nodes.group.nodes.a]
for_each = "${ params.rows }"
value = "${ [item, index] }"

[nodes.reader]
needs = ["typed", "listed", "keyed", "flaky", "skipped", "group"]
join = "all_done"
for_each = "${ params.rows }"
python = "steps:read"
"""
STEPS = """
from collections import namedtuple
from dataclasses import dataclass
from decimal import Decimal

Pair = namedtuple("Pair", "a b")

@dataclass
class Record:
    a: object
    b: object

def typed():
    return Record((1, Pair("a", [float("nan"), 0]), {2, 3}), {"a": {1: "b", 0: Decimal(1)}, "b": [b"x", 1]})

def flaky(number):
    return {"a": 1 // number}

def read():
    pass
"""
VARIABLES = ("params", "item", "index", "flaky.errors")
VARIABLES += tuple(f"{name}.out" for name in ("typed", "listed", "keyed", "flaky", "skipped", "group"))
KEYS = (0, 1, 2, -1, -3, 7, "a", "b", "absent", "/a", True, None, 1.0, TAG)


@pytest.fixture(autouse=True)
def splits_small_values(monkeypatch):
    monkeypatch.setattr(selection, "MIN_SPLIT_BYTES", 0)
    monkeypatch.setattr(spilled_inputs, "MIN_SHARED_BYTES", 0)


def random_value(rng, depth, keys=("a", "b", "/a")):
    if not depth or rng.random() < 0.15:
        return rng.choice([0, 1, -1, "a", "b", "/a", None, True, 0.5])
    if rng.random() < 0.5:
        return [random_value(rng, depth - 1, keys) for _ in range(rng.randrange(4))]
    return {key: random_value(rng, depth - 1, keys) for key in keys if rng.random() < 0.7}


def outcome(evaluate):
    """Return the JSON of a value, from which results and cache keys are made, or the error."""
    try:
        return msgspec.json.encode(evaluate())
    except ExpressionError as error:
        return error.message, error.hint


class Expressions:
    """A generator of expressions whose keys are mostly valid."""

    def __init__(self, rng, variables, lookup):
        self.rng = rng
        self.variables = variables
        self.lookup = lookup

    def value(self, tree):
        try:
            return view(compile_tree(tree)(self.lookup))
        except ExpressionError:
            return None

    def chain(self, depth):
        tree = ("var", self.rng.choice(self.variables))
        for _ in range(self.rng.choice([0, 1, 2, 2, 3, 3, 4])):
            value = self.value(tree)
            valid = list(value) if type(value) is dict else ()
            if type(value) is list:
                valid = range(-len(value), len(value))
            if not valid and self.rng.random() < 0.8:
                break
            key = self.rng.choice(valid if valid and self.rng.random() < 0.9 else KEYS)
            forms = [("index", tree, ("const", key)), ("attr", tree, key) if type(key) is str else None]
            if depth:
                forms.append(("index", tree, ("if", self.chain(depth - 1), ("const", key), self.chain(0))))
                forms.append(("index", tree, ("call", "default", (self.chain(depth - 1), ("const", key)), ())))
            tree = self.rng.choice([form for form in forms if form])
        return tree

    def expression(self):
        first, second = self.chain(2), self.chain(1)
        return self.rng.choice(
            [
                first,
                ("list", first, second),
                ("call", "default", (first, second), ()),
                ("list", ("call", "len", (first,), ()), second),
                ("compare", first, (("==", self.rng.choice([second, ("const", None)])),)),
                ("format", first, second),
                ("listcomp", ("index", first, ("local", "x")), ((("x",), ("list", ("const", 0)), ()),)),
                ("python", ("index", first, ("const", 0)), ("dict[int, Any]", "int"), "Any"),
            ]
        )


@asynccontextmanager
async def readers_of(directory, params, monkeypatch):
    """Run the flow, and yield the assignments of the items of its last node."""
    (directory / "steps.py").write_text(STEPS)
    assignments = []
    start = Worker.start

    def record(self, assignment, *arguments, **options):
        assignments.append(assignment)
        return start(self, assignment, *arguments, **options)

    monkeypatch.setattr(Worker, "start", record)
    plan = compile_text(FLOW, filename="flow.toml", base=directory).plan
    async with open_embedded(directory / "data") as engine:
        engine.host.values.cipher = SecretCipher("0123456789abcdef" * 2)
        run_id = await engine.start_run(Start(plan, params, base=directory))
        await engine.wait_end(run_id)
        assert engine.status(run_id) == "succeeded"
        yield [assignment for assignment in assignments if assignment.root_node == "reader"]


def send(assignment, tree, is_portable):
    """Return the description of an attempt that evaluates a tree."""
    node = Node("reader", PythonAction("steps:read", ("dict", (("const", "x"), tree))))
    return wire.make_start(1, 1, names_read(node), replace(assignment, node=node), 0.0, is_portable)


def received(assignment, tree, is_portable):
    return wire.read_start(send(assignment, tree, is_portable), assignment.node, ProgramCache()).lookup


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(2, 8))])
async def test_the_values_of_a_run(tmp_path, monkeypatch, seed):
    rng = Random(seed)
    keys = ("a", "b", "/a", TAG) if seed % 2 else ("a", "b", "/a")  # External JSON may look like a tag.
    params = {
        "rows": [random_value(rng, 3, keys) for _ in range(3)],
        "table": {key: random_value(rng, 2, keys) for key in keys},
        "position": 1,
        "token": {"a": ["hunter2-hunter2"], TAG: {"codec": "hunter3-hunter3", "value": ["hunter4-hunter4"]}},
    }
    outcomes = Counter()
    async with readers_of(tmp_path, params, monkeypatch) as readers:
        for _ in range(200):
            assignment = rng.choice(readers)
            lookup = assignment.lookup
            tree = Expressions(rng, VARIABLES, lookup).expression()
            program = compile_tree(tree)
            expected = outcome(partial(program, lookup))
            outcomes[type(expected)] += 1
            on_member = selecting(reads_of(tree), lookup)
            for selected in (on_member, received(assignment, tree, False), received(assignment, tree, True)):
                assert outcome(partial(program, selected)) == expected, render(tree)
            assert outcome(partial(InputLoader(Blobs().read).evaluate, program, lookup)) == expected, render(tree)
        assert readers[0].hidden == {"hunter2-hunter2", "hunter3-hunter3", "hunter4-hunter4"}
    assert min(outcomes[bytes], outcomes[tuple]) > 20


def spill_randomly(value, rng, blobs):
    """Spill parts of a value, and give others a tag."""
    if isinstance(value, list):
        value = [spill_randomly(item, rng, blobs) for item in value]
    elif isinstance(value, dict):
        value = {key: spill_randomly(item, rng, blobs) for key, item in value.items()}
    if rng.random() < 0.15 and b"spilled" not in msgspec.json.encode(value):
        value = make_tag("hint", value=value, **rng.choice([{}, {"param": {"a": "b"}}, {"length": 9}]))
    return msgspec.Raw(spill(msgspec.json.encode(value), blobs.write)) if rng.random() < 0.3 else value


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 8))])
def test_spilled_values(seed):
    rng = Random(seed)
    for _ in range(60):
        blobs = Blobs()
        stored = {name: msgspec.json.encode(spill_randomly(random_value(rng, 3), rng, blobs)) for name in "xy"}
        whole = {name: msgspec.json.decode(load(data, blobs.read)) for name, data in stored.items()}.get
        lookup = {name: decode_stored(data) for name, data in stored.items()}.get
        for _ in range(8):
            program = compile_tree(Expressions(rng, "xy", whole).expression())
            loader = InputLoader(blobs.read, owner=seed)
            assert outcome(partial(loader.evaluate, program, lookup)) == outcome(partial(program, whole)), program


def tree_of(source):
    return parse_expression(source).tree


async def test_an_item_gets_only_what_it_reads(tmp_path, monkeypatch):
    rows = [{"key": "ab"[number % 2], "text": f"row {number}"} for number in range(5)]
    params = {"rows": rows, "table": {"a": "first", "b": "second"}, "position": 1, "token": "hunter2-hunter2"}
    async with readers_of(tmp_path, params, monkeypatch) as readers:
        (reader,) = [assignment for assignment in readers if assignment.path == "reader[3]"]

        def sent(source, is_portable):
            values = msgspec.json.decode(send(reader, tree_of(source), is_portable).values)
            return {name: value for name, value in values.items() if name not in ("index", "$shapes")}

        assert sent("listed.out[index].text", False) == {"listed.out": {"3": {"text": "row 3"}}}
        assert sent("len(listed.out)", False) == {"listed.out": {}}
        assert sent("group.out.a[index - 1][1]", False) == {"group.out": {"a": {"2": {"1": 2}}}}
        assert sent("keyed.out[item.key]", False) == {"keyed.out": {"b": "second"}, "item": {"key": "b"}}
        assert sent("typed.out.a[0]", False) == {"typed.out": {"a": {"0": 1}}}
        # A job or an app's worker may run the previous release, and gets no secret that it does not read.
        assert sent("params.rows[index].text", True) == {"params": {"rows": [None] * 3 + [{"text": "row 3"}, None]}}


def test_items_share_a_spilled_list():
    blobs = Blobs()
    rows = msgspec.Raw(spill(msgspec.json.encode(list(range(100))), blobs.write))
    program = compile_tree(tree_of("rows.out[index]"))
    reads = []

    def evaluate(index, owner):
        loader = InputLoader(lambda digest, size: reads.append(digest) or blobs[digest], owner=owner)
        return loader.evaluate(program, {"rows.out": rows, "index": index}.get)

    assert [evaluate(index, "plan") for index in range(3)] == [0, 1, 2]
    assert len(reads) == 1
    assert evaluate(3, "a plan in another namespace") == 3
    assert len(reads) == 2, "the read checks that the blob belongs to the namespace"


def test_deeply_nested_keys_take_bounded_time():
    source = "params.a[" * 40 + "0" + "]" * 40
    lookup = selecting(Reads([tree_of(source)]), {"params": {"a": [0]}}.get)
    assert compile_tree(tree_of(source))(lookup) == 0
