"""An expression has the same value whichever parts of its inputs are spilled."""

from __future__ import annotations

from hashlib import sha256
from random import Random

import msgspec
import pytest

from graft.engine.driver.state.map_items import MapItems, encode_items, spill_items
from graft.expressions import compile_tree
from graft.plan.artifacts import stored_file, stored_hashes
from graft.plan.spilled import decode_stored, spill
from graft.worker.spilled_inputs import InputLoader
from graft_dsl.expressions.parser import parse_expression

PARAMS = {"rows": [[1, 2], [], ["a"]], "table": {"k": "text", "empty": ""}, "file": stored_file('a"}', 1, "f" * 64)}
EXPRESSIONS = [
    "params",
    "[params.rows, len(params.rows)]",
    "params.rows[-1][0]",
    "params.rows[1] or 'empty'",
    "[params.rows][0][2]",
    "{params.table.k: params.rows}",
    "params.rows if params.table.empty else params.table",
    "default(params.table, 1).k",
    "default(params.table.absent, params.rows[0])",
    "[len(row) for row in params.rows]",
    "params.rows[params.rows[0][1]] == ['a']",
]


class Blobs(dict):
    def write(self, data):
        self[digest := sha256(data).hexdigest()] = data
        return digest

    def read(self, digest, size):
        return self[digest]


def spill_randomly(value, rng, blobs):
    if isinstance(value, list):
        value = [spill_randomly(item, rng, blobs) for item in value]
    elif isinstance(value, dict) and "kept" not in value:
        value = {key: spill_randomly(item, rng, blobs) for key, item in value.items()}
    return msgspec.Raw(spill(msgspec.json.encode(value), blobs.write)) if rng.random() < 0.4 else value


@pytest.mark.parametrize("source", EXPRESSIONS)
def test_spilling_does_not_change_a_value(source):
    program = compile_tree(parse_expression(source).tree)
    expected = program(lambda _: PARAMS)
    for seed in range(30):
        blobs = Blobs()
        data = msgspec.json.encode(spill_randomly(PARAMS, Random(seed), blobs))
        assert set(stored_hashes(data)) == {*blobs, "f" * 64}, "nested blobs are visible to garbage collection"
        loader, lookup = InputLoader(blobs.read), {"params": decode_stored(data)}.get
        assert loader.evaluate(program, lookup) == expected
        assert loader.load(loader.evaluate(program, lookup, forwards=True)) == expected


def test_the_budget_grows_with_a_large_input():
    blobs = Blobs()
    numbers = msgspec.Raw(spill(msgspec.json.encode([1] * 1_100_000), blobs.write))
    assert (
        InputLoader(blobs.read).evaluate(compile_tree(parse_expression("sum(params)").tree), lambda _: numbers)
        == 1_100_000
    )


def test_spilled_map_items_keep_their_values_and_identities():
    blobs, items = Blobs(), [str(n) * 40_000 * n for n in range(10)]
    data, _ = encode_items(items)
    spilled = MapItems(spill_items(data, blobs.write))
    assert 1 < len(blobs) < len(spilled)
    assert spilled.positions == MapItems(data).positions
    assert InputLoader(blobs.read).load([spilled.item(n) for n in range(10)]) == items
