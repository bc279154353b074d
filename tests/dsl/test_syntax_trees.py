import ast
import gc
import traceback
from contextlib import contextmanager

import pytest

from graft.utilities.syntax_trees import parse_expression, parse_module

SOURCE = "[" + "a + 1, " * 2000 + "]"  # Building its tree starts a garbage collection.


@contextmanager
def collecting(callback, allocations):
    """Collect the youngest generation after so many allocations, whatever earlier tests have set."""
    thresholds = gc.get_threshold()
    gc.collect(0)
    gc.set_threshold(allocations, 1 << 30, 1 << 30)
    gc.callbacks.append(callback)
    try:
        yield
    finally:
        gc.callbacks.remove(callback)
        gc.set_threshold(*thresholds)


@pytest.mark.parametrize(("parse", "mode"), [(parse_module, "exec"), (parse_expression, "eval")])
def test_parsing_survives_another_parse_during_a_garbage_collection(parse, mode):
    interruptions = []

    def interrupt(phase, info):
        if not interruptions:
            interruptions.append(ast.parse("1"))

    with collecting(interrupt, 700):
        tree = parse(SOURCE)
    assert interruptions
    assert ast.dump(tree) == ast.dump(ast.parse(SOURCE, mode=mode))


def parsing_in_every_collection():
    """Parse at the start of each collection, as another thread may if a finalizer lets it run."""

    def interrupt(phase, info):
        if phase == "start":
            ast.parse("1")

    return collecting(interrupt, 1)


def test_parsing_survives_if_every_attempt_is_interrupted():
    source = "[" + "a + 1, " * 50 + "]"
    with parsing_in_every_collection():
        tree = parse_module(source)
        assert (gc.isenabled(), gc.get_threshold()[0]) == (True, 1)
    assert ast.dump(tree) == ast.dump(ast.parse(source))


def test_a_traceback_is_formatted_if_its_parsing_is_interrupted():
    with pytest.raises(KeyError) as raised:
        {"a": 1}["b"] + 1
    with parsing_in_every_collection():
        text = "".join(traceback.format_exception(raised.value))
    assert '{"a": 1}["b"] + 1' in text
